"""Test that the function can crash at any point, and that Lambda's retry then produces the same result."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.support.fakes.crashes import CrashableStack, CrashInjector, Killed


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
@pytest.mark.parametrize("scenario", [create, pytest.param(replace_all, marks=pytest.mark.ci), delete])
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
