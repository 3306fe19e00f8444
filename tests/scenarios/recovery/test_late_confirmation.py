"""Test that the confirmation of a repair or restore holds only for what it has shown."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from etcd_resize.model.records import State
from etcd_resize.recovery.dry_run import RecoveryPreviewer
from tests.support.account.late_answers import OUTDATED, confirm_late, read_late_refusal
from tests.support.account.terminal import create_late_terminal
from tests.support.fakes.recovery.recovery_stacks import request_recovery
from tests.support.fakes.recovery.recovery_steps import get_host, get_instance, repair
from tests.support.sweep.stack import SweptCluster, SweptStack
from tests.support.sweep.worlds import situations

REBUILD_QUESTION = "The cluster continues from"


def format_restore(world: SweptStack) -> str:
    return f"etcd-resize restore {world.bucket.snapshots[0]}"


@pytest.mark.parametrize("names", ["etcd-1,etcd-2", "etcd-1,etcd-2,etcd-3"])
@pytest.mark.parametrize("is_repaired_by_colleague", [False, True])
def test_repair_leaves_a_cluster_alone_that_works_again(
    names: str, *, is_repaired_by_colleague: bool
) -> None:
    numbers = [int(name[-1]) for name in names.split(",")]
    world = situations.break_hosts(situations.create_healthy_stack(), *numbers, is_disk_full=True)
    account = SweptCluster(world).account
    line = f"etcd-resize repair --give-up {names}"

    def bring_cluster_back() -> None:
        if is_repaired_by_colleague:
            account.run(line).check_exit_status()
        else:
            situations.break_hosts(world, *numbers, is_disk_full=False)
        assert world.write()
        world.begin_recording()

    assert OUTDATED in read_late_refusal(account, line, bring_cluster_back, REBUILD_QUESTION)
    assert not world.disruptions


def test_given_up_member_that_answers_again_with_the_newest_data_outdates_the_confirmation() -> None:
    world = situations.break_hosts(situations.leave_two_survivors(), 4, is_disk_full=True)

    refusal = read_late_refusal(
        SweptCluster(world).account,
        "etcd-resize repair --give-up etcd-4",
        lambda: situations.break_hosts(world, 4, is_disk_full=False),
        REBUILD_QUESTION,
    )

    assert "would now discard the newer data of etcd-4" in refusal


def test_member_that_falls_silent_during_the_question_is_not_stopped() -> None:
    world = situations.leave_two_survivors()
    refusal = read_late_refusal(
        SweptCluster(world).account,
        "etcd-resize repair",
        lambda: situations.break_hosts(world, 4, is_firewalled=True),
        REBUILD_QUESTION,
    )
    assert "--give-up etcd-4" in refusal


def leave_only_a_lagging_member(world: SweptStack) -> None:
    get_host(world, 3).has_crashed = True
    world.write()
    situations.break_hosts(world, 1, 2, is_disk_full=True)


@pytest.mark.parametrize(
    "change",
    [
        leave_only_a_lagging_member,
        lambda world: situations.break_hosts(world, 1, 2, 3, is_firewalled=True),
        lambda world: situations.break_hosts(world, 1, is_firewalled=True),
        lambda world: situations.terminate_members(world, 1, 2),
    ],
    ids=["lagging-member", "all-hidden", "one-more-stop", "quorum-lost"],
)
def test_restore_stops_nothing_if_it_would_do_more_than_it_has_shown(
    change: Callable[[SweptStack], object],
) -> None:
    world = situations.create_healthy_stack()

    def change_and_record() -> None:
        change(world)
        world.begin_recording()

    read_late_refusal(SweptCluster(world).account, format_restore(world), change_and_record)
    assert not world.disruptions


def test_restore_does_not_set_a_repaired_cluster_back() -> None:
    world = situations.leave_one_survivor()
    account = SweptCluster(world).account

    def repair_and_record() -> None:
        account.run("etcd-resize repair").check_exit_status()
        world.begin_recording()

    assert OUTDATED in read_late_refusal(account, format_restore(world), repair_and_record)
    assert not world.disruptions


@pytest.mark.parametrize(
    "change",
    [
        lambda world: world.write(),
        lambda world: world.take_snapshot(),
        lambda world: situations.break_hosts(world, 3, has_crashed=True),
        lambda world: world.set_power(get_instance(world, 3), is_powered=False),
    ],
    ids=["write", "snapshot", "crash", "power-off"],
)
def test_ordinary_changes_outdate_no_restore(change: Callable[[SweptStack], object]) -> None:
    world = situations.create_healthy_stack()
    confirm_late(SweptCluster(world).account, format_restore(world), lambda: change(world))
    assert len(world.read_database().writes) == 1


def test_function_checks_the_terms_again_under_its_lock() -> None:
    world = situations.leave_one_survivor()
    snapshot = world.bucket.snapshots[0]
    terms = request_recovery(world, snapshot=snapshot, check=True)["Outlook"]["terms"]
    repair(world)
    lock = world.state.lock

    reply = request_recovery(world, snapshot=snapshot, confirmed_terms=terms)

    assert "no longer holds, because another repair or restore has run" in reply["Refused"]
    assert world.state.lock == lock


def test_name_that_was_given_up_does_not_cover_a_successor() -> None:
    world = situations.stop_newest_survivor()
    reply = request_recovery(world, check=True, give_up=["etcd-4"], given_up_instances=["i-predecessor"])
    assert reply["Offer"]["names"] == ["etcd-4"]


def test_repair_does_not_take_the_lock_from_an_update_that_has_begun() -> None:
    world = situations.terminate_members(situations.create_healthy_stack(), 1, 2, 3)
    cluster = SweptCluster(world)
    lock = world.state.lock
    terminal = create_late_terminal(lambda: cluster.stack.set_status("UPDATE_IN_PROGRESS"), REBUILD_QUESTION)

    assert OUTDATED in cluster.account.run("etcd-resize repair", terminal).error
    assert world.state.lock == lock


def test_repair_with_yes_leaves_a_cluster_alone_that_returns_during_the_preview(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = situations.break_hosts(situations.create_healthy_stack(), 1, 2, 3, is_disk_full=True)
    build_reply = RecoveryPreviewer.build_reply

    def preview_and_bring_cluster_back(previewer: RecoveryPreviewer, state: State) -> object:
        reply = build_reply(previewer, state)
        assert situations.break_hosts(world, 1, 2, 3, is_disk_full=False).write()
        return reply

    monkeypatch.setattr(RecoveryPreviewer, "build_reply", preview_and_bring_cluster_back)
    cluster_id = world.etcd.cluster_id

    SweptCluster(world).account.run("etcd-resize repair --yes --give-up etcd-1,etcd-2,etcd-3")

    assert world.etcd.cluster_id == cluster_id
    assert len(world.list_serving_hosts()) == 3
