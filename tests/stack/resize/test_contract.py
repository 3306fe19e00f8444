"""Run the same resizes with fakes, with real etcd and in the playground, so that all three behave the same."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from playground.load.world import SHORT_TIMEOUT_PARAMETERS, World
from tests.support.fakes.stacks.cloudformation import FakeCloudFormation
from tests.support.fakes.stacks.stack import FakeStack
from tests.support.processes.etcd import require_etcd
from tests.support.processes.process_stack import ProcessStack

NO_PACKAGE_ERROR = "E: Unable to locate package etcd-server"


StackUnderTest = FakeCloudFormation | World


@pytest.fixture(
    params=[
        "fake",
        pytest.param("by hand", marks=[pytest.mark.ci, pytest.mark.integration]),
        pytest.param("playground", marks=[pytest.mark.long, pytest.mark.stack]),
    ]
)
def world(
    request: pytest.FixtureRequest, tmp_path: Path, addresses: list[str], monkeypatch: pytest.MonkeyPatch
) -> Iterator[StackUnderTest]:
    if request.param == "playground":
        yield request.getfixturevalue("new_world")(request.getfixturevalue("playground"), "contract")
        return
    monkeypatch.setattr("etcd_resize.planning.rules.HEALTH_TIMEOUT_SECONDS", 1.0)
    if request.param == "fake":
        yield FakeStack()
        return
    stack = ProcessStack(require_etcd(), tmp_path, addresses)
    yield stack
    stack.stop()


@contextmanager
def inject_install_failure(world: StackUnderTest) -> Iterator[None]:
    """Make the installation of etcd fail on the second instance during the block."""
    if isinstance(world, World):
        with world.inject_fault("install-fails", f"{world.stack}-2 {NO_PACKAGE_ERROR}"):
            yield
    else:
        world.install_error = NO_PACKAGE_ERROR
        yield
        world.install_error = ""


def parse_member_numbers(names: list[str]) -> list[int]:
    return [int(name.rpartition("-")[2]) for name in names]


def group_events(world: StackUnderTest, since: int) -> list[list[str]]:
    """Return the stack's events from this index on, in sorted groups.

    Each event of ``Settings`` or ``Cluster`` is a group of its own. The order of the events between them may vary.
    """
    parts: list[list[str]] = [[]]
    for line in world.event_summaries[since:]:
        if line.endswith(("Settings", "Cluster")):
            parts += [[line], []]
        else:
            parts[-1].append(line)
    return [sorted(part) for part in parts if part]


def test_members_join_leave_and_are_replaced(world: StackUnderTest) -> None:
    assert world.deploy(1).ok
    begun = len(world.event_summaries)
    assert world.deploy(3).ok
    assert group_events(world, begun) == [
        ["Update Settings"],
        ["Create Member2", "Create Member3", "start 2", "start 3"],
        ["Update Cluster"],
    ]
    assert (
        parse_member_numbers(world.list_member_names())
        == parse_member_numbers(world.list_termination_protected_members())
        == [1, 2, 3]
    )

    begun = len(world.event_summaries)
    assert world.deploy(2, Replace1="green", Replace2="green").ok
    assert group_events(world, begun) == [
        ["Update Settings"],
        ["Update Member1", "Update Member2", "start 1", "start 2"],
        ["Update Cluster"],
        ["Delete Member1", "Delete Member2", "Delete Member3", "stop 1", "stop 2", "stop 3"],
    ]
    assert (
        parse_member_numbers(world.list_member_names())
        == parse_member_numbers(world.list_termination_protected_members())
        == [1, 2]
    )

    begun = len(world.event_summaries)
    world.delete()
    assert group_events(world, begun) == [
        ["Delete Cluster"],
        ["Delete Member1", "Delete Member2", "stop 1", "stop 2"],
        ["Delete Settings"],
    ]


def test_failed_installation_rolls_back_without_changing_the_cluster(world: StackUnderTest) -> None:
    assert world.deploy(1).ok
    begun = len(world.event_summaries)
    with inject_install_failure(world):
        failed = world.deploy(2)
    assert (failed.ok, failed.status) == (False, "UPDATE_ROLLBACK_COMPLETE")
    assert f"-2 could not install etcd: {NO_PACKAGE_ERROR}" in failed.reason
    assert group_events(world, begun) == [
        ["Update Settings"],
        ["Create Member2", "start 2"],
        ["Update Cluster"],
        ["Update Settings"],
        ["Update Cluster"],
        ["Delete Member2", "stop 2"],
    ]
    assert (
        parse_member_numbers(world.list_member_names())
        == parse_member_numbers(world.list_termination_protected_members())
        == [1]
    )


def test_no_member_is_removed_while_a_remaining_member_is_down(world: StackUnderTest) -> None:
    assert world.deploy(3).ok
    world.kill(2)
    refused = world.deploy(2, **SHORT_TIMEOUT_PARAMETERS)
    assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
    assert "-2 (" in refused.reason
    assert "is not healthy" in refused.reason
    assert parse_member_numbers(world.list_termination_protected_members()) == [1, 2, 3]
    world.restart(2)
    assert parse_member_numbers(world.list_member_names()) == [1, 2, 3]
    assert world.deploy(2).ok
    assert parse_member_numbers(world.list_member_names()) == [1, 2]
