"""Test how an event finds its turn in the stack's history, and when it is handled, delayed or dropped."""

from __future__ import annotations

import math

import pytest

from etcd_resize.errors import Overtaken
from etcd_resize.model.events import RESPONSE_URL_SECONDS, Delivery, EventVerdict, HistoryEntry
from etcd_resize.model.records import LockRecord
from etcd_resize.planning.admission import Turn, is_superseded, judge_event, list_turns

UPDATE, ROLLBACK, DELETE = "UPDATE_IN_PROGRESS", "UPDATE_ROLLBACK_IN_PROGRESS", "DELETE_IN_PROGRESS"
CLEANUP, AT_REST = "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS", "UPDATE_COMPLETE"
FREE = LockRecord()


def deliver(date: float, *, is_delete: bool = False, is_signed: bool = True) -> Delivery:
    return Delivery("event", is_delete, date if is_signed else 0, date)


def build_turn(status: str, began_at: float, ended_at: float = math.inf, *, is_delete: bool = False) -> Turn:
    return Turn(status, is_delete, began_at, ended_at)


def hold_lock(holder: str, date: float, status: str = UPDATE, *losers: str) -> LockRecord:
    """Return the lock of an event that has taken it, and has claimed its turn, one second after its date."""
    verdict = EventVerdict(date, status, date + 1)
    return LockRecord(holder, 1, date + 1, losers, verdict=verdict, last_claimed_at=date + 1)


def decide(event: Delivery, turns: list[Turn], *statuses: str, lock: LockRecord = FREE) -> str:
    """Return ``wait``, ``drop``, or the status under which the event is handled."""
    try:
        verdict = judge_event(event, lock, turns, event.date + 2, statuses)
    except Overtaken:
        return "drop"
    return verdict.stack_status if verdict else "wait"


# --- Turns ---


def read_turns(*entries: tuple[str, str]) -> list[Turn]:
    """Return the turns of ``Cluster`` in a history whose entries have the times 0, 1, 2 and so on."""
    return list_turns([HistoryEntry(time, *entry) for time, entry in enumerate(entries)], "Cluster")


def test_turn_has_the_status_of_the_stack_and_lasts_until_its_own_resource_has_finished() -> None:
    assert read_turns(
        ("", UPDATE),
        ("Cluster", UPDATE),
        ("Member", "UPDATE_COMPLETE"),
        ("Cluster", UPDATE),  # This entry only reports progress.
        ("Cluster", ""),
        ("Cluster", "UPDATE_FAILED"),
        ("", ROLLBACK),
        ("Cluster", UPDATE),
        ("Cluster", UPDATE),
        ("Cluster", "UPDATE_COMPLETE"),
        ("", DELETE),
        ("Cluster", DELETE),
    ) == [build_turn(UPDATE, 1, 5), build_turn(ROLLBACK, 7, 9), build_turn(DELETE, 11, is_delete=True)]


def test_rollback_ends_a_turn_whose_own_end_is_not_in_the_history() -> None:
    history = ("", UPDATE), ("Cluster", UPDATE), ("", ROLLBACK), ("Cluster", UPDATE)
    assert read_turns(*history) == [build_turn(UPDATE, 1, 3), build_turn(ROLLBACK, 3)]


def test_status_of_a_finished_operation_says_nothing_about_the_next_turn() -> None:
    history = ("", "UPDATE_ROLLBACK_COMPLETE"), ("Cluster", UPDATE)
    assert read_turns(*history) == [build_turn("", 1)]


# --- The lock ---


