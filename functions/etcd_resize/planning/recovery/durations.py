"""Estimate how long the steps of a restore take on AWS.

Nothing has been measured on AWS. The figures are those of the playground, doubled for the network and the volumes.
"""

from __future__ import annotations

from etcd_resize.model.recovery.preview import LeaseSummary
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize.planning.recovery.patroni import get_demotion_wait
from etcd_resize.planning.recovery.phases import Observation

STOP_AND_START_SECONDS = 12.0
OPEN_WATCH_SECONDS = 7.0
"""How long etcd waits for open watches before it stops. This always counts, because most clusters have some."""
SAVE_SECONDS_PER_GB = 35.0
"""How long it takes to upload the old data as the final snapshot, and to verify it."""
UNPACK_SECONDS_PER_GB = 30.0
"""How long it takes to download the snapshot, and to build a data directory from it."""
NEW_INSTANCES_SECONDS = 240.0
"""How long a stack update takes until the first new instance can download the snapshot."""
TIME_LIMIT_REMEDY = "add --leases keep to a repair, or --stack and the name of a new stack to a restore"
"""The ways of a recovery that need no upload of a member's data, which must fit into one invocation."""
_BYTES_PER_GB = 10**9


def estimate_unpack_seconds(snapshot: RestoreSnapshot) -> float:
    """Estimate how long a member needs to build its new data from the snapshot."""
    return UNPACK_SECONDS_PER_GB * snapshot.size / _BYTES_PER_GB


def estimate_database_save_seconds(database_bytes: int) -> float:
    """Estimate how long it takes to upload the database of a stopped member, and to verify it."""
    return SAVE_SECONDS_PER_GB * database_bytes / _BYTES_PER_GB


def estimate_save_seconds(observation: Observation, snapshot: RestoreSnapshot) -> float:
    """Estimate how long it takes to stop the members and to save their data.

    If no member reports the size of its database, it is assumed to be as large as the snapshot.
    """
    members = observation.view.members if observation.view else ()
    database_bytes = max((member.health.db_size for member in members), default=0) or snapshot.size
    return STOP_AND_START_SECONDS + OPEN_WATCH_SECONDS + estimate_database_save_seconds(database_bytes)


def estimate_downtime_seconds(
    observation: Observation, snapshot: RestoreSnapshot, summary: LeaseSummary | None, *, is_staged: bool
) -> float:
    """Estimate for how long etcd does not answer during a restore. Staged data is unpacked before the stop."""
    if observation.survivors.responding_members:
        # The wait for Patroni begins with the stop, so the old data is saved meanwhile.
        seconds = max(estimate_save_seconds(observation, snapshot), get_demotion_wait(summary))
    else:
        seconds = NEW_INSTANCES_SECONDS
    return seconds if is_staged else seconds + estimate_unpack_seconds(snapshot)
