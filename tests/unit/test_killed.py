"""The function can die at any moment. Then Lambda runs the event again, and the result is the same."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

import pytest

from etcd_resize.services import Services
from tests.support.fake_stack import FakeStack

CHANGES = {
    *("write_state", "copy", "archive", "write", "replace", "order", "protect", "unprotect"),
    *("add_learner", "promote", "remove", "move_leader", "publish", "write_clients"),
}
"""All calls with which the function changes something outside of itself."""


class Killed(BaseException):
    """The function was killed: no code catches this, and nobody gets an answer."""


@dataclass
class Fate:
    """Kills the function right after ``changes_left`` changes, or never if this is negative."""

    changes_left: int = -1
    changes_made: int = 0

    def watched(self, real: Any) -> Any:
        fate = self

        class Watched:
            def __getattr__(self, name: str) -> Any:
                attribute = getattr(real, name)
                if name == "connect":
                    return lambda *arguments: fate.watched(attribute(*arguments))
                return fate.counted(attribute) if name in CHANGES else attribute

        return Watched()

    def counted(self, change: Callable[..., Any]) -> Callable[..., Any]:
        def changed(*arguments: Any, **named: Any) -> Any:
            answer = change(*arguments, **named)
            self.changes_made += 1
            self.changes_left -= 1
            if self.changes_left == 0:
                raise Killed
            return answer

        return changed


class Mortal(FakeStack):
    """A stack whose function may be killed."""

    fate = Fate()

    def services(self) -> Services:
        real, watched = super().services(), self.fate.watched
        return replace(
            real,
            members=watched(real.members),
            state_store=watched(real.state_store),
            snapshots=watched(real.snapshots),
            key_store=watched(real.key_store),
            instances=watched(real.instances),
        )


def create(world: Mortal) -> Callable[[], object]:
    members = [world.launch(f"etcd-{number}") for number in (1, 2)]
    return lambda: world.send(members, "event", "Create")


def replace_all(world: Mortal) -> Callable[[], object]:
    world.grown(2)
    members = [world.launch(f"etcd-{number}") for number in (1, 2)]
    return lambda: world.send(members, "event")


def delete(world: Mortal) -> Callable[[], object]:
    members = world.grown(2)
    return lambda: world.send(members, "event", "Delete")


def outcome(world: Mortal) -> object:
    """What must be the same whenever the function died."""
    state, _ = world.bucket.states["etcd/stacks/etcd"]
    snapshots = sorted(
        {name.partition("/")[2].partition("-")[0] == "last" for name in world.bucket.snapshots}
    )
    members = [(str(member.listed), member.protected) for member in state.members]
    return (
        world.names(),
        sorted(world.instances.protected),
        (sorted(members), state.accepted, state.settled, state.deleting),
        dict(state.answer).get("Endpoints"),
        snapshots,
    )


@pytest.mark.parametrize("action", ["Update", "Delete"])
def test_crash_after_any_change_unprotects_instances_of_nonmembers(
    action: str,
) -> None:
    """CloudFormation terminates them in the rollback, or when the whole stack is deleted."""

    def ended(survived_changes: int) -> int:
        world = Mortal(boot_seconds=5)
        before = world.grown(1)
        world.fate = Fate(survived_changes)
        try:
            world.send([*before, world.launch("etcd-2")], "event")
        except Killed:
            world.send(before, "next", action)
            staying = before if action == "Update" else []
            assert world.instances.protected == {entry.rpartition("/")[2] for entry in staying}
        return world.fate.changes_made

    changes = ended(-1)
    assert changes > 5
    for survived_changes in range(1, changes + 1):
        ended(survived_changes)


@pytest.mark.parametrize("tls", ["off", "on"])
@pytest.mark.parametrize("scenario", [create, replace_all, delete])
def test_retry_after_crash_at_any_change_has_same_result(
    scenario: Callable[[Mortal], Callable[[], object]], tls: str
) -> None:
    def ended(survived_changes: int) -> tuple[object, int]:
        world = Mortal(boot_seconds=5, settings={"Tls": tls})
        event = scenario(world)
        world.fate = Fate(survived_changes)
        try:
            event()
        except Killed:
            world.clock.sleep(60)
            event()
        assert world.longest_unstarted <= 5
        return outcome(world), world.fate.changes_made

    expected, changes = ended(-1)
    assert changes > 5
    for survived_changes in range(1, changes + 1):
        assert ended(survived_changes)[0] == expected, f"it died after change {survived_changes} of {changes}"
