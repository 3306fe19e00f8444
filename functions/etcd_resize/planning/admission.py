"""Decide whether CloudFormation still waits for an event, and under which status of the stack it has sent the event.

An event has a date, and the stack's history has its *turn*: the time during which its resource was in progress. The
history only grows, so an outdated one lacks the turn, whereas an outdated status looks like a current one.

AWS promises neither a correct date nor a current history. An event that fits no open turn therefore waits for better
evidence. If the doubt remains, the event is handled, in the order of the dates.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from etcd_resize.errors import Overtaken
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.events import RESPONSE_URL_SECONDS, Delivery, EventVerdict, HistoryEntry
from etcd_resize.model.records import LockRecord

MAX_SIGNING_LEAD_SECONDS = 5.0
"""How long before the start of a turn its event may be signed."""
MAX_SIGNING_DELAY_SECONDS = 30.0
"""How long after the start of a turn its event may be signed."""
_DATE_TRUNCATION_SECONDS = 0.999
"""How much a date can lack, because it has whole seconds, whereas the history has milliseconds."""
_SENDING_STATUSES = frozenset(
    {
        StackStatus.CREATE_IN_PROGRESS,
        StackStatus.UPDATE_IN_PROGRESS,
        StackStatus.UPDATE_ROLLBACK_IN_PROGRESS,
        StackStatus.IMPORT_IN_PROGRESS,
        StackStatus.IMPORT_ROLLBACK_IN_PROGRESS,
    }
)
"""The statuses in which CloudFormation may be waiting for the response to a Create or an Update."""


@dataclass(frozen=True)
class Turn:
    """The time during which CloudFormation waits for the response to one event."""

    stack_status: str
    """The status of the stack at the start of the turn, or empty if the history does not show it."""
    is_delete: bool
    began_at: float
    ended_at: float = math.inf

    @property
    def is_open(self) -> bool:
        """Return whether the history shows no end of the turn."""
        return self.ended_at == math.inf


def list_turns(history: Iterable[HistoryEntry], logical_id: str) -> list[Turn]:
    """Return the turns of a resource. Both the history and the result begin with the oldest."""
    turns: list[Turn] = []
    stack_status = ""
    for entry in history:
        is_running = entry.status.endswith("_IN_PROGRESS")
        if not entry.logical_id:
            stack_status = entry.status if is_running else ""
        elif entry.logical_id == logical_id and entry.status:
            if turns and turns[-1].is_open:
                if is_running and stack_status == turns[-1].stack_status:
                    continue  # CloudFormation reports progress, such as "Resource creation Initiated".
                turns[-1] = replace(turns[-1], ended_at=entry.time)
            if is_running:
                turns.append(Turn(stack_status, entry.status == "DELETE_IN_PROGRESS", entry.time))

    return turns


def is_superseded(event: Delivery, lock: LockRecord, now: float) -> bool:
    """Return whether the event has lost this lock to a later one, or is older than the holder.

    A Delete takes the lock whatever its date is, so a newer Delete may take it back. A stored date counts only while
    an older event can still arrive, so that a wrong date cannot block the stack forever.
    """
    has_lost_lock = event.id in lock.previous_event_ids
    if event.is_delete:
        return has_lost_lock and not 0 < lock.verdict.date < event.signed_at
    is_older = 0 < event.date < lock.verdict.date and now < lock.started_at + RESPONSE_URL_SECONDS
    is_older_than_other_holder = is_older and event.id != lock.event_id
    return has_lost_lock or is_older_than_other_holder


def check_not_superseded(event: Delivery, lock: LockRecord, now: float) -> None:
    """Raise Overtaken if a later event has superseded this one."""
    if is_superseded(event, lock, now):
        raise Overtaken("this event was already superseded by a later one")


def judge_event(
    event: Delivery,
    lock: LockRecord,
    turns: Sequence[Turn],
    now: float,
    fallback_statuses: Sequence[str] = (),
) -> EventVerdict | None:
    """Return the verdict under which the event is handled, or None if it must wait. Raise Overtaken to drop it.

    ``turns`` is empty if the history cannot be read. ``fallback_statuses`` is empty until the wait is over. It then
    has the answers that DescribeStacks has given meanwhile, with an empty string for each failed call.
    """
    check_not_superseded(event, lock, now)

    turns = [turn for turn in turns if turn.is_delete == event.is_delete]
    turn = _find_own_turn(event, lock, turns)
    has_ended = turn is not None and not turn.is_open
    has_stored_verdict = event.id == lock.event_id and lock.verdict.stack_status
    if has_stored_verdict and not has_ended:
        return lock.verdict

    verdict = EventVerdict(event.date, may_be_late=has_ended or not event.signed_at)
    if turn and turn.is_open and turn.stack_status:
        # A slow delivery, or a clock that is ahead, must not extend the claim to the turns of later events.
        claimed_at = max(turn.began_at, min(now, event.date + MAX_SIGNING_LEAD_SECONDS))
        return replace(verdict, stack_status=turn.stack_status, claimed_at=claimed_at)

    if not fallback_statuses:
        return None

    status = fallback_statuses[-1]
    if event.is_delete:
        # One outdated answer must not hide that an update is deleting the cluster.
        seen = {*fallback_statuses, turn.stack_status if turn else ""}
        status = next(
            (
                known.value
                for known in (StackStatus.DELETE_IN_PROGRESS, StackStatus.UPDATE_COMPLETE_CLEANUP_IN_PROGRESS)
                if known in seen
            ),
            status,
        )
    elif not any(other.is_open for other in turns):
        is_at_rest = bool(status) and _SENDING_STATUSES.isdisjoint(fallback_statuses)
        # If the history ends before the event's date, the status may be just as outdated.
        may_be_outdated = event.signed_at and all(other.began_at < event.date for other in turns)
        is_late_by_history = turns and verdict.may_be_late
        is_late_by_status = is_at_rest and not may_be_outdated
        if is_late_by_history or is_late_by_status:
            raise Overtaken("CloudFormation no longer waits for this event")

    return replace(verdict, stack_status=status)


def _find_own_turn(event: Delivery, lock: LockRecord, turns: Sequence[Turn]) -> Turn | None:
    """Return the turn in which the event has taken the lock, or else the first unclaimed one that its date fits.

    A claim covers all turns up to the date of its event, because an outdated history can show any of them as open.
    """
    if event.id == lock.event_id:
        for turn in turns:
            if turn.began_at <= lock.started_at < turn.ended_at:
                return turn
    else:
        turns = [turn for turn in turns if turn.began_at > lock.last_claimed_at]
    date = event.date + _DATE_TRUNCATION_SECONDS
    for turn in turns:
        is_near_start = -MAX_SIGNING_LEAD_SECONDS <= date - turn.began_at <= MAX_SIGNING_DELAY_SECONDS
        if is_near_start and date < turn.ended_at:
            return turn
    return None
