"""Test which member ``status`` and ``repair`` blame when requests are slow."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from etcd_resize.planning.rules import find_members_that_block_joins
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from tests.support.account.advice import run_status
from tests.support.account.clusters import create_account
from tests.support.fakes.builders.health_reports import (
    SLOW_READ,
    UNREACHABLE,
    build_health_report,
    build_member,
    build_problems,
    build_report,
    get_recommended_command,
)
from tests.support.fakes.builders.situations import parse_situation

READ_TIMEOUT = {"healthy": False, "problem": "no answer in time", "read_seconds": None}
WRITE_TIMEOUT = {"healthy": False, "problem": "cannot write through it: no answer in time"}


def test_slow_leader_steps_down_before_it_is_replaced() -> None:
    (problem,) = diagnose_problems(parse_situation(build_report(SLOW_READ, SLOW_READ, SLOW_READ)))
    assert problem.text.startswith("etcd-1 responds too slowly")
    assert problem.command == "etcd-resize repair"
    afterwards = build_report(SLOW_READ | {"leader": False}, {"leader": True}, {}, slow_volumes="1")
    assert get_recommended_command(afterwards) == "etcd-resize replace etcd-1"


def test_slow_leader_steps_down_before_another_member_is_replaced() -> None:
    report = build_report(SLOW_READ, SLOW_READ, {"learner": True})
    commands = [problem.command for problem in diagnose_problems(parse_situation(report))]
    assert commands == ["etcd-resize repair", ""]


@pytest.mark.parametrize("has_quorum", [True, False])
@pytest.mark.parametrize(("corrupt", "successor"), [("2", "3"), ("3", "2")])
def test_slow_leader_does_not_step_down_for_a_corrupt_member(
    corrupt: str, successor: str, *, has_quorum: bool
) -> None:
    members = [build_member(number, **(SLOW_READ if has_quorum else READ_TIMEOUT)) for number in (1, 2, 3)]
    report = build_health_report(
        *members, problems=build_problems("corrupt", corrupt), has_quorum=has_quorum, elected="1"
    )
    chosen = parse_situation(report).slowness.successor
    assert chosen
    assert chosen.id == successor


@pytest.mark.parametrize(
    "report",
    [
        pytest.param(build_report(SLOW_READ, slow_volumes="1") | {"managed": []}, id="no other member"),
        pytest.param(
            build_report(SLOW_READ, SLOW_READ, SLOW_READ, slow_volumes="123"), id="all volumes slow"
        ),
    ],
)
def test_slow_leader_is_replaced_at_once_if_no_member_would_be_a_better_leader(
    report: dict[str, Any],
) -> None:
    assert get_recommended_command(report) == "etcd-resize replace etcd-1"


@pytest.mark.parametrize(("number", "action"), [(1, "repair"), (3, "replace etcd-3")])
def test_member_with_a_slow_volume_is_not_restarted_because_its_status_has_timed_out(
    number: int, action: str
) -> None:
    members = [READ_TIMEOUT | {"version": ""} if other == number else {} for other in (1, 2, 3)]
    report = build_report(*members, slow_volumes=str(number))
    assert get_recommended_command(report) == f"etcd-resize restart etcd-{number}", "its etcd may hang"
    report["evidence"][f"etcd-{number}"]["responding"] = True
    assert get_recommended_command(report) == f"etcd-resize {action}"


def test_member_with_a_slow_volume_is_not_restarted_because_its_test_write_has_failed() -> None:
    leader_report = build_report(WRITE_TIMEOUT, {}, {}, slow_volumes="1")
    assert get_recommended_command(leader_report) == "etcd-resize repair"
    follower_report = build_report({}, {}, WRITE_TIMEOUT, slow_volumes="3")
    assert get_recommended_command(follower_report) == "etcd-resize replace etcd-3"


@pytest.mark.parametrize("follower", [SLOW_READ, READ_TIMEOUT, WRITE_TIMEOUT])
@pytest.mark.parametrize(
    ("leader", "slow_volumes", "action"),
    [
        ({}, "1", "repair"),
        (SLOW_READ, "", "repair"),
        (READ_TIMEOUT, "", "repair"),
        (WRITE_TIMEOUT, "1", "repair"),
        (WRITE_TIMEOUT, "", "restart etcd-1"),
        (READ_TIMEOUT | {"version": ""}, "", "restart etcd-1"),
    ],
)
def test_followers_are_not_blamed_while_they_wait_for_the_leader(
    leader: dict[str, Any], slow_volumes: str, action: str, follower: dict[str, Any]
) -> None:
    report = build_report(leader, SLOW_READ, follower, slow_volumes=slow_volumes)
    diagnosed = diagnose_problems(parse_situation(report))
    assert [problem.command for problem in diagnosed if problem.command] == [f"etcd-resize {action}"]


@pytest.mark.parametrize(
    ("leader", "follower", "slow_volumes", "expected"),
    [
        ({}, {}, "1", ""),
        ({}, SLOW_READ, "13", "etcd-resize replace etcd-3"),
        ({}, WRITE_TIMEOUT, "", "etcd-resize restart etcd-3"),
        (SLOW_READ, READ_TIMEOUT | {"version": ""}, "1", "etcd-resize restart etcd-3"),
    ],
)
def test_leader_is_not_blamed_for_the_faults_of_a_follower(
    leader: dict[str, Any], follower: dict[str, Any], slow_volumes: str, expected: str
) -> None:
    report = build_report(leader, {}, follower, slow_volumes=slow_volumes)
    assert get_recommended_command(report) == expected


@pytest.mark.parametrize("follower", [SLOW_READ, READ_TIMEOUT, WRITE_TIMEOUT])
@pytest.mark.parametrize(
    "leader_evidence",
    [
        pytest.param(None, id="no evidence"),
        pytest.param({"slow_fsyncs": None}, id="unknown count"),
        pytest.param({"slow_fsyncs": 2}, id="too few slow fsyncs for a warning"),
    ],
)
def test_no_member_is_blamed_if_all_followers_are_delayed_and_the_leader_may_be_the_cause(
    leader_evidence: dict[str, Any] | None, follower: dict[str, Any]
) -> None:
    report = build_report({}, SLOW_READ, follower, leader_evidence=leader_evidence)
    (problem,) = diagnose_problems(parse_situation(report))
    assert (problem.kind, problem.command) == ("slow", "")
    assert "etcd-2, etcd-3 take too long, and the cause is unknown" in str(problem)
    assert "etcd-resize logs etcd-1" in str(problem)


@pytest.mark.parametrize(
    ("report", "names"),
    [
        (build_report({}, SLOW_READ, READ_TIMEOUT, leader_evidence={"slow_fsyncs": 0}), "etcd-3"),
        (build_report({}, SLOW_READ, READ_TIMEOUT, slow_volumes="23"), "etcd-2 etcd-3"),
        (build_report({}, SLOW_READ, READ_TIMEOUT, slow_volumes="3"), "etcd-3"),
        (build_report({}, {}, READ_TIMEOUT), "etcd-3"),
    ],
)
def test_followers_are_replaced_if_evidence_points_to_them(report: dict[str, Any], names: str) -> None:
    assert get_recommended_command(report) == f"etcd-resize replace {names}"


@pytest.mark.parametrize("follower", [SLOW_READ, READ_TIMEOUT])
def test_member_that_serves_is_not_replaced_for_a_slow_read_alone(follower: dict[str, Any]) -> None:
    """A leader that loses packets delays each follower now and then."""
    report = build_report({}, {}, follower, leader_evidence={"slow_fsyncs": 0})
    (finding,) = diagnose_problems(parse_situation(report, recently_serving={"3"}))
    assert (finding.kind, finding.command) == ("slow", "")
    assert "does not prove a fault of its instance" in finding.remedy


@pytest.mark.parametrize("leader", [{}, WRITE_TIMEOUT, READ_TIMEOUT | {"version": ""}])
def test_delayed_followers_are_checked_again_whoever_is_at_fault(leader: dict[str, Any]) -> None:
    recovered = build_report({}, {}, {})
    fetch_report = Mock(side_effect=[build_report(leader, SLOW_READ, READ_TIMEOUT), recovered, recovered])
    account = create_account("etcd")
    account.lambda_.functions["etcd-etcd-health"] = fetch_report
    _, verdict = run_status(account)
    assert verdict.situation.recently_serving == {"1", "2", "3"}
    assert fetch_report.call_count == 3


@pytest.mark.parametrize(
    ("report", "names"),
    [
        (build_report(SLOW_READ, {}, {}), []),
        (build_report(SLOW_READ, {}, READ_TIMEOUT), ["etcd-1"]),
        (build_report(READ_TIMEOUT, READ_TIMEOUT, READ_TIMEOUT), ["etcd-1"]),
        (build_report({}, {}, READ_TIMEOUT, slow_volumes="1"), ["etcd-1"]),
        (build_report({}, {}, READ_TIMEOUT), ["etcd-3"]),
        (build_report(SLOW_READ, SLOW_READ, UNREACHABLE), ["etcd-3"]),
    ],
)
def test_repair_replaces_the_leader_instead_of_the_followers_that_wait_for_it(
    report: dict[str, Any], names: list[str]
) -> None:
    assert [
        member.name for member in find_members_that_block_joins(parse_situation(report).assessment)
    ] == names


def test_slow_leader_steps_down_before_the_quota_is_raised() -> None:
    nearly_full = SLOW_READ | {"quota_used": 0.9, "db_in_use": 2**31}
    assert get_recommended_command(build_report(*[nearly_full] * 3)) == "etcd-resize repair"
