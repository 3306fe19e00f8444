"""Test that routine maintenance leaves a cluster alone while it has no vote to spare, or may be corrupt."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.model.membership import Alarm, ClusterView, Health, Member
from etcd_resize.model.plan import Refuse, RestartMember, Step, Wait, WaitUntilStable
from etcd_resize.planning.maintenance.housekeeping import (
    MemberTrust,
    plan_ca_rotation,
    plan_wait_for_defragmentation,
)
from etcd_resize.planning.rules import Progress

SERVING = Health(serving=True, reachable=True, leader=1)
VOTERS = tuple(
    Member(number, f"etcd-{number}", (f"http://10.0.0.{number}:2380",), health=SERVING)
    for number in range(1, 6)
)
LEARNER = Member(6, "etcd-6", ("http://10.0.0.6:2380",), is_learner=True, health=SERVING)
HEALTHY = ClusterView(7, VOTERS, has_quorum=True)
STABILIZATION_SECONDS = 5


def plan_next_rotation_step(view: ClusterView, progress: Progress, *, silent_id: int = 0) -> Step:
    trust = MemberTrust(signed_by_current_ca=True, trusts_current_authorities=False)
    trust_by_id = {voter.id: trust for voter in VOTERS if voter.id != silent_id}
    return plan_ca_rotation(view, trust_by_id, STABILIZATION_SECONDS, progress).steps[0]


@pytest.mark.parametrize(
    ("view", "expected"),
    [
        pytest.param(replace(HEALTHY, alarms=(Alarm.parse("CORRUPT on etcd-2"),)), Refuse, id="corrupt"),
        pytest.param(replace(HEALTHY, members=(*VOTERS, LEARNER)), Wait, id="learner"),
        pytest.param(
            replace(HEALTHY, members=(*VOTERS[:4], replace(VOTERS[4], health=Health(serving=False)))),
            Wait,
            id="down",
        ),
    ],
)
def test_unsound_cluster_is_neither_restarted_nor_compacted(view: ClusterView, expected: type) -> None:
    assert type(plan_next_rotation_step(view, Progress())) is expected
    assert [type(step) for step in plan_wait_for_defragmentation(view, ()).steps] == [expected]


def test_no_member_changes_its_authorities_while_the_certificate_of_another_is_unknown() -> None:
    assert "reports no certificate" in str(plan_next_rotation_step(HEALTHY, Progress(), silent_id=5))


def test_next_member_restarts_only_after_the_stabilization() -> None:
    assert plan_next_rotation_step(HEALTHY, Progress(joined=True)) == WaitUntilStable(STABILIZATION_SECONDS)
    stable = Progress(joined=True, healthy_for=STABILIZATION_SECONDS)
    assert plan_next_rotation_step(HEALTHY, stable) == RestartMember(VOTERS[1])
