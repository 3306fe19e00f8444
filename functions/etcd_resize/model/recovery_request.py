"""Define the request with which ``etcd-resize`` asks the function ``Provider`` for a repair or a restore."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_resize.model.recovery_preview import LEASES_AUTO, LeaseSummary, RecoverySource
from etcd_resize.model.serialization import json_keys


@json_keys(run_id="run", dry_run="check", min_revision="least", keep_data_of="own_data")
@dataclass(frozen=True)
class RecoveryRequest:
    """The request that ``etcd-resize repair`` or ``etcd-resize restore`` sends."""

    stack: str
    """The prefix of the stack's stored state."""
    run_id: str
    """The ID of this run of the command."""
    snapshot: str = ""
    """The URI of the snapshot to restore, or empty for a repair."""
    dry_run: bool = False
    """Whether to only preview the recovery, without changing anything."""
    leases: str = LEASES_AUTO
    min_revision: int | None = None
    """The revision that the user has accepted for a repair. It is None for a command of release 0.5, which does not
    ask the user."""
    lossless: bool = False
    """Whether the user was not asked for confirmation, because the preview found that no recovery is needed."""
    keep_data_of: str = ""
    """The name of a member that starts from its data unchanged, because the data needs no edit or cannot be
    uploaded."""
    pause_patroni: bool = False
    """Whether to pause the Patroni clusters. The command of release 0.6 would not tell the user to resume them."""
    confirmed_summary: LeaseSummary | None = None
    """The summary of the data that the user has seen before confirming, or None if there was none."""
    give_up: tuple[str, ...] = ()
    """The names of the members whose data the user has given up with ``--give-up``."""
    failed_sources: tuple[RecoverySource, ...] = ()
    """The members and snapshots from which this run of the command has already failed to start the cluster."""
    unstopped_instances: tuple[str, ...] = ()
    """The instances that EC2 could not stop. The command has decided that the recovery does not wait for them."""
    abandoned_instances: tuple[str, ...] = ()
    """Those of the ``unstopped_instances`` for which the user has accepted two clusters with ``--abandon``."""
    requires_final_snapshot: bool = False
    """Whether the command has promised the user a last snapshot, so that a restore must not go on without one."""
