"""Test when the automatic healing restarts or replaces an instance, and when it leaves the cluster alone."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from etcd_resize.model.aws.instances import Ec2Status
from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.membership import Alarm, ClusterView
from etcd_resize.model.plan import Wait
from etcd_resize.model.replacement import AutomaticRestart, Outage, Outages
from etcd_resize.planning.replacement.healing import (
    CAPACITY_RETRY_SECONDS,
    HEALING_GRACE_SECONDS,
    MAX_OBSERVATION_GAP_SECONDS,
    HealingState,
    compute_current_outages,
    plan_healing,
)
from tests.support.fakes.builders.views import build_view, describe_member

NOW, REPLACE_AFTER_SECONDS = 10_000.0, 600.0
MEMBERS = tuple(map(describe_member, (1, 2, 3)))
ONE_SILENT = "serving serving unseen"
HOPELESS = Outage("i-3", NOW - REPLACE_AFTER_SECONDS, restart_attempted=True)
"""An outage for which nothing is left but a replacement."""


def heal(
    view: ClusterView | str = ONE_SILENT,
    outage: Outage | None = HOPELESS,
    state: str = "running",
    **changes: Any,
) -> list[str]:
    """Return the type of each step, or the cause of a wait. ``outage`` and ``state`` are those of ``etcd-3``."""
    healing = HealingState(
        NOW,
        build_view(view) if isinstance(view, str) else view,
        MEMBERS,
        {"i-1": Ec2Status("running"), "i-2": Ec2Status("running"), "i-3": Ec2Status(state, zone="c")},
        {"i-3": outage} if outage else {},
        StackDescription("UPDATE_COMPLETE", role="role"),
    )
    steps = plan_healing(replace(healing, **changes), REPLACE_AFTER_SECONDS).steps
    return [
        step.cause if isinstance(step, Wait) else f"{type(step).__name__} {step.desired.name}"
        for step in steps
    ]


# --- Outages ---


def test_outage_begins_when_a_member_is_first_seen_unhealthy_and_ends_with_its_return() -> None:
    first = compute_current_outages(NOW, build_view(ONE_SILENT), MEMBERS, Outages())
    assert first == Outages((Outage("i-3", NOW),), NOW)
    assert compute_current_outages(NOW + 60, build_view(ONE_SILENT), MEMBERS, first).members == first.members
    assert (
        compute_current_outages(NOW + 60, build_view("serving serving serving"), MEMBERS, first) == Outages()
    )


def test_outage_begins_again_after_a_gap_in_which_the_member_may_have_served() -> None:
    previous = Outages((HOPELESS,), NOW - MAX_OBSERVATION_GAP_SECONDS)
    assert compute_current_outages(NOW, build_view(ONE_SILENT), MEMBERS, previous).members == (
        Outage("i-3", NOW),
    )


@pytest.mark.parametrize(
    "conditions",
    [
        "serving unseen unseen",
        "serving serving-without-leader unseen",
        "slow serving serving",
        "leaderless leaderless unseen",
    ],
)
def test_nothing_is_recorded_or_healed_unless_the_leader_and_its_majority_answer(conditions: str) -> None:
    previous = Outages((HOPELESS,), NOW - 60)
    view = build_view(conditions, cuts="")
    assert compute_current_outages(NOW, view, MEMBERS, previous) == previous
    for outage in (None, Outage("i-3", 0), HOPELESS):
        assert heal(view, outage) == ["unclear" if "serving" in conditions else "no quorum"]


def test_member_that_the_cluster_does_not_list_is_neither_recorded_nor_healed() -> None:
    assert compute_current_outages(NOW, build_view("serving serving"), MEMBERS, Outages()) == Outages()
    assert heal("serving serving") == []


# --- Restarts ---


@pytest.mark.parametrize(
    ("state", "seconds", "expected"),
    [
        ("running", HEALING_GRACE_SECONDS - 1, "outage"),
        ("running", HEALING_GRACE_SECONDS, "RebootInstance etcd-3"),
        ("stopped", HEALING_GRACE_SECONDS, "StartInstance etcd-3"),
        ("stopping", HEALING_GRACE_SECONDS, "outage"),
        ("terminated", 0, "ReplaceMember etcd-3"),
    ],
)
def test_instance_is_restarted_after_a_grace_period(state: str, seconds: float, expected: str) -> None:
    assert heal(outage=Outage("i-3", NOW - seconds), state=state) == [expected]


@pytest.mark.parametrize(
    ("state", "seconds", "expected"),
    [
        ("stopped", CAPACITY_RETRY_SECONDS - 1, "zone"),
        ("stopped", CAPACITY_RETRY_SECONDS, "StartInstance etcd-3"),
        ("running", CAPACITY_RETRY_SECONDS, "ReplaceMember etcd-3"),
    ],
)
def test_start_without_capacity_is_repeated_instead_of_a_replacement(
    state: str, seconds: float, expected: str
) -> None:
    assert heal(outage=replace(HOPELESS, no_capacity_at=NOW - seconds), state=state) == [expected]


@pytest.mark.parametrize("outage", [Outage("i-3", 0), HOPELESS])
def test_diverged_member_is_neither_started_nor_replaced(outage: Outage) -> None:
    (cause,) = heal(outage=outage, state="stopped", divergences=(Divergence("etcd-3", "i-3", "split"),))
    assert "etcd-3" not in cause


def test_busy_stack_is_left_alone_and_a_healthy_cluster_needs_no_step() -> None:
    busy = StackDescription("UPDATE_IN_PROGRESS", role="role")
    assert heal(outage=Outage("i-3", 0), stack=busy) == ["busy"]
    assert heal("serving serving serving", None, stack=busy) == []


@pytest.mark.parametrize("outage", [Outage("i-3", 0), HOPELESS])
def test_member_of_a_partly_deleted_stack_is_neither_started_nor_replaced(outage: Outage) -> None:
    stack = StackDescription("DELETE_FAILED", role="role")
    assert heal(outage=outage, state="stopped", stack=stack) == ["stack"]


# --- Replacements ---


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, "ReplaceMember etcd-3"),
        ({"state": "stopped"}, "ReplaceMember etcd-3"),
        ({"outage": replace(HOPELESS, started_at=HOPELESS.started_at + 1)}, "outage"),
        ({"failed_zones": {"c"}}, "zone"),
        ({"view": f"{ONE_SILENT} serving unseen"}, "others"),
        ({"view": build_view(ONE_SILENT, learners="serving")}, "cluster"),
        ({"view": replace(build_view(ONE_SILENT), alarms=(Alarm("CORRUPT", 0, ""),))}, "cluster"),
        ({"stack": StackDescription("UPDATE_ROLLBACK_COMPLETE", role="role")}, "stack"),
        ({"snapshot_age_ratio": 1.0}, "ReplaceMember etcd-3"),
        ({"snapshot_age_ratio": 1.1}, "snapshot"),
    ],
)
def test_member_is_replaced_only_if_it_is_the_only_problem(changes: dict[str, Any], expected: str) -> None:
    assert heal(**changes) == [expected]


def test_no_replacement_is_promised_that_would_be_refused() -> None:
    recent = replace(HOPELESS, started_at=HOPELESS.started_at + 1)
    assert heal(outage=recent, stack=StackDescription("UPDATE_ROLLBACK_COMPLETE", role="role")) == ["stack"]
    assert heal(outage=recent, snapshot_age_ratio=1.1) == ["snapshot"]


def test_no_member_is_replaced_during_a_downgrade() -> None:
    view = build_view(ONE_SILENT)
    leader = replace(view.members[0], health=replace(view.members[0].health, downgrade_target="3.5"))
    assert heal(replace(view, members=(leader, *view.members[1:]))) == ["cluster"]


def test_instance_that_aws_will_stop_is_replaced_but_a_dead_member_goes_first() -> None:
    instances = {
        "i-1": Ec2Status("running"),
        "i-2": Ec2Status("running", "2027-01-09"),
        "i-3": Ec2Status("running"),
    }
    assert heal("serving serving serving", None, instances=instances) == ["ReplaceMember etcd-2"]
    assert heal(instances=instances) == ["ReplaceMember etcd-3"]


# --- Overload, and repeated reboots ---


@pytest.mark.parametrize(
    ("seconds_ago", "state", "is_restarted", "expected"),
    [
        (0, "running", False, "outage"),
        (0, "running", True, "outage"),
        (0, "stopped", False, "StartInstance etcd-3"),
        (0, "terminated", False, "ReplaceMember etcd-3"),
        (HEALING_GRACE_SECONDS - 1, "running", False, "outage"),
        (HEALING_GRACE_SECONDS, "running", False, "RebootInstance etcd-3"),
        (REPLACE_AFTER_SECONDS - 1, "running", True, "outage"),
        (REPLACE_AFTER_SECONDS, "running", True, "ReplaceMember etcd-3"),
    ],
)
def test_outage_counts_only_from_the_end_of_an_overload(
    *, seconds_ago: float, state: str, is_restarted: bool, expected: str
) -> None:
    outage = Outage("i-3", NOW - 3600, restart_attempted=is_restarted, seen_overloaded_at=NOW - seconds_ago)
    assert heal(outage=outage, state=state) == [expected]


@pytest.mark.parametrize(
    ("restart", "state", "expected"),
    [
        (AutomaticRestart("etcd-3", "i-3", NOW - 3599), "running", "ReplaceMember"),
        (AutomaticRestart("etcd-3", "i-3", NOW - 3600), "running", "RebootInstance"),
        (AutomaticRestart("etcd-3", "i-3", NOW - 900), "stopped", "StartInstance"),
        (AutomaticRestart("etcd-3", "i-3", NOW - 900, was_stopped=True), "running", "RebootInstance"),
        (AutomaticRestart("etcd-3", "i-earlier", NOW - 900), "running", "RebootInstance"),
    ],
)
def test_only_a_second_reboot_of_an_instance_waits_for_an_hour(
    restart: AutomaticRestart, state: str, expected: str
) -> None:
    outage = Outage("i-3", NOW - REPLACE_AFTER_SECONDS)
    assert heal(outage=outage, state=state, restarts=(restart,)) == [f"{expected} etcd-3"]
