"""Test that an accepted deletion stops the members, and saves the writes that follow its first snapshot."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Forbidden, Refused
from etcd_resize.model.formats.s3_uris import get_file_name
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import Member
from etcd_resize.model.recovery import snapshot_names
from tests.support.fakes.durations import PROFILES, list_slow_cases
from tests.support.fakes.recovery.mishaps import Mishap
from tests.support.fakes.recovery.recovery_steps import get_host, get_instance
from tests.support.fakes.recovery.simulated_recovery import Host
from tests.support.fakes.stacks.crashes import Killed
from tests.support.fakes.stacks.stack import FakeMachine
from tests.support.sweep.delete_events import list_last_snapshots, list_stopped_members, send_delete
from tests.support.sweep.stack import SweptStack
from tests.support.sweep.worlds import situations
from tests.support.sweep.worlds.deletion import Deletion


def create_busy_stack(size: int = 3, **settings):
    """Return a stack whose clients keep writing, and the set of its acknowledged writes."""
    world = situations.create_healthy_stack(size, **settings)
    acknowledged: set[float] = set()
    world.after_write = acknowledged.add
    world.has_busy_clients = True
    world.enforce_lambda_limit()
    return world, acknowledged


def check_all_writes_are_saved(world: SweptStack, acknowledged: set[float]) -> None:
    newest = max(list_last_snapshots(world))
    assert acknowledged
    assert acknowledged <= world.files[get_file_name(newest)].writes
    assert world.state.find_complete_snapshot(world.bucket.snapshots) == newest
    assert not world.instances.protected


@pytest.mark.parametrize("size", [1, 2, 3, 5])
def test_last_snapshot_has_every_acknowledged_write(size):
    world, acknowledged = create_busy_stack(size)
    send_delete(world)
    check_all_writes_are_saved(world, acknowledged)


@pytest.mark.parametrize("condition", ["has_crashed", "is_firewalled", "is_client_port_firewalled"])
def test_one_unhealthy_follower_costs_no_write(condition):
    world, acknowledged = create_busy_stack()
    situations.break_hosts(world, 3, **{condition: True})
    send_delete(world)
    check_all_writes_are_saved(world, acknowledged)


@pytest.mark.parametrize(("profile", "size"), list_slow_cases(in_ci=("8GiB", 3)))
def test_large_database_is_saved_within_the_limit_of_each_invocation(profile, size):
    world, acknowledged = create_busy_stack(size, **PROFILES[profile].build_settings())
    world.set_durations(PROFILES[profile])
    send_delete(world)
    check_all_writes_are_saved(world, acknowledged)
    assert not world.lambda_limit.timeout_count


def test_upload_that_never_ends_neither_fails_the_deletion_nor_overruns_an_invocation():
    world, _ = create_busy_stack()
    world.set_durations(replace(PROFILES["tiny"], upload=10_000))
    send_delete(world)
    assert len(list_last_snapshots(world)) == 1
    assert not world.state.deletion_stop.is_complete
    assert not world.lambda_limit.timeout_count


@pytest.mark.parametrize(
    "status", ["UPDATE_COMPLETE_CLEANUP_IN_PROGRESS", "UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS"]
)
def test_cleanup_of_an_update_stops_no_member(status, monkeypatch):
    """A stack that borrows the functions may remove its cluster from the template, and keep the instances."""
    monkeypatch.setattr("etcd_resize.engine.deletion.protection._owns_provider_function", lambda *_: False)
    world, _ = create_busy_stack()
    send_delete(world, status=status)
    assert world.state.deleting
    assert world.write()


@pytest.mark.parametrize(
    ("status", "stops"), [("DELETE_IN_PROGRESS", True), ("UPDATE_COMPLETE_CLEANUP_IN_PROGRESS", False)]
)
def test_status_of_a_stack_that_borrows_the_functions_comes_from_the_list_of_stacks(
    status, stops, monkeypatch
):
    monkeypatch.setattr("etcd_resize.engine.deletion.protection._owns_provider_function", lambda *_: False)
    world, _ = create_busy_stack()
    for call in ("describe", "list_history"):
        monkeypatch.setattr(world.stacks, call, Mock(side_effect=Forbidden("AccessDenied", "")))
    send_delete(world, status=status)
    assert bool(list_stopped_members(world)) == world.state.deletion_stop.is_complete == stops


def test_refused_deletion_stops_no_member(monkeypatch):
    world, _ = create_busy_stack()
    monkeypatch.setattr(world.instances, "unprotect", Mock(side_effect=Forbidden("AccessDenied", "")))
    with pytest.raises(Refused):
        send_delete(world)
    assert world.write()


def test_no_member_stops_while_a_foreign_voter_may_be_running():
    world, _ = create_busy_stack()
    host = Host(FakeMachine(Identity("other", "other-1", "10.9.0.1"), ready_at=0), is_firewalled=True)
    identity = host.machine.identity
    world.hosts["i-foreign"] = host
    world.etcd.members.append(Member(1, identity.name, (identity.peer_url,), (identity.client_url,)))
    world.synchronize()

    send_delete(world)
    assert world.state.deleting
    assert not list_stopped_members(world)


@pytest.mark.parametrize("step", range(1, 7))
def test_repeated_event_finishes_the_step(step):
    world, acknowledged = create_busy_stack()
    remaining = step

    def crash_after_acceptance():
        nonlocal remaining
        remaining -= world.state.deleting
        if remaining == 0:
            remaining = -1
            raise Killed

    world.before_side_effect = crash_after_acceptance
    with pytest.raises(Killed):
        send_delete(world)
    for _ in range(2):
        send_delete(world)
    check_all_writes_are_saved(world, acknowledged)


def test_later_event_accepts_the_stopped_members():
    world, acknowledged = create_busy_stack()
    send_delete(world, "earlier")
    world.clock.sleep(3600)
    send_delete(world)
    check_all_writes_are_saved(world, acknowledged)


def test_agent_that_is_silent_for_a_minute_is_asked_again():
    world, acknowledged = create_busy_stack()
    world.mishaps.add(Mishap.SILENT_AGENT, get_instance(world, 1), seconds=60)
    send_delete(world)
    check_all_writes_are_saved(world, acknowledged)


def test_another_member_uploads_if_the_leader_cannot():
    world, acknowledged = create_busy_stack()
    get_host(world, 1).machine.unsendable = True
    send_delete(world)
    check_all_writes_are_saved(world, acknowledged)


def test_member_whose_database_was_deleted_keeps_running_and_the_others_are_saved():
    world, acknowledged = create_busy_stack()
    situations.break_hosts(world, 3, has_deleted_database=True)
    send_delete(world)

    assert list_stopped_members(world) == ["etcd-1", "etcd-2"]
    newest = snapshot_names.choose_newest(list_last_snapshots(world))
    assert snapshot_names.is_partial(newest)
    assert acknowledged <= world.files[get_file_name(newest)].writes
    assert not world.state.deletion_stop.is_complete


def run_delete(operation: Deletion) -> str:
    with operation.replace_edges():
        operation.attempt()
    return " ".join(operation.transcript[-1].split())


def test_command_prints_the_snapshot_with_every_write():
    world, _ = create_busy_stack()
    operation = Deletion(world)
    output = run_delete(operation)

    assert "The last snapshot has every write that the cluster has acknowledged." in output
    assert f"restore {world.state.deletion_stop.snapshot}" in output
    assert "missing" not in output
    assert not operation.violations


def test_command_says_that_later_writes_may_be_missing_if_no_member_can_upload():
    world, _ = create_busy_stack()
    for host in world.hosts.values():
        host.machine.unsendable = True
    operation = Deletion(world)
    output = run_delete(operation)

    (first,) = list_last_snapshots(world)
    assert operation.is_finished
    assert "Later writes may be missing." in output
    assert f"restore {first}" in output
