"""Test that a member which returns before a recovery has started its new cluster keeps its data."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

import pytest

from etcd_resize.engine.returned_members import check_no_member_has_returned
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Refused
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.data_verdict import SAVED, DataVerdict, Waiver
from etcd_resize.model.instance_status import FAILED, UNKNOWN, UNREACHABLE
from etcd_resize.model.records import REPLACING, STOPPED, State
from etcd_resize_cli.repair.operations import StackOperations
from playground.client.account import DeploymentResult
from tests.support.account.advice import find_offer
from tests.support.account.damaged_cluster import DamagedCluster
from tests.support.account.terminal import Terminal
from tests.support.fakes.builders import events
from tests.support.fakes.recovery.mishaps import Mishap
from tests.support.fakes.recovery.recovery_steps import get_host, get_instance, recover_without_replacements
from tests.support.sweep.stack import SweptCluster, SweptStack
from tests.support.sweep.worlds import situations


def run(world: SweptStack, line: str) -> Terminal:
    return SweptCluster(world).account.run(line)


def get_served_writes(world: SweptStack) -> frozenset[float]:
    database = world.read_database()
    assert database, "the cluster has no quorum"
    return database.writes


def edit_state(world: SweptStack, edit: Callable[[State], State]) -> None:
    state, version = world.bucket.states[events.STATE_PREFIX]
    world.bucket.states[events.STATE_PREFIX] = edit(state), version


def edit_recovery(world: SweptStack, **fields: object) -> None:
    edit_state(world, lambda state: replace(state, recovery=replace(state.recovery, **fields)))


def give_up_all_members_without_replacing_them() -> SweptStack:
    world = situations.fill_disks(1, 2, 3)
    assert recover_without_replacements(world, ["etcd-1", "etcd-2", "etcd-3"]).is_whole_cluster
    return world


@pytest.mark.parametrize("is_fenced", [False, True])
@pytest.mark.parametrize("size", [1, 3])
def test_plain_repair_continues_from_the_returned_members(size: int, *, is_fenced: bool) -> None:
    world = situations.return_abandoned_cluster(size, is_fenced=is_fenced)
    writes = world.collect_kept_writes()
    instances = set(world.hosts)

    run(world, "etcd-resize repair").check_exit_status()

    assert get_served_writes(world) == writes
    assert set(world.hosts) == instances
    assert not check_cluster_health(world.stack()).problems


def test_return_is_recorded_before_the_instance_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    world = situations.return_abandoned_cluster()
    states = []
    set_power = world.set_power

    def record_state(instance: str, *, is_powered: bool) -> None:
        states.append(world.state)
        set_power(instance, is_powered=is_powered)

    monkeypatch.setattr(world, "set_power", record_state)
    run(world, "etcd-resize repair").check_exit_status()

    (state,) = states
    assert state.recovery.unfinished
    assert not state.checkpoint.can_resume


def test_declined_question_does_not_hide_that_members_were_taken_back() -> None:
    world = situations.return_abandoned_cluster()

    terminal = SweptCluster(world).account.run("etcd-resize repair", Terminal(lambda _: "no"))

    assert "the repair has not finished" in terminal.error
    assert "no majority" not in terminal.output


def test_stopped_member_with_newer_data_comes_back_beside_a_running_one() -> None:
    world = situations.stop_instances(situations.return_abandoned_cluster(3, is_fenced=False), 1)
    assert world.write()
    situations.stop_instances(world, 2, 3)
    world.set_power(get_instance(world, 1), is_powered=True)
    writes = world.collect_kept_writes()

    run(world, "etcd-resize repair").check_exit_status()

    assert get_served_writes(world) == writes


def decline(world: SweptStack, line: str) -> Terminal:
    return SweptCluster(world).account.run(line, Terminal(lambda _: "no"))


def test_declined_repair_gives_up_no_returned_member() -> None:
    world = situations.stop_instances(situations.return_abandoned_cluster(3, is_fenced=False), 1)
    assert world.write()
    writes = situations.stop_instances(world, 2, 3).collect_kept_writes()
    assert decline(world, "etcd-resize repair --give-up etcd-2,etcd-3").exit_status

    run(world, "etcd-resize repair").check_exit_status()

    assert get_served_writes(world) == writes


def test_members_that_return_after_another_was_taken_back_keep_their_writes() -> None:
    world = situations.break_hosts(give_up_all_members_without_replacing_them(), 1, 2, 3, is_disk_full=False)
    world.set_power(get_instance(world, 1), is_powered=True)
    assert decline(world, "etcd-resize repair").exit_status
    situations.stop_instances(world, 1)
    for number in (2, 3):
        world.set_power(get_instance(world, number), is_powered=True)
    assert world.write()
    writes = situations.stop_instances(world, 2, 3).collect_kept_writes()

    run(world, "etcd-resize repair").check_exit_status()

    assert get_served_writes(world) == writes


def test_repeated_abandoning_does_not_close_the_way_back() -> None:
    world = situations.abandon_whole_cluster()
    writes = world.collect_kept_writes()
    run(world, "etcd-resize repair --abandon etcd-1")
    assert (world.state.recovery.number, world.state.recovery.phase) == (2, REPLACING)

    situations.break_hosts(world, 1, is_in_failed_zone=False, is_firewalled=False)
    situations.stop_instances(world, 1)
    run(world, "etcd-resize repair").check_exit_status()

    assert get_served_writes(world) == writes


def test_interrupted_second_attempt_does_not_close_the_way_back() -> None:
    world = situations.abandon_whole_cluster()

    def interrupt() -> None:
        if world.state.recovery.phase == STOPPED:
            raise KeyboardInterrupt

    world.before_side_effect = interrupt
    run(world, "etcd-resize repair --abandon etcd-1 --yes")
    world.before_side_effect = lambda: None
    assert world.state.checkpoint

    world.clock.sleep(600)
    situations.break_hosts(world, 1, is_in_failed_zone=False, is_firewalled=False, has_crashed=False)
    assert world.write()
    writes = situations.stop_instances(world, 1).collect_kept_writes()

    run(world, "etcd-resize repair").check_exit_status()

    assert get_served_writes(world) == writes


@pytest.mark.parametrize("is_fenced", [False, True])
def test_advised_replacement_is_refused_once_the_member_has_returned(*, is_fenced: bool) -> None:
    world = situations.return_abandoned_cluster(is_fenced=is_fenced)
    writes = world.collect_kept_writes()

    refusal = run(world, "etcd-resize replace etcd-1 --yes")

    assert refusal.error.splitlines()[0].endswith(", run etcd-resize repair")
    run(world, "etcd-resize repair").check_exit_status()
    assert get_served_writes(world) == writes


def test_returned_member_can_be_replaced_after_it_was_given_up() -> None:
    world = situations.return_abandoned_cluster()
    assert recover_without_replacements(world, ["etcd-1"]).is_whole_cluster

    run(world, "etcd-resize replace etcd-1 --yes").check_exit_status()


def test_silent_abandoned_member_can_be_replaced() -> None:
    world = situations.break_hosts(situations.abandon_whole_cluster(), 1, is_in_failed_zone=False)

    run(world, "etcd-resize replace etcd-1 --yes").check_exit_status()


def test_silent_abandoned_member_leaves_the_way_through_an_update_open() -> None:
    world = situations.abandon_whole_cluster()

    refusal = run(world, "etcd-resize repair")

    assert "wait until its instance answers" in refusal.error
    assert world.state.restarts_on_new_instances


def test_first_recovery_that_was_stored_without_fallback_instances_proves_the_way_back() -> None:
    world = situations.return_abandoned_cluster()
    edit_recovery(world, fallback_instances=None)
    writes = world.collect_kept_writes()

    run(world, "etcd-resize repair").check_exit_status()

    assert get_served_writes(world) == writes


DOUBTS = {
    "a first member was chosen": lambda world: edit_state(
        world, lambda state: replace(state, bootstrap_member="etcd-1@10.0.0.99/i-0000000000000abcd")
    ),
    "an earlier recovery has left it behind": lambda world: edit_recovery(world, fallback_instances=()),
    "the record does not tell": lambda world: edit_recovery(world, number=2, fallback_instances=None),
}


@pytest.mark.parametrize("doubt", DOUBTS)
def test_instance_is_kept_and_not_started_if_a_newer_cluster_may_have_run(doubt: str) -> None:
    world = situations.return_abandoned_cluster()
    DOUBTS[doubt](world)
    host = get_host(world, 1)

    refusal = run(world, "etcd-resize repair --yes")

    assert "rescue-the-data-of-a-member" in refusal.error
    assert "run this command again" not in refusal.error
    assert list(world.hosts.values()) == [host]
    assert not host.is_powered


def test_instance_that_an_earlier_recovery_has_left_behind_is_no_fallback() -> None:
    world = situations.fill_disks(1, 2)
    recover_without_replacements(world, ["etcd-1", "etcd-2"])
    world.take_snapshot()
    situations.break_hosts(world, 3, is_disk_full=True)

    assert recover_without_replacements(world, ["etcd-3"]).is_whole_cluster

    assert world.state.recovery.fallback_instances == (get_instance(world, 3),)


def test_running_update_keeps_its_lock_and_the_instance_stays_stopped() -> None:
    world = situations.return_abandoned_cluster()
    cluster = SweptCluster(world)
    world.stacks.stack = replace(world.stacks.stack, status=StackStatus.UPDATE_IN_PROGRESS)
    state = world.state

    refusal = cluster.account.run("etcd-resize repair --yes")

    assert "an update of the stack" in refusal.error
    assert world.state == state
    assert not get_host(world, 1).is_powered


def test_update_that_begins_just_before_the_lock_keeps_the_instance_stopped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = situations.return_abandoned_cluster()
    cluster = SweptCluster(world)
    acquire_lock = ManagedStack.acquire_lock

    def begin_update_and_acquire_lock(*arguments: object) -> object:
        world.stacks.stack = replace(world.stacks.stack, status=StackStatus.UPDATE_IN_PROGRESS)
        return acquire_lock(*arguments)

    monkeypatch.setattr(ManagedStack, "acquire_lock", begin_update_and_acquire_lock)
    refusal = cluster.account.run("etcd-resize repair --yes")

    assert "an update of the stack" in refusal.error
    assert world.state.recovery.phase == REPLACING
    assert not get_host(world, 1).is_powered


def test_returned_member_that_cannot_start_can_be_given_up() -> None:
    world = situations.return_abandoned_cluster()
    world.mishaps.add(Mishap.NO_CAPACITY, get_instance(world, 1))

    offer = find_offer(run(world, "etcd-resize repair"))

    assert offer == "etcd-resize repair --give-up etcd-1"
    run(world, offer).check_exit_status()
    assert len(get_served_writes(world)) == 2


def test_given_up_members_stay_given_up_and_are_not_said_to_lack_data() -> None:
    world = give_up_all_members_without_replacing_them()

    terminal = run(world, "etcd-resize repair")

    terminal.check_exit_status()
    assert "Writes that only etcd-1, etcd-2, etcd-3 had are lost" in terminal.output
    assert "No member" not in terminal.output


def start_write_and_stop(world: SweptStack) -> frozenset[float]:
    """Let the three stopped members serve one more write, and return all writes that they have."""
    world.clock.sleep(600)
    for instance in world.hosts:
        world.set_power(instance, is_powered=True)
    assert world.write()
    return situations.stop_instances(world, 1, 2, 3).collect_kept_writes()


def test_given_up_members_that_were_started_and_stopped_again_keep_their_writes() -> None:
    world = situations.break_hosts(give_up_all_members_without_replacing_them(), 1, 2, 3, is_disk_full=False)
    writes = start_write_and_stop(world)

    run(world, "etcd-resize repair").check_exit_status()

    assert get_served_writes(world) == writes


@pytest.mark.parametrize("options", ["", "--yes"], ids=["asked", "not-asked"])
@pytest.mark.parametrize("command", ["repair", "restore {snapshot}"], ids=["repair", "restore"])
def test_given_up_members_that_ran_after_the_preview_keep_their_writes(
    monkeypatch: pytest.MonkeyPatch, command: str, options: str
) -> None:
    world = situations.break_hosts(give_up_all_members_without_replacing_them(), 1, 2, 3, is_disk_full=False)
    writes: set[float] = set()
    confirm = StackOperations.confirm

    def confirm_after_a_write(*arguments: object) -> object:
        writes.update(start_write_and_stop(world))
        return confirm(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(StackOperations, "confirm", confirm_after_a_write)
        refusal = run(world, f"etcd-resize {command.format(snapshot=world.bucket.snapshots[0])} {options}")

    assert "bring it back with etcd-resize repair" in refusal.error
    run(world, "etcd-resize repair").check_exit_status()
    assert get_served_writes(world) == writes


def test_restore_advises_the_repair_that_brings_the_returned_member_back() -> None:
    world = situations.return_abandoned_cluster()
    writes = world.collect_kept_writes()
    restore = f"etcd-resize restore {world.bucket.snapshots[0]}"

    assert "bring it back with etcd-resize repair" in run(world, restore).error
    run(world, "etcd-resize repair").check_exit_status()
    run(world, restore).check_exit_status()

    assert writes <= world.collect_kept_writes()


@pytest.mark.parametrize("is_fenced", [False, True])
def test_deletion_does_not_discard_the_writes_of_a_returned_member(*, is_fenced: bool) -> None:
    world = situations.return_abandoned_cluster(is_fenced=is_fenced)
    writes = world.collect_kept_writes()

    run(world, "etcd-resize delete --yes")

    assert writes <= world.collect_kept_writes()


def test_restore_saves_a_returned_member_again() -> None:
    world = situations.return_abandoned_cluster(is_fenced=False)
    edit_recovery(world, verdict=DataVerdict((Waiver(get_instance(world, 1), SAVED),)))
    writes = world.collect_kept_writes()

    run(world, f"etcd-resize restore {world.bucket.snapshots[0]} --yes").check_exit_status()

    assert writes <= world.collect_kept_writes()


# --- Updates that do not come from the command ---


def return_first_agent(size: int) -> SweptStack:
    """Let the agent of one abandoned member answer again, while its etcd stays down."""
    world = situations.abandon_whole_cluster(size)
    return situations.break_hosts(world, 1, is_in_failed_zone=False, is_firewalled=False)


def start_and_stop_given_up_members() -> SweptStack:
    world = situations.break_hosts(give_up_all_members_without_replacing_them(), 1, 2, 3, is_disk_full=False)
    start_write_and_stop(world)
    return world


def replace_all_by_update(world: SweptStack) -> DeploymentResult:
    size = len(world.state.members)
    return world.deploy(size, **{f"Replace{number}": "green" for number in range(1, size + 1)})


RETURNS = {
    "one-stopped": situations.return_abandoned_cluster,
    "three-stopped": partial(situations.return_abandoned_cluster, 3),
    "started-and-stopped": start_and_stop_given_up_members,
}


@pytest.mark.parametrize("situation", RETURNS)
def test_update_rolls_back_and_leads_to_the_repair_of_returned_members(situation: str) -> None:
    world = RETURNS[situation]()
    writes = world.collect_kept_writes()

    deployment = replace_all_by_update(world)

    assert deployment.status == "UPDATE_ROLLBACK_COMPLETE"
    assert "may have returned" in deployment.reason
    assert "run etcd-resize repair" in deployment.reason
    run(world, "etcd-resize repair").check_exit_status()
    assert get_served_writes(world) == writes


@pytest.mark.parametrize(
    "build_world",
    [
        partial(return_first_agent, 1),
        partial(return_first_agent, 3),
        partial(situations.return_abandoned_cluster, 3, is_fenced=False),
    ],
    ids=["only-agent", "one-of-three-agents", "quorum"],
)
def test_update_keeps_returned_members_that_run(build_world: Callable[[], SweptStack]) -> None:
    world = build_world()
    instances = set(world.hosts)

    deployment = replace_all_by_update(world)

    assert deployment.status == "UPDATE_ROLLBACK_COMPLETE"
    assert "etcd-resize repair" in deployment.reason
    assert set(world.hosts) == instances
    assert not world.state.bootstrap_member


@pytest.mark.parametrize("size", [1, 3])
def test_update_keeps_a_returned_member_whose_agent_misses_a_request(size: int) -> None:
    world = return_first_agent(size)
    instances = set(world.hosts)
    mishap = world.mishaps.add(Mishap.SILENT_AGENT, get_instance(world, 1), seconds=5)

    deployment = replace_all_by_update(world)

    assert mishap.strike_times
    assert "may have returned" in deployment.reason
    assert set(world.hosts) == instances


def test_update_replaces_given_up_members_that_have_stayed_stopped() -> None:
    assert replace_all_by_update(give_up_all_members_without_replacing_them()).ok


# --- Members that have served again, and cannot take part in a recovery now ---

ANSWERS: dict[str, dict[str, object]] = {
    "full-disk": {"root_disk_free_bytes": 0},
    "no-inodes": {"disk_free_inodes": 0},
    "read-only": {"disk_read_only": True},
    "incomplete": {"state": UNKNOWN},
    "failed": {"state": FAILED},
    "silent": {"state": UNREACHABLE},
}


def change_answers(world: SweptStack, **fields: object) -> None:
    """Let every agent report these fields, in addition to those of an earlier call."""
    for host in world.hosts.values():
        build_status = host.add_faults_to_status
        host.add_faults_to_status = lambda status, build=build_status: replace(build(status), **fields)


def serve_again_and_crash(world: SweptStack, answer: str) -> SweptStack:
    """Let all members take one more write, and then crash with this answer of their agents."""
    world.clock.sleep(600)
    situations.break_hosts(
        world, 1, 2, 3, is_disk_full=False, is_in_failed_zone=False, is_firewalled=False, has_crashed=False
    )
    for instance, host in world.hosts.items():
        if not host.is_powered:
            world.set_power(instance, is_powered=True)
    assert world.write()

    change_answers(world, **ANSWERS[answer])
    return situations.break_hosts(world, 1, 2, 3, has_crashed=True)


def check_update_is_refused(world: SweptStack) -> None:
    instances = set(world.hosts)

    deployment = replace_all_by_update(world)

    assert deployment.status == "UPDATE_ROLLBACK_COMPLETE"
    assert "may have returned" in deployment.reason
    assert set(world.hosts) == instances


@pytest.mark.parametrize("answer", ANSWERS)
def test_given_up_members_that_have_served_again_are_kept_whatever_their_agents_answer(answer: str) -> None:
    world = serve_again_and_crash(give_up_all_members_without_replacing_them(), answer)
    writes = world.collect_kept_writes()

    refusal = run(world, "etcd-resize replace --all --yes")
    assert "nothing was changed, because etcd-1, etcd-2, etcd-3 may have returned" in refusal.error

    check_update_is_refused(world)
    assert writes <= world.collect_kept_writes()


@pytest.mark.parametrize("answer", ["full-disk", "incomplete"])
def test_update_keeps_abandoned_members_whose_agents_answer_again(answer: str) -> None:
    check_update_is_refused(serve_again_and_crash(situations.abandon_whole_cluster(3), answer))


def test_update_keeps_silent_abandoned_members_that_were_started_again() -> None:
    world = situations.return_abandoned_cluster(3)

    check_update_is_refused(serve_again_and_crash(world, "silent"))


def refill_disks_of_given_up_members() -> SweptStack:
    world = serve_again_and_crash(give_up_all_members_without_replacing_them(), "full-disk")
    return situations.break_hosts(world, 1, 2, 3, is_disk_full=True)


def test_printed_advice_gives_up_returned_members_with_full_disks() -> None:
    world = refill_disks_of_given_up_members()
    writes = world.collect_kept_writes()
    instances = set(world.hosts)

    advice = replace_all_by_update(world).reason.rpartition("run ")[2]
    offer = find_offer(run(world, advice))

    assert offer == "etcd-resize repair --give-up etcd-1,etcd-2,etcd-3"
    assert run(world, "etcd-resize replace --all --yes").exit_status
    assert not replace_all_by_update(world).ok
    assert writes <= world.collect_kept_writes()

    run(world, offer).check_exit_status()

    assert not instances & set(world.hosts)
    assert world.write()


def test_returned_members_with_full_disks_can_be_given_up_at_once() -> None:
    world = refill_disks_of_given_up_members()

    run(world, "etcd-resize repair --give-up etcd-1,etcd-2,etcd-3").check_exit_status()

    assert world.write()


def abandon_members_with_read_only_disks() -> SweptStack:
    """Leave a repair that waits for new instances, because EC2 cannot stop members whose agents still answer."""
    world = situations.create_healthy_stack()
    situations.break_hosts(world, 1, 2, 3, is_in_failed_zone=True, has_crashed=True)
    change_answers(world, disk_read_only=True, database_revision=200)

    names = "etcd-1,etcd-2,etcd-3"
    DamagedCluster(world).account.run(f"etcd-resize repair --give-up {names} --abandon {names} --yes")
    assert world.state.restarts_on_new_instances
    return world


def test_members_that_were_abandoned_with_read_only_disks_do_not_count_as_returned() -> None:
    world = abandon_members_with_read_only_disks()
    assert set(world.state.recovery.unstopped_instances) == set(world.hosts)

    check_no_member_has_returned(world.stack())


@pytest.mark.parametrize(
    "change",
    [{"database_revision": 201}, {"database_revision": None}, {"disk_read_only": False}],
    ids=["newer-revision", "etcd-runs", "writable-disk"],
)
def test_members_that_were_abandoned_with_read_only_disks_return_with_any_change(
    change: dict[str, object],
) -> None:
    world = abandon_members_with_read_only_disks()
    change_answers(world, **change)

    with pytest.raises(Refused, match="may have returned"):
        check_no_member_has_returned(world.stack())
