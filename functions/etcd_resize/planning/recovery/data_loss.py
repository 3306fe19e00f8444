"""Decide whether a repair, a restore or a deletion may go on without some data.

There is one rule: data is passed over only on evidence about that data, or because the user has given it up. A call
to AWS says nothing about the data if it was throttled, failed, denied or unanswered.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

from etcd_resize.errors import (
    REPAIR_COMMAND,
    RETRY_LATER_REMEDY,
    EtcdResizeError,
    GaveUp,
    OutOfTime,
    Refused,
    Retryable,
    Unreached,
    UnusableSource,
)
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.recovery.preview import RecoverySource

_NEW_MEMBERS_WARNING = (
    "New members need that call, too. Give nothing up while it fails for all instances,"
    " because etcd would stay down. "
)
REPEAT_ADVICE = "Once that call works, run this command again"
EXPIRED_SNAPSHOT_ADVICE = (
    "S3 keeps an expired snapshot for seven more days,"
    " see docs/incidents/manual-repair.md#restore-an-expired-snapshot"
)


def is_evidence(error: EtcdResizeError) -> bool:
    """Return whether an error shows a fault of the member or the snapshot that was asked for its data.

    Besides ``UnusableSource``, that is a member's own silence or rejection. Any other error proves nothing.
    """
    causes = error.list_causes()
    is_from_member = isinstance(causes[-1], GaveUp | Retryable) and not any(
        isinstance(cause, OutOfTime | Unreached) for cause in causes
    )
    return is_from_member or any(isinstance(cause, UnusableSource) for cause in causes)


def record_failure(source: RecoverySource, error: EtcdResizeError) -> RecoverySource:
    """Return the source with the reason why it could not be used, and with what that reason proves."""
    problem = error.problem
    return replace(source, problem=problem.text, remedy=problem.remedy, is_unexamined=not is_evidence(error))


def find_blocking_sources(
    kept: RecoverySource | None, passed_over: Iterable[RecoverySource], give_up: Collection[str] = ()
) -> list[RecoverySource]:
    """Return the sources that forbid going on with the data of ``kept``, which is None if there is no such data."""
    return [
        source
        for source in passed_over
        if source.is_unexamined
        and source.name not in give_up
        and not (kept and 0 < source.revision <= kept.revision)
    ]


def check_data_may_be_passed_over(
    source: RecoverySource | None,
    passed_over: Collection[RecoverySource],
    give_up: Collection[str],
    abandoned_members: Collection[str] = (),
) -> None:
    """Raise Refused if a repair would discard data that may be intact and newer, and that the user has not given up.

    ``source`` is what the repair would start from, or None if there is nothing. A member that is itself silent or
    stopped yields to another member, but not to a snapshot, and not to one of the ``abandoned_members``, whose data
    is that of an earlier cluster.
    """
    is_current_member = bool(source and source.member and source.member not in abandoned_members)
    candidates = [
        other for other in passed_over if not (is_current_member and other.member in abandoned_members)
    ]
    blocking = find_blocking_sources(source, candidates, give_up)
    unknown = [other for other in candidates if other.member and not (other.is_damaged or is_current_member)]
    names = {*give_up, *(other.name for other in (*blocking, *unknown))}
    if blocking:
        warning = _NEW_MEMBERS_WARNING if blocking[0].member and not is_current_member else ""
        raise _build_unexamined_data_error(blocking[0], warning + _describe_fallback(source, names))
    if any(member.member not in give_up for member in unknown):
        raise _build_unknown_data_error(unknown, _describe_fallback(source, names))


def _build_unexamined_data_error(blocking: RecoverySource, fallback: str) -> Refused:
    """Return the refusal to pass over a source for which a call has failed."""
    return Refused(
        f"{blocking.label} may have the newest data, so the repair does not pass it over ({blocking.problem})",
        f"{blocking.remedy or RETRY_LATER_REMEDY}. {REPEAT_ADVICE}. {fallback}",
    )


def _build_unknown_data_error(members: Sequence[RecoverySource], fallback: str) -> Refused:
    """Return the refusal to pass over members that do not say what data they have."""
    reasons = "; ".join(f"{member.member}: {member.problem}" for member in members)
    return Refused(
        f"the newest data may still be on members that the repair cannot use ({reasons})",
        "check these instances for a full disk and their security group for the ports 2378 to 2380, and run"
        f" {REPAIR_COMMAND} again. {fallback}",
    )


def _describe_fallback(source: RecoverySource | None, names: Iterable[str]) -> str:
    """Say how to go on without the data of these members and snapshots, and what that loses."""
    if source:
        return (
            f"To go back to {source.label} instead, and lose all later writes,"
            f" run {REPAIR_COMMAND} --give-up {format_command(','.join(sorted(names)))}"
        )
    return (
        "The repair has found no usable snapshot. To give up this data, look for an older one with"
        f" etcd-resize snapshot --list, and run etcd-resize restore with it. {EXPIRED_SNAPSHOT_ADVICE}"
    )
