"""Test that updates and the hourly run restore the protection that an interrupted operation has left off."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.handlers import provider
from etcd_resize.maintenance.instance_protection import reconcile_protection_of_all_stacks
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.stacks.stack import FakeStack


def create_cluster_with_unprotected_instance() -> tuple[FakeStack, str]:
    world = FakeStack()
    world.create_cluster(3)
    instance = max(world.instances.protected)
    world.instances.unprotect(instance)
    return world, instance


def test_hourly_run_restores_lifted_protection(monkeypatch: pytest.MonkeyPatch) -> None:
    world, instance = create_cluster_with_unprotected_instance()
    monkeypatch.setattr(provider, "create_services", lambda: world.stack().services)
    provider.handler({"renew": True}, None)
    assert instance in world.instances.protected


@pytest.mark.parametrize(
    "status", ["IMPORT_COMPLETE", "IMPORT_ROLLBACK_COMPLETE", "UPDATE_ROLLBACK_COMPLETE"]
)
def test_protection_is_restored_after_an_import_or_a_rollback(status: str) -> None:
    world, instance = create_cluster_with_unprotected_instance()
    world.stacks.stack = replace(world.stacks.stack, status=status)
    reconcile_protection_of_all_stacks(world.stack().services)
    assert instance in world.instances.protected


@pytest.mark.parametrize("size", [3, 4])
def test_update_restores_a_protection_that_was_lifted_without_a_record(size: int) -> None:
    world = FakeStack()
    world.resize(3)
    world.instances.unprotect(max(world.instances.protected))
    world.resize(size, StabilizationSeconds="1")
    assert len(world.instances.protected) == size


def test_stack_without_protection_stays_unprotected() -> None:
    world = FakeStack(settings={"ProtectMachines": "false"})
    world.create_cluster(3)
    reconcile_protection_of_all_stacks(world.stack().services)
    assert world.instances.protected == set()


@pytest.mark.parametrize("status", ["UPDATE_IN_PROGRESS", "DELETE_IN_PROGRESS", "DELETE_FAILED"])
def test_protection_is_not_restored_while_cloudformation_may_terminate_instances(status: str) -> None:
    world, instance = create_cluster_with_unprotected_instance()
    world.stacks.stack = replace(world.stacks.stack, status=status)
    reconcile_protection_of_all_stacks(world.stack().services)
    assert instance not in world.instances.protected


def test_protection_is_not_restored_if_an_event_begins_during_the_check(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world, instance = create_cluster_with_unprotected_instance()

    def begin_event_and_look_up(candidate: str) -> bool:
        state, version = world.bucket.read_state(STATE_PREFIX)
        world.bucket.write_state(STATE_PREFIX, replace(state, settled=False), version)
        return candidate != instance

    monkeypatch.setattr(world.instances, "is_fully_protected", begin_event_and_look_up)
    reconcile_protection_of_all_stacks(world.stack().services)
    assert instance not in world.instances.protected


def test_outage_of_ec2_is_logged_and_not_raised(caplog: pytest.LogCaptureFixture) -> None:
    world, _ = create_cluster_with_unprotected_instance()
    world.instances.broken = "EC2 is unavailable"
    reconcile_protection_of_all_stacks(world.stack().services)
    assert "EC2 is unavailable" in caplog.text


def test_update_that_only_turns_the_protection_on_is_recorded_as_finished() -> None:
    """Healing and maintenance wait for an unfinished change."""
    world = FakeStack()
    world.resize(1, ProtectMachines="false")
    world.resize(1, ProtectMachines="true")
    state = world.stack().state
    assert (state.settled, state.digest) == (True, world.digest)


def test_departure_lifts_a_protection_that_ec2_could_not_report(monkeypatch: pytest.MonkeyPatch) -> None:
    world = FakeStack(existing={"m1": "10.9.0.1"}, settings={"ProtectMachines": "false"})
    world.resize(1)
    world.instances.protected.update(world.machines)
    monkeypatch.setattr(world.instances, "is_protected", lambda _: None)
    world.delete()
    assert (world.list_member_names(), world.machines) == (["m1"], {})
