"""Test that the function can crash at any point, and that Lambda's retry then produces the same result."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

import pytest

from etcd_resize.aws.bucket import KeyStore, SnapshotStore, StateStore
from etcd_resize.aws.ec2 import Instances
from etcd_resize.engine.services import Services
from etcd_resize.etcd.proxy_client import Gateway, ProxyClient
from tests.support.fakes.stack import FakeStack

MUTATING_CALLS = {
    method.__name__
    for method in (
        StateStore.write_state,
        StateStore.write_client_certificate_registry,
        SnapshotStore.upload_etcd_archive,
        KeyStore.write_encrypted_pki_object,
        KeyStore.replace_pki_object_if_unchanged,
        Instances.protect,
        Instances.unprotect,
        ProxyClient.send_command,
        Gateway.copy,
        Gateway.add_learner,
        Gateway.promote,
        Gateway.remove,
        Gateway.move_leader,
        Gateway.publish,
    )
}
"""The names of the calls with which the function changes external state.

The names are taken from the methods, so that a renamed method cannot silently drop out of the crash tests.
"""


class Killed(BaseException):
    """A simulated crash of the function. No code catches it, and no response is sent."""


@dataclass
class CrashInjector:
    """A fault injector that kills the function right after ``changes_left`` changes, or never if that is negative."""

    changes_left: int = -1
    changes_made: int = 0

    def wrap_service(self, service: Any) -> Any:
        """Return a proxy for a service that counts its mutating calls."""
        injector = self

        class CountingProxy:
            def __getattr__(self, name: str) -> Any:
                attribute = getattr(service, name)
                if name == "connect":
                    return lambda *arguments: injector.wrap_service(attribute(*arguments))
                return injector.wrap_change(attribute) if name in MUTATING_CALLS else attribute

        return CountingProxy()

    def wrap_change(self, change: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap a mutating call so that it is counted, and kills the function when no changes are left."""

        def call_and_count(*arguments: Any, **named: Any) -> Any:
            answer = change(*arguments, **named)
            self.changes_made += 1
            self.changes_left -= 1
            if self.changes_left == 0:
                raise Killed
            return answer

        return call_and_count


class CrashableStack(FakeStack):
    """A stack whose function can be killed after any change."""

    crash_injector = CrashInjector()

    def create_services(self) -> Services:
        real, watched = super().create_services(), self.crash_injector.wrap_service
        return replace(
            real,
            proxy=watched(real.proxy),
            state_store=watched(real.state_store),
            snapshots=watched(real.snapshots),
            key_store=watched(real.key_store),
            instances=watched(real.instances),
        )


def create(world: CrashableStack) -> Callable[[], object]:
    members = [world.launch_member(f"etcd-{number}") for number in (1, 2)]
    return lambda: world.send_cluster_event(members, "event", "Create")


def replace_all(world: CrashableStack) -> Callable[[], object]:
    world.create_cluster(2)
    members = [world.launch_member(f"etcd-{number}") for number in (1, 2)]
    return lambda: world.send_cluster_event(members, "event")


def delete(world: CrashableStack) -> Callable[[], object]:
    members = world.create_cluster(2)
    return lambda: world.send_cluster_event(members, "event", "Delete")


def summarize_outcome(world: CrashableStack) -> object:
    """Return the state that must be the same regardless of when the function crashed."""
    state, _ = world.bucket.states["etcd/stacks/etcd"]
    snapshots = sorted(
        {name.partition("/")[2].partition("-")[0] == "last" for name in world.bucket.snapshots}
    )
    members = [(str(member.desired), member.protected) for member in state.members]
    return (
        world.list_member_names(),
        sorted(world.instances.protected),
        (sorted(members), state.reconciled_member_lists, state.settled, state.deleting),
        dict(state.response).get("Endpoints"),
        snapshots,
    )


@pytest.mark.parametrize("action", ["Update", "Delete"])
def test_crash_after_any_change_unprotects_instances_of_nonmembers(
    action: str,
) -> None:
    """CloudFormation terminates these instances during the rollback, or when the whole stack is deleted."""

    def run_with_crash(survived_changes: int) -> int:
        world = CrashableStack(boot_seconds=5)
        before = world.create_cluster(1)
        world.crash_injector = CrashInjector(survived_changes)
        try:
            world.send_cluster_event([*before, world.launch_member("etcd-2")], "event")
        except Killed:
            world.send_cluster_event(before, "next", action)
            staying = before if action == "Update" else []
            assert world.instances.protected == {entry.rpartition("/")[2] for entry in staying}
        return world.crash_injector.changes_made

    changes = run_with_crash(-1)
    assert changes > 5
    for survived_changes in range(1, changes + 1):
        run_with_crash(survived_changes)


@pytest.mark.parametrize("tls", ["off", "on"])
@pytest.mark.parametrize("scenario", [create, replace_all, delete])
def test_retry_after_crash_at_any_change_has_same_result(
    scenario: Callable[[CrashableStack], Callable[[], object]], tls: str
) -> None:
    def run_with_crash(survived_changes: int) -> tuple[object, int]:
        world = CrashableStack(boot_seconds=5, settings={"Tls": tls})
        event = scenario(world)
        world.crash_injector = CrashInjector(survived_changes)
        try:
            event()
        except Killed:
            world.clock.sleep(60)
            event()
        assert world.longest_unstarted <= 5
        return summarize_outcome(world), world.crash_injector.changes_made

    expected, changes = run_with_crash(-1)
    assert changes > 5
    for survived_changes in range(1, changes + 1):
        assert run_with_crash(survived_changes)[0] == expected, (
            f"it died after change {survived_changes} of {changes}"
        )
