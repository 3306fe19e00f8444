"""Test that a deletion saves the members that etcd provides no snapshot of, or keeps them, and that advice follows."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from etcd_resize.errors import FAILED_DELETION_REMEDY, Refused, Unavailable
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.data_verdict import GONE, SAVED
from etcd_resize.model.forced_deletion import VALIDITY_SECONDS, ForcedDeletion
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import Member
from etcd_resize.model.probes.key_values import HEALTH_KEY
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.resources.deletion_snapshot import QUORUM_TIMEOUT_SECONDS
from etcd_resize_cli.deletion.manual_steps import RESCUE_PAGE
from tests.support.fakes.builders import events
from tests.support.fakes.recovery.mishaps import Mishap
from tests.support.fakes.recovery.recovery_steps import get_host, get_instance
from tests.support.fakes.recovery.simulated_recovery import Host
from tests.support.fakes.stacks.stack import FakeMachine, FakeStack
from tests.support.fakes.stacks.template_edits import TemplateEditor
from tests.support.sweep.stack import SweptStack
from tests.support.sweep.worlds import situations
from tests.support.sweep.worlds.deletion import Deletion


def reboot_survivor() -> SweptStack:
    """Leave etcd-3 with the last write. Its etcd is silent until it has a quorum, but its agent answers."""
    world = situations.leave_one_survivor()
    for is_powered in (False, True):
        world.set_power(get_instance(world, 3), is_powered=is_powered)
    return world


def hide_survivor() -> SweptStack:
    return situations.break_hosts(situations.leave_one_survivor(), 3, is_firewalled=True)


def hide_survivor_that_a_restore_had_released() -> SweptStack:
    """Let etcd-3 rejoin after a restore has saved its old data, and then keep the only copy of a new write."""
    world = situations.create_healthy_stack()
    restore = f"etcd-resize restore {world.bucket.snapshots[-1]} --yes"
    Deletion.cluster_type(world).account.run(restore).check_exit_status()
    world.take_snapshot()
    world.write()
    return situations.break_hosts(situations.terminate_members(world, 1, 2), 3, is_firewalled=True)


def keep_survivor_from_the_bucket() -> SweptStack:
    world = reboot_survivor()
    get_host(world, 3).machine.unsendable = True
    return world


def send_delete(world: FakeStack) -> None:
    world.send_cluster_event(world.member_entries, action="Delete")


def test_rebooted_survivor_is_saved_beside_the_newest_snapshot_and_is_not_stopped() -> None:
    world = reboot_survivor()
    survivor = get_instance(world, 3)
    send_delete(world)

    copy, upload = filter(snapshot_names.is_permanent, world.bucket.snapshots)
    assert (snapshot_names.extract_revision(copy), snapshot_names.extract_revision(upload)) == (102, 103)
    assert snapshot_names.is_partial(upload)
    assert not world.hosts[survivor].machine.stopped

    verdict = world.state.deletion_verdict
    assert (verdict.list_waived(SAVED), len(verdict.list_waived(GONE))) == ((survivor,), 2)


@pytest.mark.parametrize("arrange", [reboot_survivor, situations.split_member_off])
def test_command_finishes_without_a_loss(arrange: Callable[[], SweptStack]) -> None:
    world = arrange()
    writes = world.collect_kept_writes()
    cluster = Deletion.cluster_type(world)

    cluster.account.run("etcd-resize delete --yes").check_exit_status()
    assert (cluster.stack.status, world.hosts) == ("DELETE_COMPLETE", {})
    assert writes <= world.collect_kept_writes()


def test_failed_creation_with_a_quorum_is_cleaned_up_beside_a_silent_diverged_member() -> None:
    world = situations.break_hosts(situations.split_member_off(), 3, is_firewalled=True)
    editor = TemplateEditor(world, borrows_function=False)

    assert editor.delete_cluster("Cluster", StackStatus.ROLLBACK_IN_PROGRESS).succeeded
    assert snapshot_names.is_permanent(world.bucket.snapshots[-1])
    assert not world.instances.protected


def test_failed_creation_keeps_the_quorum_of_a_foreign_voter() -> None:
    world = situations.create_healthy_stack()
    host = Host(FakeMachine(Identity("other", "other-1", "10.9.0.1"), ready_at=0))
    identity = host.machine.identity
    world.hosts["i-foreign"] = host
    world.etcd.members.append(Member(1, identity.name, (identity.peer_url,), (identity.client_url,)))
    editor = TemplateEditor(world, borrows_function=False)

    refusal = editor.delete_cluster("Cluster", StackStatus.ROLLBACK_IN_PROGRESS)
    assert "other-1 would lose the quorum" in refusal.reason


def test_verdict_of_a_finished_recovery_releases_no_later_writes() -> None:
    world = hide_survivor_that_a_restore_had_released()
    with pytest.raises(Refused, match="etcd-3 may have newer data"):
        send_delete(world)


def test_missed_requests_at_the_end_of_the_wait_do_not_refuse() -> None:
    world = reboot_survivor()
    world.mishaps.add(Mishap.SILENT_AGENT, get_instance(world, 3), seconds=QUORUM_TIMEOUT_SECONDS + 15)
    send_delete(world)
    assert world.state.deleting


@pytest.mark.parametrize(
    "arrange",
    [hide_survivor, keep_survivor_from_the_bucket, lambda: situations.split_member_off(is_stopped=True)],
    ids=["hidden", "no upload", "diverged and stopped"],
)
def test_unsaved_member_is_kept_and_the_advice_leads_out(arrange: Callable[[], SweptStack]) -> None:
    """The functions are gone after the refusal, so each advised command must work without them."""
    world = arrange()
    writes = world.collect_kept_writes()
    cluster = Deletion.cluster_type(world)
    cluster.account.refresh_service("cloudformation")

    assert FAILED_DELETION_REMEDY in cluster.stack.delete()
    assert "Provider" not in cluster.stack.resources
    assert (world.state.deleting, world.state.deletion_verdict) == (False, None)

    refusal = cluster.account.run("etcd-resize delete --yes").error
    assert writes <= world.collect_kept_writes()
    assert (
        refusal.index("etcdctl snapshot save")
        < refusal.rindex(RESCUE_PAGE)
        < refusal.index("--without-snapshot")
    )

    cluster.account.run(f"{refusal.splitlines()[-1].strip()} --yes").check_exit_status()
    assert (cluster.stack.status, world.hosts) == ("DELETE_COMPLETE", {})


@pytest.mark.parametrize("arrange", [hide_survivor, situations.stop_newest_survivor, situations.hide_members])
def test_printed_command_gives_the_data_up_without_waiting_for_it(arrange: Callable[[], SweptStack]) -> None:
    world = arrange()
    cluster = Deletion.cluster_type(world)
    refusal = cluster.account.run("etcd-resize delete --yes").error
    assert not cluster.account.list_requests("delete_stack")

    began_at = world.clock.now
    cluster.account.run(f"{refusal.splitlines()[-1].strip()} --yes").check_exit_status()
    assert cluster.stack.status == "DELETE_COMPLETE"
    assert world.clock.now - began_at < QUORUM_TIMEOUT_SECONDS
    assert any(map(snapshot_names.is_permanent, world.bucket.snapshots))


@pytest.mark.parametrize("age", [0.0, VALIDITY_SECONDS])
def test_note_of_a_forced_deletion_gives_nothing_up_by_itself(age: float) -> None:
    world = hide_survivor()
    began_at = world.clock.now
    world.bucket.write_forced_deletion(events.STATE_PREFIX, ForcedDeletion(events.STACK_ID, began_at - age))

    with pytest.raises(Refused, match="etcd-3 may have newer data"):
        send_delete(world)
    assert get_instance(world, 3) in world.instances.protected
    assert (world.clock.now - began_at > QUORUM_TIMEOUT_SECONDS) == bool(age)


@pytest.mark.parametrize("cluster", ["new", "has keys", "was updated"])
def test_only_an_unused_cluster_is_deleted_while_the_status_of_the_stack_is_unknown(
    cluster: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rollback of a creation then looks like the cleanup of an update to a wrong template."""
    world = FakeStack()
    world.create_cluster(1)
    world.etcd.written = {HEALTH_KEY: "1", **({"/orders": "1"} if cluster == "has keys" else {})}
    if cluster == "was updated":
        world.resize(2)

    def fail(_name: str) -> None:
        raise Unavailable("CloudFormation is down", "")

    world.stacks.stack = replace(world.stacks.stack, status=StackStatus.ROLLBACK_IN_PROGRESS)
    world.stacks.history.error = Unavailable("CloudFormation is down", "")
    monkeypatch.setattr(world.stacks, "describe", fail)
    began_at = world.clock.now

    if cluster == "new":
        send_delete(world)
        assert (world.instances.protected, world.clock.now - began_at < 60) == (set(), True)
    else:
        with pytest.raises(Unavailable):
            send_delete(world)
        assert world.instances.protected
