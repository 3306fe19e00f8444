"""Test what happens if AWS dates its events, or reports a stack's history, in another way than the sources show."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE
from etcd_resize.cloudformation.request import Request
from etcd_resize.engine.admission import admit_event
from etcd_resize.engine.services import Services
from etcd_resize.errors import Forbidden, Refused
from etcd_resize.model.aws.stack_status import StackStatus
from tests.support.fakes.builders.events import build_event
from tests.support.fakes.services.stack_history import FakeStackHistory
from tests.support.fakes.updates.deployment import At, Deployer
from tests.support.fakes.updates.incidents import Cancel, Crash, FailMember
from tests.support.fakes.updates.resize_state_machine import ResizeStateMachine

Flaw = Callable[[Deployer], None]
OPTIONAL_FIELDS = ("LogicalResourceId", "PhysicalResourceId", "ResourceType", "ResourceStatus")


def change_history(deployer: Deployer, **changes: Any) -> None:
    """Give the stack a flawed history, and repeat the first event, which the fake has sent with a correct date."""
    deployer.world.stacks.history = FakeStackHistory(**changes)
    deployer.world.bucket.kept_settings.clear()
    deployer.world.send_settings_event("Create")


def delay_history(deployer: Deployer) -> None:
    change_history(deployer, get_visible_time=lambda: deployer.world.clock.now - 120)


def delay_history_and_status(deployer: Deployer) -> None:
    world = deployer.world
    delay_history(deployer)
    world.stacks.describe = lambda _: deployer.describe_stack_at(world.clock.now - 120)  # type: ignore[method-assign, assignment]


HARMLESS_FLAWS: dict[str, Flaw] = {
    **{f"dates {error:+} s": partial(change_history, date_error=error) for error in (-4, -2, 0, 2, 4)},
    "no date": partial(change_history, date_error=None),
    "paged": partial(change_history, page_size=1),
    "no physical ID or type": partial(change_history, omitted_fields=OPTIONAL_FIELDS[1:3]),
}
"""The flaws with which no event waits."""
FLAWS: dict[str, Flaw] = {
    **HARMLESS_FLAWS,
    **{
        f"dates {error:+} s": partial(change_history, date_error=error)
        for error in (-300, -60, -20, 20, 60, 300)
    },
    "denied": partial(change_history, error=Forbidden("AccessDenied", remedy="")),
    "throttled": partial(change_history, error=Refused("Rate exceeded", remedy="")),
    "two minutes old": delay_history,
    "status two minutes old, too": delay_history_and_status,
    "no logical ID": partial(change_history, omitted_fields=("LogicalResourceId",)),
    "no status": partial(change_history, omitted_fields=("ResourceStatus",)),
    "no optional field": partial(change_history, omitted_fields=OPTIONAL_FIELDS),
}
FALLBACK_FLAWS = ["dates -60 s", "dates +300 s", "denied", "two minutes old"]


@pytest.fixture
def waits(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Return a list that receives the seconds for which each handled event has waited for its verdict."""
    seconds = []

    def admit_and_record_wait(services: Services, request: Request) -> Request:
        began_at = services.clock.time()
        admitted = admit_event(services, request)
        seconds.append(services.clock.time() - began_at)
        return admitted

    monkeypatch.setattr("etcd_resize.handlers.provider.admit_event", admit_and_record_wait)
    return seconds


def create_machine(flaw: str, **parameters: str) -> ResizeStateMachine:
    machine = ResizeStateMachine()
    machine.create_stack(
        {"ClusterSize": "1", "Tls": "off", "EtcdVersion": "3.6.17", **parameters}, FLAWS[flaw]
    )
    return machine


def send_delete(machine: ResizeStateMachine, status: str) -> None:
    world = machine.world
    world.stacks.stack = replace(world.stacks.stack, status=status)
    properties = dict(machine.deployer.revision.cluster)
    world.dispatch_event(build_event("Delete", CLUSTER_RESOURCE_TYPE, properties, physical_id="etcd/cluster"))


@pytest.mark.parametrize("flaw", FLAWS)
def test_stack_is_created_resized_rolled_back_and_deleted(flaw: str, waits: list[float]) -> None:
    """The machine asserts that each awaited event gets its response, and that the members are the stack's."""
    machine = create_machine(flaw)
    assert not machine.update_stack({"ClusterSize": "3"})
    for cancellation in (At("Settings", Cancel(), 1), At("Cluster", Cancel(), 1), At("Watch", Cancel())):
        assert "cancelled" in machine.update_stack({"ClusterSize": "2"}, [cancellation])
        assert machine.world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]
    assert not machine.update_stack({"ClusterSize": "2"})
    assert machine.world.list_member_names() == ["etcd-1", "etcd-2"]
    send_delete(machine, "DELETE_IN_PROGRESS")
    assert machine.world.instances.protected == set()
    assert flaw not in HARMLESS_FLAWS or max(waits) == 0


@pytest.mark.parametrize("flaw", ["no date", *FALLBACK_FLAWS])
def test_retry_of_the_lock_holder_does_not_wait_again(flaw: str, waits: list[float]) -> None:
    machine = create_machine(flaw)
    assert not machine.update_stack({"ClusterSize": "2"}, [At("Cluster", Crash(), 2)])
    assert (machine.world.stack().state.lock.attempt, waits[-1]) == (2, 0)


@pytest.mark.parametrize("flaw", FALLBACK_FLAWS)
def test_rollback_in_the_fallback_protects_the_voters_that_it_cannot_remove(flaw: str) -> None:
    machine = create_machine(flaw, ProtectMachines="false")
    incidents = [At("Watch", Cancel()), At("rollback", FailMember(0)), At("rollback", FailMember(1))]
    assert machine.update_stack({"ClusterSize": "3"}, incidents)
    assert (len(machine.world.etcd.voters), len(machine.world.machines)) == (3, 3)


@pytest.mark.parametrize("flaw", ["no date", *FALLBACK_FLAWS])
def test_update_to_a_foreign_template_keeps_the_cluster_in_the_fallback(flaw: str) -> None:
    machine = create_machine(flaw, ProtectMachines="false")
    with pytest.raises(Refused, match="the stack got another template"):
        send_delete(machine, StackStatus.UPDATE_COMPLETE_CLEANUP_IN_PROGRESS)
    assert machine.world.instances.protected


def test_update_is_checked_although_every_answer_shows_the_last_rollback() -> None:
    machine = create_machine("status two minutes old, too")
    machine.update_stack({"ClusterSize": "2"}, [At("Watch", Cancel())])
    assert "Tls" in machine.update_stack({"Tls": "on"})
    assert machine.world.stack().settings.tls_settings is None
