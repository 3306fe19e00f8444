"""Test that the confirmation of a deletion holds only for what its prompt has shown."""

from __future__ import annotations

import pytest

from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import Member
from tests.support.account.deletable_cluster import DeletableCluster
from tests.support.account.late_answers import OUTDATED, confirm_late, read_late_refusal
from tests.support.account.services.ec2 import InstanceRecord
from tests.support.account.terminal import CommandFailedError
from tests.support.fakes.builders.events import build_nested_stack_id
from tests.support.fakes.recovery.recovery_steps import get_instance
from tests.support.fakes.recovery.simulated_recovery import Host
from tests.support.fakes.stacks.stack import FakeMachine, FakeStack
from tests.support.sweep.worlds import situations
from tests.support.sweep.worlds.deletion import Deletion

DELETE = "etcd-resize delete"
FORCED_DELETE = f"{DELETE} --without-snapshot"


@pytest.mark.parametrize("line", [DELETE, FORCED_DELETE])
def test_cluster_that_was_repaired_meanwhile_is_not_deleted(line: str) -> None:
    cluster = Deletion.cluster_type(situations.leave_one_survivor())
    output = read_late_refusal(
        cluster.account, line, lambda: cluster.account.run("etcd-resize repair").check_exit_status()
    )
    assert OUTDATED in output
    assert not cluster.account.list_requests("delete_stack")


@pytest.mark.parametrize("line", [DELETE, FORCED_DELETE])
def test_cluster_that_has_regained_its_quorum_by_itself_is_not_deleted(line: str) -> None:
    world = situations.break_hosts(situations.create_healthy_stack(), 1, 2, has_crashed=True)
    situations.terminate_members(world, 1)
    cluster = Deletion.cluster_type(world)
    read_late_refusal(cluster.account, line, lambda: situations.break_hosts(world, 2, has_crashed=False))
    assert not cluster.account.list_requests("delete_stack")


def test_cluster_that_has_lost_its_quorum_meanwhile_is_not_deleted() -> None:
    world = situations.create_healthy_stack()
    cluster = Deletion.cluster_type(world)
    output = read_late_refusal(cluster.account, DELETE, lambda: situations.terminate_members(world, 1, 2))
    assert "would now delete the stack without a snapshot from a quorum" in output
    assert not cluster.account.list_requests("delete_stack")


def test_writes_snapshots_and_a_stopped_member_outdate_no_confirmation() -> None:
    world = situations.create_healthy_stack()
    cluster = Deletion.cluster_type(world)

    def go_on_working() -> None:
        world.write()
        world.take_snapshot()
        world.set_power(get_instance(world, 2), is_powered=False)

    confirm_late(cluster.account, DELETE, go_on_working)
    assert cluster.stack.status == "DELETE_COMPLETE"


def test_deletion_does_not_begin_after_a_foreign_voter_has_joined() -> None:
    world = situations.create_healthy_stack()
    cluster = Deletion.cluster_type(world)
    identity = Identity("other", "other-1", "10.9.0.1")

    def join() -> None:
        world.hosts["i-foreign"] = Host(FakeMachine(identity, ready_at=0))
        world.etcd.members.append(Member(1, identity.name, (identity.peer_url,), (identity.client_url,)))
        world.synchronize()

    assert "other-1 would lose the quorum" in read_late_refusal(cluster.account, DELETE, join)
    assert not cluster.account.list_requests("delete_stack")


def test_forced_deletion_does_not_touch_a_new_stack_of_the_same_name() -> None:
    cluster = Deletion.cluster_type(situations.leave_one_survivor())
    instance = InstanceRecord(stack_id=f"{build_nested_stack_id(1)}-new", is_protected=True)

    def create_stack_again() -> None:
        cluster.account.run(FORCED_DELETE).check_exit_status()
        cluster.account.cloudformation.add_stack("etcd")
        cluster.account.ec2.instances["i-new"] = instance

    read_late_refusal(cluster.account, FORCED_DELETE, create_stack_again)
    assert instance.is_protected


def test_confirmed_departure_does_not_delete_the_whole_cluster() -> None:
    world = FakeStack(existing={"m1": "10.9.0.1"})
    world.resize(1)
    cluster = DeletableCluster.observe(world)

    def finish_migration() -> None:
        del world.etcd.members[0]
        cluster.report = DeletableCluster.observe(world).report

    with pytest.raises(CommandFailedError, match="would now delete the whole cluster"):
        cluster.run_delete(confirm=finish_migration)


def test_forced_deletion_without_functions_spares_an_instance_that_was_started_meanwhile() -> None:
    cluster = DeletableCluster(
        "DELETE_FAILED", report=None, instances={"i-1": InstanceRecord(state="stopped")}
    )
    with pytest.raises(CommandFailedError, match=r"would now stop etcd-1 \(i-1\)"):
        cluster.run_delete(
            "--without-snapshot", confirm=lambda: setattr(cluster.instances["i-1"], "state", "running")
        )
    assert cluster.instances["i-1"].is_protected
