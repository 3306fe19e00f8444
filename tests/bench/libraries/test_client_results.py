"""Test how ``make bench-clients`` judges the output of its clients."""

from __future__ import annotations

from dataclasses import replace

import pytest

from bench.libraries.client_results import (
    Event,
    Measurement,
    WriteStatistics,
    parse_events,
    render_table,
    summarize_writes,
)

UNNOTICED = Measurement(
    "Go", "names", can_drain=True, writes=WriteStatistics((), 0, 0.3), lost_lease=False, ended_watch=False
)


def test_incomplete_and_foreign_lines_are_ignored() -> None:
    output = "1000 written \nSLF4J: no providers\n1500 failed no leader\n2000 watched 7\n2500 writ"
    assert parse_events(output) == [
        Event(1, "written"),
        Event(1.5, "failed", "no leader"),
        Event(2, "watched", "7"),
    ]


@pytest.mark.parametrize(
    ("errors", "leader_changes", "expected"),
    [
        (["raft proposal dropped"], [1.2], WriteStatistics((), 1, 1)),
        (["TimeoutException"], [1.2], WriteStatistics((), 1, 1)),
        (["TimeoutException"], [5], WriteStatistics(("TimeoutException",), 0, 6)),
        (["connection refused"], [1.2], WriteStatistics(("connection refused",), 0, 6)),
        (["timed out", "timed out"], [1.2], WriteStatistics(("timed out", "timed out"), 0, 6)),
        ([], [1.2], WriteStatistics((), 0, 6)),
    ],
)
def test_only_a_single_write_that_is_lost_in_a_leader_change_counts_as_dropped(
    errors: list[str], leader_changes: list[float], expected: WriteStatistics
) -> None:
    events = [Event(1, "written"), *(Event(6, "failed", error) for error in errors), Event(7, "written")]
    assert summarize_writes(events, 0, 7.5, leader_changes) == expected


@pytest.mark.parametrize(
    "events", [[], [Event(30, "watched")], [Event(-1, "written"), Event(5, "failed", "timed out")]]
)
def test_client_that_never_writes_has_a_gap_as_long_as_the_step(events: list[Event]) -> None:
    assert summarize_writes(events, 0, 60, [0.5]).longest_gap == 60


@pytest.mark.parametrize(
    "noticed",
    [
        replace(UNNOTICED, lost_lease=True),
        replace(UNNOTICED, writes=WriteStatistics(("refused",), 0, 0.4)),
        replace(UNNOTICED, writes=WriteStatistics((), 0, 2.1)),
    ],
)
def test_lost_lease_failed_write_or_gap_misses_the_goal_unless_one_member_remains(
    noticed: Measurement,
) -> None:
    assert noticed.misses_goal
    assert not replace(noticed, can_drain=False).misses_goal


def test_dropped_write_and_ended_watch_do_not_miss_the_goal() -> None:
    assert not replace(UNNOTICED, writes=WriteStatistics((), 1, 2), ended_watch=True).misses_goal


def test_table_sums_the_steps_and_keeps_the_step_to_one_member_apart() -> None:
    measurements = [
        replace(UNNOTICED, writes=WriteStatistics(("a", "b"), 1, 1.5), ended_watch=True),
        replace(UNNOTICED, library="Java"),
        replace(UNNOTICED, writes=WriteStatistics(("c",), 0, 0.5), lost_lease=True),
        replace(UNNOTICED, can_drain=False, writes=WriteStatistics(("d",), 1, 9), lost_lease=True),
    ]
    assert render_table(measurements)[2:] == [
        "| Go | names | 3 | 1 | 1.5 | 1 | 1 | 2 failed, gap 9.0 s, 1 lost leases |",
        "| Java | names | 0 | 0 | 0.3 | 0 | 0 | not measured |",
    ]
