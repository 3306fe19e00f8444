"""Test which instances a recovery may leave running, and which of them are stopped later."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.errors import Refused
from etcd_resize.model.instance_status import READY, InstanceStatus
from etcd_resize.model.records import ManagedMember, RecoveryCheckpoint, RecoveryRecord, State
from etcd_resize.model.recovery.request import RecoveryRequest
from etcd_resize.planning.recovery import fencing
from etcd_resize.planning.recovery.plans import SurvivingMembers
from tests.support.fakes.builders.views import describe_member

MEMBERS = tuple(ManagedMember(describe_member(number)) for number in (1, 2, 3))
SETTLED = State(cluster_id=7, members=MEMBERS, settled=True)
STOPPING = replace(
    SETTLED,
    settled=False,
    recovery=RecoveryRecord(unfinished=True),
    checkpoint=RecoveryCheckpoint(7, settled=True, can_resume=True),
)
PAST_NO_RETURN = replace(STOPPING, checkpoint=RecoveryCheckpoint(7, settled=True))
RECOVERED = replace(
    SETTLED,
    recovery=RecoveryRecord(
        1, abandoned_addresses=("10.0.0.3",), unstopped_instances=("i-2", "i-3", "i-old")
    ),
)


@pytest.mark.parametrize(
    ("state", "count"),
    [
        pytest.param(SETTLED, 3, id="settled"),
        pytest.param(STOPPING, 3, id="settled before the recovery"),
        pytest.param(replace(SETTLED, settled=False), 1, id="in a resize"),
        pytest.param(
            replace(STOPPING, checkpoint=RecoveryCheckpoint(7, can_resume=True)), 1, id="after a resize"
        ),
        pytest.param(replace(STOPPING, cluster_id=0), 1, id="a member was told to start a new cluster"),
        pytest.param(PAST_NO_RETURN, 1, id="a new cluster may have served"),
        pytest.param(replace(STOPPING, checkpoint=None, settled=True), 1, id="the others are joining"),
    ],
)
def test_one_member_may_be_the_whole_cluster_unless_the_state_proves_otherwise(
    state: State, count: int
) -> None:
    assert fencing.compute_min_voter_count(state) == count


@pytest.mark.parametrize(("old_size", "has_risk"), [(3, True), (4, False)])
def test_user_is_warned_of_two_clusters_only_if_the_old_quorum_is_possible(
    old_size: int, *, has_risk: bool
) -> None:
    warning = fencing.check_recovery_can_leave_running(
        {"i-1": "etcd-1", "i-2": "etcd-2"}, old_size, ["etcd-1", "i-2"]
    )
    assert (fencing.TWO_CLUSTERS_RISK in warning) == has_risk
    assert "i-1" in warning


@pytest.mark.parametrize("abandoned", [[], ["etcd-1"], ["i-copy"]])
def test_old_quorum_is_left_running_only_if_the_user_has_named_each_instance(abandoned: list[str]) -> None:
    with pytest.raises(Refused, match="i-copy") as refusal:
        fencing.check_recovery_can_leave_running({"i-1": "etcd-1"}, 3, abandoned, {"i-copy": "etcd-2"})
    assert refusal.value.offer.abandon == ("etcd-1", "etcd-2")


@pytest.mark.parametrize(
    ("state", "abandoned", "failed", "expected"),
    [
        pytest.param(STOPPING, (), (), {"i-2", "i-3"}, id="members of the old cluster"),
        pytest.param(PAST_NO_RETURN, (), (), {"i-3"}, id="one may be in the new cluster"),
        pytest.param(PAST_NO_RETURN, ("i-2",), (), {"i-2", "i-3"}, id="the user has abandoned it"),
        pytest.param(PAST_NO_RETURN, ("i-2",), (2,), {"i-3"}, id="it was told to start a cluster since"),
    ],
)
def test_recovery_waits_for_each_instance_that_may_run_the_new_cluster(
    state: State, abandoned: tuple[str, ...], failed: tuple[int, ...], expected: set[str]
) -> None:
    state = replace(state, recovery=replace(state.recovery, abandoned_addresses=("10.0.0.3",)))
    request = RecoveryRequest(
        "stack", "run", unstopped_instances=("i-2", "i-3"), abandoned_instances=abandoned
    )
    assert (
        fencing.find_instances_to_leave_running(state, request, [*map(describe_member, failed)]) == expected
    )


@pytest.mark.parametrize(
    ("ec2_state", "expected"),
    [("running", ("i-3", "i-old")), ("shutting-down", ("i-3", "i-old")), ("stopped", ("i-old",))],
)
def test_instance_counts_as_running_until_its_etcd_or_its_machine_has_stopped(
    ec2_state: str, expected: tuple[str, ...]
) -> None:
    statuses = {managed.identity: InstanceStatus(READY, stopped=True) for managed in MEMBERS[:2]}
    survivors = SurvivingMembers(MEMBERS, statuses, {"i-3": ec2_state})
    assert fencing.find_unstopped_instances(RECOVERED, survivors) == expected


def test_instance_is_fenced_until_it_has_rejoined_or_is_terminated() -> None:
    assert fencing.list_instances_to_fence(RECOVERED) == ["i-3", "i-old"]
    assert fencing.prune_unstopped_instances(RECOVERED, ["i-old"]).unstopped_instances == ("i-3",)


def test_instances_are_neither_fenced_nor_forgotten_while_a_recovery_can_be_undone() -> None:
    state = replace(RECOVERED, checkpoint=STOPPING.checkpoint)
    assert fencing.list_instances_to_fence(state) == []
    assert fencing.prune_unstopped_instances(state, []) == state.recovery
