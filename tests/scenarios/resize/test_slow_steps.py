"""Test updates and deletions whose steps take as long as they do with a large database."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

import pytest

from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import InstanceStatus
from tests.support.fakes.durations import PROFILES, SUPPORTED_PROFILES, list_slow_cases
from tests.support.fakes.recovery.recovery_steps import count_writes, create_slow_stack

pytestmark = pytest.mark.usefixtures("rare_polls")


def select_members(*numbers: int) -> dict[str, str]:
    return {f"Replace{number}": "new" for number in numbers}


@pytest.mark.parametrize(("profile", "size"), list_slow_cases(in_ci=("8GiB", 3)))
def test_all_members_are_replaced_and_upgraded_in_one_update(profile: str, size: int) -> None:
    world = create_slow_stack(size, PROFILES[profile], EtcdVersion="3.5.37", Tls="on")
    world.resize(size, EtcdVersion="3.6.17", **select_members(*range(1, size + 1)))
    assert [world.etcd.versions[member.id] for member in world.etcd.members] == ["3.6.17"] * size
    assert count_writes(world) == 2


@pytest.mark.long
@pytest.mark.parametrize("profile", SUPPORTED_PROFILES)
def test_cluster_grows_to_seven_members_and_shrinks_to_one(profile: str) -> None:
    world = create_slow_stack(1, PROFILES[profile])
    for size in (7, 1):
        world.resize(size)
        assert len(world.etcd.running_voters) == len(world.etcd.members) == size


@pytest.mark.parametrize(("profile", "size"), list_slow_cases(in_ci=("8GiB", 3)))
def test_deletion_waits_for_the_last_snapshot(profile: str, size: int) -> None:
    world = create_slow_stack(size, PROFILES[profile])
    world.delete()
    assert [line.split()[0] for line in world.etcd.history] == ["snapshot"]
    assert not world.hosts


@pytest.mark.parametrize(
    "catch_up_seconds",
    [
        pytest.param(820, id="during the snapshot", marks=pytest.mark.ci),
        pytest.param(1000, id="during a join", marks=pytest.mark.long),
    ],
)
def test_update_that_reaches_the_time_limit_advises_smaller_ones(catch_up_seconds: int) -> None:
    world = create_slow_stack(3, replace(PROFILES["8GiB-tight"], catch_up=catch_up_seconds))
    old_ids = {member.id for member in world.etcd.members}
    reason = world.deploy(3, **select_members(1, 2, 3)).reason
    assert "45 minutes" in reason
    assert "change fewer members in one update" in reason
    assert {member.id for member in world.etcd.members} == old_ids
    for number in (1, 2, 3):
        world.resize(3, **select_members(number))
    assert old_ids.isdisjoint(member.id for member in world.etcd.members)


def test_missed_poll_in_a_repeated_event_does_not_roll_back(monkeypatch: pytest.MonkeyPatch) -> None:
    world = create_slow_stack(1, replace(PROFILES["8GiB"], catch_up=800))
    get_statuses, missed_polls = world.get_statuses, list[Identity]()

    def miss_one_poll(identities: Iterable[Identity]) -> Mapping[Identity, InstanceStatus]:
        statuses = dict(get_statuses(identities))
        for identity in statuses:
            if identity.name == "etcd-3" and not missed_polls and world.state.lock.attempt == 2:
                statuses[identity], world.data_seconds = InstanceStatus(), 0
                missed_polls.append(identity)
        return statuses

    monkeypatch.setattr(world, "get_statuses", miss_one_poll)
    world.resize(3)
    assert missed_polls
