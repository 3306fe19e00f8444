"""Test when the members of a stack may leave the cluster that they have joined."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.planning.deletion.departure import DeparturePlan, may_be_shared, plan_departure
from etcd_resize.planning.health.assessment import Role
from tests.support.fakes.builders.views import assess_voters, select_members


def plan(
    conditions: str, own: str, cuts: str | None = None, learners: str = "", **options: bool
) -> DeparturePlan:
    assessment = assess_voters(conditions, cuts, learners)
    return plan_departure(
        assessment, select_members(assessment, own), **{"has_corrupt_alarm": False, **options}
    )


def summarize(departure: DeparturePlan) -> tuple[str, bool]:
    return departure.refusal.kind if departure.refusal else "", departure.is_safe


@pytest.mark.parametrize(
    ("conditions", "own", "expected"),
    [("serving serving", "1 2", False), ("serving serving", "1", True), ("slow slow", "1 2", True)],
)
def test_only_a_list_with_a_quorum_proves_that_no_other_member_is_left(
    conditions: str, own: str, *, expected: bool
) -> None:
    assessment = assess_voters(conditions)
    assert may_be_shared(assessment, select_members(assessment, own)) == expected


def test_unhealthy_members_leave_first_and_the_leader_last() -> None:
    departure = plan("serving serving unseen serving serving", "1 2 3")
    assert [member.name for member in departure.leaving] == ["etcd-3", "etcd-2", "etcd-1"]
    assert summarize(departure) == ("", True)


def test_member_that_has_left_is_not_removed_again() -> None:
    assessment = assess_voters("serving serving serving")
    absent = replace(assessment.members[2], role=Role.ABSENT)
    assert plan_departure(assessment, [absent], has_corrupt_alarm=False) == DeparturePlan(())


@pytest.mark.parametrize(
    ("conditions", "own", "cuts", "kind"),
    [
        ("slow slow unseen", "1", None, "quorum"),
        ("serving serving unseen", "2", None, "unhealthy"),
        ("serving serving serving", "1", "2-3", "partition"),
        ("serving serving serving serving", "1", "2-3 2-4 3-4", "partition"),
    ],
)
def test_departure_that_would_cost_the_quorum_is_refused_and_is_not_advised_either(
    conditions: str, own: str, cuts: str | None, kind: str
) -> None:
    assert summarize(plan(conditions, own, cuts)) == (kind, False)


def test_departure_is_refused_if_only_a_later_removal_would_cost_the_quorum() -> None:
    conditions = "serving serving serving unseen"
    assert summarize(plan(conditions, "2")) == ("", True)
    assert summarize(plan(conditions, "2 3")) == ("unhealthy", False)


def test_leader_stays_unless_a_healthy_member_can_take_over() -> None:
    """The others have a quorum afterwards, but none of them reaches a majority while five members vote."""
    conditions = "serving serving serving unseen unseen"
    assessment = assess_voters(conditions, "2-3")
    assert plan_departure(assessment, select_members(assessment, "1 3 4 5"), has_corrupt_alarm=False).refusal
    assert not plan(conditions, "2 3 4 5", "2-3").refusal


def test_last_voter_does_not_leave_its_learners_behind() -> None:
    assert summarize(plan("serving", "1", learners="serving")) == ("learner", False)


def test_corruption_keeps_voters_from_leaving_but_no_learner() -> None:
    assert summarize(plan("serving serving serving", "3", has_corrupt_alarm=True)) == ("corrupt", False)
    assert summarize(plan("serving serving", "3", learners="serving", has_corrupt_alarm=True)) == ("", True)