@pytest.mark.parametrize(
    ("event", "lock", "expected"),
    [
        pytest.param(deliver(100), FREE, False, id="no holder"),
        pytest.param(deliver(100), hold_lock("other", 101), True, id="older than the holder"),
        pytest.param(deliver(100), hold_lock("other", 100), False, id="of the same second"),
        pytest.param(deliver(100), hold_lock("event", 101), False, id="the holder itself"),
        pytest.param(deliver(0), hold_lock("other", 101), False, id="a recovery, which has no date"),
        pytest.param(deliver(102), hold_lock("other", 101, UPDATE, "event"), True, id="it has lost the lock"),
        pytest.param(deliver(100, is_delete=True), hold_lock("other", 101), False, id="an older Delete"),
        *(
            pytest.param(
                deliver(date, is_delete=True), hold_lock("other", holder, UPDATE, "event"), lost, id=name
            )
            for name, date, holder, lost in (
                ("a Delete has lost to an older event", 102, 101, False),
                ("a Delete has lost within its second", 101, 101, True),
                ("a Delete has lost to an event without a date", 102, 0, True),
            )
        ),
    ],
)
def test_only_a_later_event_supersedes(event: Delivery, lock: LockRecord, *, expected: bool) -> None:
    assert is_superseded(event, lock, now=110) == expected


def test_wrong_date_of_the_holder_blocks_other_events_only_while_they_could_be_late() -> None:
    lock = LockRecord("other", started_at=100, verdict=EventVerdict(date=1e9))
    assert is_superseded(deliver(200), lock, 100 + RESPONSE_URL_SECONDS - 1)
    assert not is_superseded(deliver(200), lock, 100 + RESPONSE_URL_SECONDS + 1)


def test_superseded_event_is_dropped_although_it_fits_an_open_turn() -> None:
    assert decide(deliver(100), [build_turn(UPDATE, 100)], lock=hold_lock("other", 200)) == "drop"


# --- Events that find their turn ---


@pytest.mark.parametrize(("date", "expected"), [(93, "wait"), (95, ROLLBACK), (129, ROLLBACK), (130, "wait")])
def test_event_claims_an_open_turn_only_if_it_was_signed_near_its_start(date: float, expected: str) -> None:
    assert decide(deliver(date), [build_turn(ROLLBACK, 100)]) == expected


def test_rollback_is_not_mistaken_for_the_update_that_has_ended_in_the_same_second() -> None:
    assert decide(deliver(110), [build_turn(UPDATE, 100, 110.2), build_turn(ROLLBACK, 110.6)]) == ROLLBACK


def test_rollback_does_not_take_the_claimed_turn_that_an_outdated_history_shows_as_open() -> None:
    lock = hold_lock("update", 99)
    assert decide(deliver(110), [build_turn(UPDATE, 100)], lock=lock) == "wait"
    assert decide(deliver(110), [build_turn(UPDATE, 100), build_turn(ROLLBACK, 109)], lock=lock) == ROLLBACK


def test_late_event_does_not_take_the_turn_that_follows_its_own() -> None:
    assert decide(deliver(100), [build_turn(UPDATE, 100, 102), build_turn(ROLLBACK, 103)]) == "wait"


@pytest.mark.parametrize("is_delete", [False, True])
def test_delete_and_update_do_not_take_each_others_turns(*, is_delete: bool) -> None:
    turns = [build_turn(CLEANUP, 100, is_delete=not is_delete)]
    assert decide(deliver(100, is_delete=is_delete), turns) == "wait"


def test_turn_without_a_status_does_not_say_whether_the_stack_rolls_back() -> None:
    assert decide(deliver(100), [build_turn("", 100)]) == "wait"
    assert decide(deliver(100), [build_turn("", 100)], UPDATE, UPDATE, ROLLBACK) == ROLLBACK


@pytest.mark.parametrize(("now", "claimed_at"), [(90, 100), (102, 102), (500, 105)])
def test_claim_covers_the_turn_but_does_not_grow_with_a_slow_delivery(now: float, claimed_at: float) -> None:
    verdict = judge_event(deliver(100), FREE, [build_turn(UPDATE, 100)], now)
    assert verdict == EventVerdict(100, UPDATE, claimed_at, may_be_late=False)


# --- Lambda's retries ---


@pytest.mark.parametrize("turns", [[], [build_turn(UPDATE, 100)]])
def test_retry_keeps_its_verdict_until_its_turn_ends(turns: list[Turn]) -> None:
    assert decide(deliver(100), turns, lock=hold_lock("event", 100, ROLLBACK)) == ROLLBACK


