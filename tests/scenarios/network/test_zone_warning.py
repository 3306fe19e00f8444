"""Test when the output ``Warnings`` says that the loss of one availability zone would cost the quorum."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from etcd_resize.errors import Forbidden, Retryable
from tests.support.fakes.stacks.stack import FakeStack


def deploy_in_zones(world: FakeStack, zones: Sequence[str]) -> str:
    """Give the stack one member for each entry of ``zones``, and return the warnings of the next update."""
    world.resize(len(zones))
    instances = [managed.instance for managed in world.stack().state.members]
    world.instances.zones = dict(zip(instances, zones, strict=True))
    return world.send_cluster_event(world.member_entries, f"update to {zones}")["Warnings"]


@pytest.mark.parametrize(
    ("zones", "text", "remedy"),
    [
        ("aaa", "the zone a has 3 of 3 members", "subnets of 3 working zones"),
        ("aba", "the zone a has 2 of 3 members", "subnets of 3 working zones"),
        ("abca", "the zone a has 2 of 4 members", "or choose an odd ClusterSize"),
        ("abbcb", "the zone b has 3 of 5 members", "subnets of 3 working zones"),
        ("ababab", "has 3 of 6 members", "subnets of 3 working zones"),
    ],
)
def test_critical_zone_is_named(zones: str, text: str, remedy: str) -> None:
    warnings = deploy_in_zones(FakeStack(), zones)
    assert text in warnings
    assert remedy in warnings


@pytest.mark.parametrize("zones", ["a", "aa", "abc", "abcd", "abcab", "abcabca", ["a", "a", ""]])
def test_small_safe_or_unknown_layout_gets_no_warning(zones: Sequence[str]) -> None:
    assert "quorum" not in deploy_in_zones(FakeStack(), zones)


def test_warning_ends_with_the_resize_that_removes_its_cause() -> None:
    world = FakeStack()
    assert "quorum" in deploy_in_zones(world, "abca")
    assert "quorum" not in deploy_in_zones(world, "abc")


def test_cluster_with_members_outside_the_stack_gets_no_warning() -> None:
    assert "its loss" not in deploy_in_zones(FakeStack(existing={"old": "10.9.0.1"}), "aaa")


@pytest.mark.parametrize("error", [Forbidden("denied", remedy=""), Retryable("throttled")])
def test_failed_lookup_does_not_fail_the_update(error: Exception, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_instances: Sequence[str]) -> dict[str, str]:
        raise error

    world = FakeStack()
    monkeypatch.setattr(world.instances, "list_zones", fail)
    assert "quorum" not in deploy_in_zones(world, "aaa")
