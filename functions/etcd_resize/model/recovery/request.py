"""Define the request with which ``etcd-resize`` asks the function ``Provider`` for a repair or a restore."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypedDict

from etcd_resize.model.formats.operation import FunctionOperation
from etcd_resize.model.formats.serialization import json_keys
from etcd_resize.model.recovery.consent import GiveUpOffer, RecoveryTerms
from etcd_resize.model.recovery.preview import LEASES_AUTO, LeaseSummary, RecoveryPreview, RecoverySource

STOPPED_AGAIN = "stopped-again"
"""EC2 has accepted the start of an instance, and has then undone it."""
NO_EFFECT = "no-effect"
"""EC2 has restarted an instance without an error."""


class RecoveryReply(TypedDict, total=False):
    """The response to a ``RecoveryRequest``. The keys that it has tell the outcome."""

    Refused: str
    """Why nothing was changed, or what went wrong."""
    Offer: GiveUpOffer
    """The data that the user can give up to go on after the refusal. ``Refused`` has it in words, too."""
    FailedSource: RecoverySource
    """The member or snapshot that could not be restored. The command may ask for the next source."""
    Unfinished: str
    """Why the recovery did not finish before Lambda's timeout. The same request resumes it."""
    Replace: str
    """The members that the command must replace: a comma-separated list of names, "all", or empty."""
    NoData: str
    """That no member can provide the data. The value is a usable snapshot that the user has not confirmed, or empty."""
    Returned: str
    """The answer to ``readmits``: a comma-separated list of names, or empty."""
    Outlook: RecoveryPreview
    """The result of a dry run."""
    Revision: str
    """The revision of the snapshot of a dry run."""
    Users: str
    """What the snapshot of a dry run does to etcd's users: "replaced", "disabled", or empty."""


@json_keys(run_id="run", dry_run="check", min_revision="least", keep_data_of="own_data")
class RecoveryRequest(FunctionOperation[RecoveryReply]):
    """The request that ``etcd-resize repair`` or ``etcd-resize restore`` sends."""

    function = "resize"
    envelope = "recover"
    refusal_keys = ()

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
    """The revision that the user has accepted for a repair, or None if the preview had no source."""
    lossless: bool = False
    """Whether the user was not asked for confirmation, because the preview found that no recovery is needed."""
    keep_data_of: str = ""
    """The name of a member that starts from its data unchanged, because the data needs no edit or cannot be
    uploaded."""
    pause_patroni: bool = False
    """Whether to pause the Patroni clusters. The command must then tell the user to resume them."""
    confirmed_summary: LeaseSummary | None = None
    """The summary of the data that the user has seen before confirming, or None if there was none."""
    give_up: tuple[str, ...] = ()
    """The members whose data the user has given up with ``--give-up``, and the URIs of such snapshots."""
    failed_sources: tuple[RecoverySource, ...] = ()
    """The members and snapshots from which this run of the command has already failed to start the cluster."""
    unstopped_instances: tuple[str, ...] = ()
    """The instances that EC2 could not stop. The command has decided that the recovery does not wait for them."""
    abandoned_instances: tuple[str, ...] = ()
    """Those of the ``unstopped_instances`` for which the user has accepted two clusters with ``--abandon``. A dry run
    comes before the attempt to stop them, so it has all that the user has named."""
    requires_final_snapshot: bool = False
    """Whether the command has promised the user a last snapshot, so that a restore must not go on without one."""
    given_up_instances: tuple[str, ...] | None = None
    """The instances that the members in ``give_up`` had when the command began."""
    confirmed_terms: RecoveryTerms | None = None
    """The terms of the preview that the user has confirmed, or None for a dry run or a preview without terms."""
    is_second_look: bool = False
    """Whether this dry run only repeats the observation after a confirmation, and so need not prepare any data."""
    readmits: bool = False
    """Whether to only take back the members that have returned while a recovery waits for new instances."""
    launch_times: Mapping[str, float] | None = None
    """When EC2 has last started each instance, by its ID. It is sent only while a recovery waits for new instances."""
    failed_restarts: Mapping[str, str] | None = None
    """The instances that a recent start or restart has not brought back, each with EC2's error code, or with one of
    ``STOPPED_AGAIN`` and ``NO_EFFECT``."""
