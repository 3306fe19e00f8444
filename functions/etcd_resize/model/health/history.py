"""Define what the health check remembers between its runs, in ``history.json``.

etcd's counters only say how often something has happened since the process started. The history keeps their last
values, so that the next check can tell what has happened recently. It also remembers the diverged members, so
that they are not mistaken for dead ones after they have stopped, the instances with deleted files, so that they are
not rebooted once their agents are silent, and since when the DNS names exist.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.health.dns_check import NameHistory

PLANNED_RESTARTS_OBJECT_NAME = "planned-restarts.json"


@dataclass(frozen=True)
class MemberHistory:
    """The last known counters of one member, and its recent incidents. Times are in seconds since the epoch."""

    reachable: bool = False
    """Whether the member responded to the last check."""
    started_at: float | None = None
    """The start of the etcd process to which the counters belong."""
    disconnects: Mapping[str, int] = field(default_factory=dict)
    """How often that process has lost its connection to each peer, by the peer's ID."""
    leader_changes: int | None = None
    """How often that process has found a leader, or None if its metrics were never read."""
    slow_fsyncs: int | None = None
    """How many slow fsyncs that process has counted, or None if its metrics were never read."""
    dropouts: tuple[float, ...] = ()
    """For each time that the member has dropped out, the time of the check that found it."""
    new_slow_fsyncs: tuple[tuple[float, int], ...] = ()
    """The time of each check that found new slow fsyncs, and their number."""


@dataclass(frozen=True)
class HealthHistory:
    """The recent history of a cluster. It stays the same while nothing goes wrong, so it is rarely written."""

    cluster_id: int = 0
    members: Mapping[str, MemberHistory] = field(default_factory=dict)
    """The history of each voter, by its hexadecimal ID."""
    links_broken_since: float | None = None
    """The time since which every check has found a broken link, or None if the last check found none."""
    divergences: tuple[Divergence, ...] = ()
    learners: Mapping[str, MemberHistory] = field(default_factory=dict)
    """The counters of each learner, by its hexadecimal ID. They explain a slow join, and never fire an alarm."""
    names: NameHistory = field(default_factory=NameHistory)
    """The history of the DNS names, which outlasts a recovery."""
    instances_with_deleted_files: tuple[str, ...] = ()
    """The instances whose agents have reported deleted files under a running etcd, and nothing else since."""

    def get_divergences(self, cluster_id: int) -> tuple[Divergence, ...]:
        """Return the diverged members, unless a recovery has replaced the cluster since they were found."""
        return self.divergences if self.cluster_id == cluster_id else ()


@dataclass(frozen=True)
class PlannedRestarts:
    """The restarts and defragmentations that were made on purpose, which the history does not count as dropouts."""

    times: Mapping[str, float] = field(default_factory=dict)
    """The time of each member's last planned restart, by its hexadecimal ID."""