def test_retry_without_a_verdict_finds_the_turn_that_it_has_claimed() -> None:
    assert decide(deliver(100), [build_turn(ROLLBACK, 100)], lock=hold_lock("event", 100, "")) == ROLLBACK


@pytest.mark.parametrize("began_at", [10, 101])
def test_retry_is_dropped_after_the_turn_in_which_it_has_taken_the_lock(began_at: float) -> None:
    """The lock identifies the turn even if the event's date does not fit it."""
    turns = [build_turn(UPDATE, 1, 5), build_turn(UPDATE, began_at, 200)]
    assert decide(deliver(100), turns, lock=hold_lock("event", 100)) == "wait"
    assert decide(deliver(100), turns, UPDATE, lock=hold_lock("event", 100)) == "drop"


def test_retry_does_not_count_a_turn_as_its_own_that_had_ended_before() -> None:
    assert decide(deliver(100), [build_turn(UPDATE, 1, 101)], lock=hold_lock("event", 100)) == UPDATE


# --- Events that remain in doubt ---


@pytest.mark.parametrize(
    ("event", "turns", "statuses", "expected"),
    [
        pytest.param(
            deliver(100), [build_turn(UPDATE, 100, 200)], [ROLLBACK], "drop", id="its turn has ended"
        ),
        pytest.param(
            deliver(100),
            [build_turn(UPDATE, 100, 200), build_turn(ROLLBACK, 300)],
            [ROLLBACK],
            ROLLBACK,
            id="its date may be wrong, because a turn is open",
        ),
        pytest.param(
            deliver(10), [build_turn(UPDATE, 100, 200)], [AT_REST], "drop", id="the stack is at rest"
        ),
        pytest.param(
            deliver(10), [build_turn(UPDATE, 100, 200)], [UPDATE, AT_REST], AT_REST, id="it was busy"
        ),
        pytest.param(
            deliver(10), [build_turn(UPDATE, 100, 200)], [AT_REST, ""], "", id="the status is unknown"
        ),
        pytest.param(
            deliver(300), [build_turn(UPDATE, 100, 200)], [AT_REST], AT_REST, id="both are outdated"
        ),
        pytest.param(deliver(300), [], [AT_REST], AT_REST, id="no history"),
        pytest.param(deliver(300, is_signed=False), [], [UPDATE], UPDATE, id="no history and no date"),
        pytest.param(deliver(300, is_signed=False), [], [AT_REST], "drop", id="no date at rest"),
        pytest.param(
            deliver(300, is_signed=False),
            [build_turn(UPDATE, 100, 200)],
            [UPDATE],
            "drop",
            id="no date and no open turn",
        ),
    ],
)
def test_event_is_dropped_only_with_evidence_that_nothing_awaits_it(
    event: Delivery, turns: list[Turn], statuses: list[str], expected: str
) -> None:
    assert decide(event, turns) == "wait"
    assert decide(event, turns, *statuses) == expected


def test_event_whose_turn_seems_to_have_ended_is_marked_so_that_it_removes_no_member() -> None:
    turns = [build_turn(UPDATE, 100, 200), build_turn(UPDATE, 300)]
    assert judge_event(deliver(100), FREE, turns, 310, [UPDATE]) == EventVerdict(
        100, UPDATE, may_be_late=True
    )


@pytest.mark.parametrize(
    ("turn_status", "statuses", "expected"),
    [
        ("", [AT_REST], AT_REST),
        ("", [CLEANUP, AT_REST], CLEANUP),
        ("", [DELETE, CLEANUP], DELETE),
        (CLEANUP, [AT_REST], CLEANUP),
    ],
)
def test_delete_is_never_dropped_and_no_outdated_status_hides_its_cause(
    turn_status: str, statuses: list[str], expected: str
) -> None:
    turns = [build_turn(turn_status, 100, 200, is_delete=True)]
    assert decide(deliver(100, is_delete=True), turns, *statuses) == expected
