"""Test which steps the gate judges, and which of them need its lock."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from etcd_resize.model.membership import Member
from etcd_resize.model.plan import (
    Defragment,
    Drain,
    MoveLeader,
    Promote,
    RebootInstance,
    RemoveMember,
    RestartMember,
    Step,
)
from etcd_resize.planning.disruptions import Disruption, Effect, find_disruption
from tests.support.fakes.builders.views import assess_voters, build_view, describe_member, select_members


def disrupt(
    effect: Effect, conditions: str, number: int, cuts: str | None = None, learners: str = ""
) -> Disruption:
    assessment = assess_voters(conditions, cuts, learners)
    return Disruption(effect, tuple(select_members(assessment, str(number))), assessment)


@pytest.mark.parametrize(
    ("build_step", "effect"),
    [
        (Drain, Effect.STOP),
        (Defragment, Effect.STOP),
        (RestartMember, Effect.STOP),
        (lambda _: RebootInstance(describe_member(2)), Effect.STOP),
        (RemoveMember, Effect.REMOVE),
        (lambda member: MoveLeader(Member(1, "etcd-1", ()), member), Effect.LEAD),
    ],
)
def test_step_names_the_member_that_it_disrupts(build_step: Callable[[Member], Step], effect: Effect) -> None:
    view = build_view("serving serving serving")
    assert find_disruption(build_step(view.members[1]), view) == disrupt(effect, "serving serving serving", 2)


def test_promotion_and_the_reboot_of_an_instance_outside_the_cluster_disrupt_nobody() -> None:
    view = build_view("serving", learners="serving")
    assert find_disruption(Promote(view.members[1]), view) is None
    assert find_disruption(RebootInstance(describe_member(3)), view) is None


@pytest.mark.parametrize(
    ("effect", "conditions", "number", "is_unsafe"),
    [
        (Effect.STOP, "serving serving serving unseen", 2, True),
        (Effect.REMOVE, "serving serving serving unseen", 2, False),
        (Effect.REMOVE, "serving serving unseen", 2, True),
        (Effect.LEAD, "serving serving unseen", 2, False),
        (Effect.LEAD, "serving serving unseen", 3, True),
    ],
)
def test_each_effect_is_judged_by_its_own_rule(
    effect: Effect, conditions: str, number: int, *, is_unsafe: bool
) -> None:
    assert disrupt(effect, conditions, number).judge().is_unsafe == is_unsafe


@pytest.mark.parametrize(
    ("effect", "number", "expected"),
    [(Effect.STOP, 2, False), (Effect.STOP, 1, True), (Effect.LEAD, 2, True)],
)
def test_links_are_examined_only_before_the_leader_is_taken_away(
    effect: Effect, number: int, *, expected: bool
) -> None:
    assert disrupt(effect, "serving serving serving", number).needs_links == expected


@pytest.mark.parametrize(
    ("effect", "conditions", "number", "expected"),
    [
        pytest.param(Effect.STOP, "serving serving serving", 3, True, id="a healthy voter stops"),
        pytest.param(Effect.STOP, "serving serving unseen", 3, False, id="a spare voter stops"),
        pytest.param(Effect.STOP, "serving slow slow", 3, True, id="a slow voter that may be needed stops"),
        pytest.param(Effect.STOP, "serving serving serving", 4, False, id="a learner stops"),
        pytest.param(Effect.REMOVE, "serving serving unseen", 3, True, id="a silent voter is removed"),
        pytest.param(Effect.REMOVE, "serving serving serving", 4, False, id="a learner is removed"),
    ],
)
def test_lock_is_needed_unless_no_quorum_relies_on_the_member(
    effect: Effect, conditions: str, number: int, *, expected: bool
) -> None:
    assert disrupt(effect, conditions, number, learners="serving").needs_lock == expected


def test_no_quorum_relies_on_a_member_once_the_quorum_is_lost() -> None:
    assert disrupt(Effect.STOP, "leaderless down down", 1).running_voters == []
