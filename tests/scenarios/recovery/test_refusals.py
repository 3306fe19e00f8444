"""Test that a recovery refuses before it asks or stops etcd, and that its advice works."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from etcd_resize.etcd import releases
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import InstanceStatus
from tests.support.account.advice import find_advice, find_offer
from tests.support.account.terminal import Terminal, create_late_terminal
from tests.support.fakes.recovery.mishaps import Mishap
from tests.support.fakes.recovery.recovery_steps import get_host, get_instance
from tests.support.sweep.stack import SweptCluster, SweptStack
from tests.support.sweep.worlds import situations

QUESTION = "Type the name"


def run(world: SweptStack, line: str, terminal: Terminal | None = None) -> Terminal:
    return SweptCluster(world).account.run(line, terminal)


def format_restore(world: SweptStack) -> str:
    return f"etcd-resize restore {world.bucket.snapshots[0]}"


# --- Before the question, and before the stop ---


@pytest.mark.parametrize(("size", "numbers"), [(1, [1]), (3, [1, 2]), (3, [1, 2, 3])])
def test_restore_leaves_members_with_deleted_files_running(size: int, numbers: list[int]) -> None:
    world = situations.delete_database_files(size, *numbers)
    world.begin_recording()

    refusal = run(world, format_restore(world))

    assert "its files were deleted" in refusal.error
    assert QUESTION not in refusal.output
    assert not world.disruptions


def test_restore_goes_on_if_a_quorum_has_its_files() -> None:
    world = situations.delete_database_files(3, 1)
    writes = world.collect_kept_writes()

    run(world, format_restore(world)).check_exit_status()

    assert writes <= world.collect_kept_writes()


def test_given_up_member_with_deleted_files_is_saved_through_its_running_etcd(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(
        releases, "can_copy_deleted_database", lambda _: True
    )  # The fake's etcd is too old for that.
    world = situations.delete_database_files(1, 1)
    writes = world.collect_kept_writes()

    run(world, find_offer(run(world, format_restore(world)))).check_exit_status()

    assert writes <= world.collect_kept_writes()


def test_files_that_are_deleted_after_the_preview_prevent_the_stop() -> None:
    world = situations.create_healthy_stack(1)
    world.begin_recording()
    world.before_side_effect = lambda: situations.break_hosts(world, 1, has_deleted_database=True)

    refusal = run(world, f"{format_restore(world)} --yes")

    assert "its files were deleted" in refusal.error
    assert not world.disruptions


def test_repair_does_not_stop_a_diverged_member_whose_database_file_was_deleted() -> None:
    world = situations.break_hosts(situations.split_member_off(), 3, has_deleted_database=True)

    assert "a stop would lose its data" in run(world, "etcd-resize repair").output
    assert get_host(world, 3).runs_etcd


@pytest.mark.parametrize("is_restore", [False, True])
def test_crash_loop_is_refused_in_the_preview_and_its_offer_goes_through(*, is_restore: bool) -> None:
    world = situations.crash_all_members()
    world.begin_recording()

    refusal = run(world, format_restore(world) if is_restore else "etcd-resize repair")

    assert "its log may have further writes" in refusal.error
    assert QUESTION not in refusal.output
    assert not any(disruption.startswith("stop") for disruption in world.disruptions)
    run(world, find_offer(refusal)).check_exit_status()


@pytest.mark.parametrize("size", [1, 3])
def test_offer_of_a_restore_with_a_quorum_goes_through(monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    world = situations.create_healthy_stack(size)
    if size == 3:
        situations.stop_instances(world, 3)
    writes = world.collect_kept_writes()
    unreadable = get_host(world, 1).machine.identity
    build_status = world._build_status

    def hide_revision(identity: Identity) -> InstanceStatus:
        status = build_status(identity)
        return replace(status, revision=0) if identity == unreadable else status

    monkeypatch.setattr(world, "_build_status", hide_revision)

    terminal = run(world, find_offer(run(world, format_restore(world))))

    terminal.check_exit_status()
    assert "keeps each write" not in terminal.output
    assert writes <= world.collect_kept_writes()


# --- Advice ---


def stop_survivor_for_good(mishap: Mishap) -> SweptStack:
    world = situations.stop_instances(situations.terminate_members(situations.create_healthy_stack(), 1), 2)
    world.mishaps.add(mishap, get_instance(world, 2))
    return world


@pytest.mark.parametrize(
    ("mishap", "remedy"),
    [
        (Mishap.NO_CAPACITY, "another instance type"),
        (Mishap.FUTILE_START, "remove the cause that EC2 gives"),
        (Mishap.SILENT_AGENT, "a restart has not helped"),
    ],
)
def test_repair_says_what_must_change_after_a_failed_restart(mishap: Mishap, remedy: str) -> None:
    world = stop_survivor_for_good(mishap)
    situations.break_hosts(world, 2, is_in_crash_loop=mishap == Mishap.SILENT_AGENT)
    writes = world.collect_kept_writes()

    refusal = run(world, "etcd-resize repair").error

    assert remedy in refusal
    assert "etcd-resize restart" not in refusal
    assert re.search(r"Then run this command again.*, run etcd-resize repair --give-up etcd-2$", refusal)

    world.mishaps.clear()
    situations.break_hosts(world, 2, is_in_crash_loop=False)
    run(world, "etcd-resize repair")
    assert world.read_database().writes == writes


def test_restore_advises_a_failed_restart_again_only_with_another_instance_type() -> None:
    world = stop_survivor_for_good(Mishap.NO_CAPACITY)
    account = SweptCluster(world).account
    assert "another instance type" not in account.run(format_restore(world)).error
    assert account.run("etcd-resize restart etcd-2").exit_status

    refusal = account.run(format_restore(world)).error

    assert re.search("another instance type.*, and then run etcd-resize restart etcd-2", refusal)


def test_repair_does_not_advise_a_restart_in_a_failed_zone() -> None:
    world = situations.terminate_members(situations.create_healthy_stack(), 1)
    situations.break_hosts(world, 2, is_in_failed_zone=True, is_firewalled=True, has_crashed=True)

    refusal = run(world, "etcd-resize repair").error

    assert "wait until EC2 can stop and start" in refusal
    assert "etcd-resize restart" not in refusal


def test_refusal_for_a_failed_zone_has_one_remedy_without_a_loss_and_one_with_it() -> None:
    world = situations.create_healthy_stack(1)
    situations.break_hosts(world, 1, is_in_failed_zone=True, is_firewalled=True, has_crashed=True)

    refusal = run(world, "etcd-resize repair")

    assert re.fullmatch(
        r"nothing was rebuilt, because EC2 cannot stop etcd-1 [^:]+: run this again when [^.]+ no data is lost\."
        r" To go back to .* two clusters, run etcd-resize repair --abandon etcd-1",
        refusal.error,
    )
    preview = run(world, find_offer(refusal)).output.rpartition(QUESTION)[0]
    assert "two clients can hold the same lock" in " ".join(preview.split())


def test_quorum_that_returns_during_the_question_is_good_news() -> None:
    world = situations.fill_disks(1, 2)
    late = create_late_terminal(lambda: situations.break_hosts(world, 1, 2, is_disk_full=False))

    refusal = run(world, "etcd-resize repair --give-up etcd-1,etcd-2", late).error

    assert re.findall("^- .*", refusal, re.MULTILINE) == ["- the cluster works again"]


def test_advised_repair_corrects_the_records_after_a_long_outage_of_route_53() -> None:
    world = situations.leave_one_survivor()
    world.zone.error_code = "ServiceUnavailable"
    run(world, "etcd-resize repair")
    world.clock.sleep(7200)
    world.zone.error_code = ""

    run(world, find_advice(run(world, "etcd-resize status").output)).check_exit_status()

    assert world.zone.list_addresses("etcd.internal") == world.state.addresses


# --- Missed probes ---


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("skip", range(4))
def test_probes_that_are_missed_after_a_restore_replace_no_member(size: int, skip: int) -> None:
    world = situations.create_healthy_stack(size)
    instances = set(world.hosts)
    write_state = world.bucket.write_state

    def miss_probes_after_the_end(prefix: str, state: object, version: str) -> str:
        if state.recovery.number and not state.recovery.unfinished and not world.mishaps.planned:
            world.mishaps.add(Mishap.SILENT_ETCD, get_instance(world, size), skip=skip, seconds=5)
        return write_state(prefix, state, version)

    world.bucket.write_state = miss_probes_after_the_end

    run(world, format_restore(world)).check_exit_status()

    assert set(world.hosts) == instances


def test_election_during_the_second_look_does_not_outdate_a_restore() -> None:
    world = situations.create_healthy_stack()

    def begin_election() -> None:
        world.etcd.elects_at = world.clock.now + 1.5

    run(world, format_restore(world), create_late_terminal(begin_election)).check_exit_status()


def test_repair_restarts_no_member_that_is_silent_for_a_few_seconds() -> None:
    world = situations.create_healthy_stack(1)
    world.begin_recording()
    world.mishaps.add(Mishap.SILENT_ETCD, get_instance(world, 1), seconds=7)

    run(world, "etcd-resize repair --yes").check_exit_status()

    assert not world.disruptions


def test_terminated_majority_is_not_awaited() -> None:
    world = situations.leave_one_survivor()
    began_at = world.clock.now

    run(world, f"{format_restore(world)} --dry-run").check_exit_status()

    assert world.clock.now - began_at < 10


@pytest.mark.parametrize("can_copy", [False, True])
@pytest.mark.parametrize("command", ["status", "repair"])
def test_advice_for_deleted_files_without_a_quorum_depends_on_the_version(
    monkeypatch: pytest.MonkeyPatch, command: str, *, can_copy: bool
) -> None:
    monkeypatch.setattr(releases, "can_copy_deleted_database", lambda _: can_copy)
    world = situations.terminate_members(situations.delete_database_files(3, 1), 2, 3)

    output = " ".join(run(world, f"etcd-resize {command}").output.split())

    assert ("etcdctl snapshot save" in output) == can_copy
    assert ("Request no snapshot" in output) != can_copy
    assert get_host(world, 1).has_deleted_database
