"""Test updates and rollbacks of the cluster resource when members fail, or when the cluster or its state is gone."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE
from etcd_resize.cloudformation.request import parse_request
from etcd_resize.errors import Missing, Refused, Retryable, Unfinished
from etcd_resize.handlers import health
from etcd_resize.model.identity import Identity
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.cloudformation import get_entry_identity, get_entry_instance
from tests.support.fakes.stacks.stack import FakeStack


def fail_all_members(world: FakeStack) -> None:
    """Make all members fail at the same time."""
    world.etcd.down.update(member.id for member in world.etcd.members)


def test_update_and_rollback_fail_fast_if_all_members_die() -> None:
    world = FakeStack()
    members = world.create_cluster(1)
    new = world.launch_member("etcd-2")
    world.call_after_change("add http://10.0.0.3:2380", lambda: fail_all_members(world))
    begin = world.clock.now
    with pytest.raises(Refused, match="no endpoint answers"):
        world.send_cluster_event([*members, new], "grow")
    world.send_cluster_event(members, "back")
    assert world.clock.now - begin <= world.boot_seconds + 90


def test_voter_that_dies_during_promotion_keeps_its_instance() -> None:
    """Regression test from ``make faults``: the rollback terminated the voter, and the quorum was lost for good."""
    world = FakeStack(boot_seconds=5)
    members = world.create_cluster(1)
    new = world.launch_member("etcd-2")
    world.call_after_change("promote etcd-2", lambda: world.etcd.down.add(world.etcd.voters[-1].id))
    with pytest.raises(Refused):
        world.send_cluster_event([*members, new], "grow")
    world.send_cluster_event(members, "back")
    world.terminate(new)
    assert new.rpartition("/")[2] in world.machines
    world.etcd.down.clear()
    world.send_cluster_event(members, "again")
    assert world.list_member_names() == ["etcd-1"]


@pytest.mark.parametrize("allowed", [True, False])
def test_rollback_that_would_lose_quorum_protects_the_new_voter_or_fails(
    monkeypatch: pytest.MonkeyPatch, *, allowed: bool
) -> None:
    """CloudFormation would terminate the new voter next, which has the only data if the old voter is lost."""
    world = FakeStack(boot_seconds=5, settings={"ProtectMachines": "false"})
    members = world.create_cluster(1)
    new = world.launch_member("etcd-2")
    world.call_after_change("promote etcd-2", lambda: world.etcd.down.add(world.etcd.voters[0].id))
    with pytest.raises(Refused):
        world.send_cluster_event([*members, new], "grow")
    if allowed:
        world.send_cluster_event(members, "back")
        world.terminate(new)
        assert world.list_member_names() == ["etcd-1", "etcd-2"]
    else:
        monkeypatch.setattr(world.instances, "protect", Mock(side_effect=Refused("EC2 is away", remedy="")))
        with pytest.raises(Refused, match=r"etcd-2 may still vote: fix this, then run etcd-resize repair$"):
            world.send_cluster_event(members, "back")
    world.etcd.down.clear()
    world.send_cluster_event(members, "next")
    world.terminate(new)
    assert world.list_member_names() == ["etcd-1"]
    assert not world.instances.protected


def test_growth_succeeds_after_a_rolled_back_growth_and_protects_only_the_voters() -> None:
    """Kill etcd-4 after it has become a voter, so that the rollback must remove and unprotect it."""
    world = FakeStack()
    world.resize(3)
    world.call_after_change("promote etcd-4", lambda: world.kill(4))
    failed = world.deploy(5)
    assert failed.status == "UPDATE_ROLLBACK_COMPLETE"
    assert "etcd-4" in failed.reason
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]

    world.etcd.history = []  # This removes the callback, which would also kill the next etcd-4.
    world.resize(5)
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3", "etcd-4", "etcd-5"]
    assert {voter.peer_urls[0] for voter in world.etcd.voters} == {
        get_entry_identity(entry).peer_url for entry in world.member_entries
    }
    assert world.instances.protected == {get_entry_instance(entry) for entry in world.member_entries}


SMALL_QUOTA_BYTES, LARGE_QUOTA_BYTES = 10**8, 2 * 10**8


def raise_quota_and_roll_back(size: int, cancel_after: str = "") -> tuple[FakeStack, list[str]]:
    """Replace all members of a full cluster with members that have a larger quota, then roll back.

    ``size`` is the database size in bytes. ``cancel_after`` is the change after which the update is cancelled; by
    default, all changes are made. Return the stack and its desired members from before the update.
    """
    world = FakeStack()
    world.resize(3, QuotaBackendBytes=str(SMALL_QUOTA_BYTES))
    world.etcd.size, world.etcd.alarms = size, ("NOSPACE on etcd-1",)
    before, settings = world.member_entries, world.settings
    world.send_settings_event(QuotaBackendBytes=str(LARGE_QUOTA_BYTES), AutomaticReplacement="1-all")
    new = [world.create_member(number, before) for number in (1, 2, 3)]
    world.call_after_change(cancel_after, Mock(side_effect=KeyboardInterrupt))
    with suppress(KeyboardInterrupt):
        world.reconcile(new)
    world.etcd.history = []
    world.roll_back_settings(settings)
    world.reconcile(before)
    world.delete_obsolete_members(new)
    return world, before


def test_rollback_restores_members_removed_from_full_cluster() -> None:
    """Regression test: the NOSPACE alarm kept them out, so the stack did not know most members of its cluster."""
    world, before = raise_quota_and_roll_back(SMALL_QUOTA_BYTES - 1, "remove etcd-2")
    assert {member.peer_urls[0] for member in world.etcd.members} == {
        get_entry_identity(entry).peer_url for entry in before
    }


def test_members_that_a_rollback_could_not_bring_back_join_in_the_next_update() -> None:
    world = FakeStack()
    world.resize(3)
    before = world.member_entries
    new = [world.create_member(number, before) for number in (1, 2, 3)]
    world.reconcile(new)
    world.etcd.alarms = ("CORRUPT on etcd-1",)
    world.reconcile(before)
    world.etcd.alarms = ()
    world.reconcile(before)
    assert {member.peer_urls[0] for member in world.etcd.members} == {
        get_entry_identity(entry).peer_url for entry in before
    }


def test_update_of_a_setting_completes_the_incomplete_rollback_of_a_shrink() -> None:
    world = FakeStack()
    world.resize(3)
    before = world.member_entries
    world.reconcile(before[:1])
    world.etcd.alarms = ("CORRUPT on etcd-1",)
    world.roll_back_cluster(before)
    assert world.list_member_names() == ["etcd-1"]
    world.etcd.alarms = ()
    world.resize(3, StabilizationSeconds="1")
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]


def test_members_with_small_quota_do_not_rejoin_larger_database() -> None:
    """Regression test: the update after the rollback brought the old members back, and etcd refused all writes."""
    world, _ = raise_quota_and_roll_back(SMALL_QUOTA_BYTES + 1)
    members = [*world.etcd.members]
    report = health.check_cluster_health(world.stack())
    assert report
    assert len(report.unexpected_members) == 3
    refused = world.deploy(4)
    assert "increase it for all members" in refused.reason
    assert "start 4" not in world.event_summaries
    refused = world.deploy(4, QuotaBackendBytes=str(LARGE_QUOTA_BYTES), Replace1="green")
    assert f"QuotaBackendBytes is {SMALL_QUOTA_BYTES}, so etcd would stop all writes" in refused.reason
    assert world.etcd.members == members
    world.resize(
        3, QuotaBackendBytes=str(LARGE_QUOTA_BYTES), Replace1="green", Replace2="green", Replace3="green"
    )
    assert not {member.id for member in members} & {member.id for member in world.etcd.members}


def test_foreign_cluster_at_same_addresses_is_not_changed() -> None:
    world = FakeStack()
    members = world.create_cluster(1)
    world.etcd.cluster_id = 0xABC
    with pytest.raises(
        Refused, match=r"^the endpoints belong to the cluster abc, but etcd is \w+: if members were"
    ):
        world.send_cluster_event([*members, world.launch_member("etcd-2")], "grow")
    assert len(world.etcd.members) == 1


@pytest.mark.parametrize("url", ["http://10.0.0.2:2379", "http://etcd-1.example.org:2379"])
def test_member_with_changed_peer_port_keeps_its_data(url: str) -> None:
    """Regression test: after ``etcdctl member update``, a resize treated the member as new and moved its data away."""
    world = FakeStack()
    members = world.create_cluster(1)
    (member,) = world.etcd.members
    world.etcd.members = [replace(member, peer_urls=(url,))]
    machine = world.machines[members[0].partition("/")[2]]
    order = machine.join_command
    update = f"etcdctl member update {member.id:x} --peer-urls=http://10.0.0.2:2380$"
    with pytest.raises(Refused, match=update):
        world.send_cluster_event([*members, world.launch_member("etcd-2")], "grow")
    assert machine.join_command == order
    world.send_cluster_event(members, "back")
    world.settings["ClusterSize"] = "2"
    with pytest.raises(Refused, match=update):
        world.send_settings_event("Update")
    world.etcd.members = [member]
    world.settings["ClusterSize"] = "1"
    world.resize(2)


def test_only_one_instance_bootstraps_the_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first instance received the bootstrap command, and the function cannot tell whether it has data."""
    world = FakeStack(boot_seconds=5)
    first, other = world.launch_member("etcd-1"), world.launch_member("etcd-1")
    machine = world.machines[first.rpartition("/")[2]]

    def lose_instance_and_time_out(identity: Identity, _: str) -> None:
        del world.machines[first.rpartition("/")[2]]
        raise Retryable(f"cannot configure {identity.name}: no answer in time")

    monkeypatch.setattr(world, "send_command", lose_instance_and_time_out)
    with pytest.raises(Refused, match=r"^etcd-1 had answered, but has fallen silent"):
        world.send_cluster_event([first], "create", "Create")
    monkeypatch.undo()
    with pytest.raises(Refused, match=rf"^{first} may have started this cluster already"):
        world.send_cluster_event([other], "again")
    world.machines[first.rpartition("/")[2]] = machine
    world.send_cluster_event([first], "back")
    assert world.list_member_names() == ["etcd-1"]


def test_update_fails_fast_if_quorum_is_lost_during_data_transfer() -> None:
    """Regression test: the update failed only after an hour, and the cluster could not be repaired until then."""
    world = FakeStack(boot_seconds=5)
    members = world.create_cluster(3)
    world.data_seconds = 10_000
    world.call_after_change("add http://10.0.0.5:2380", lambda: (world.kill(1), world.kill(2)))
    begin = world.clock.now
    with pytest.raises(Refused, match="the cluster has no quorum: 1 of 3 voting members answer"):
        world.send_cluster_event([*members, world.launch_member("etcd-4")], "grow")
    world.send_cluster_event(members, "back")
    assert world.clock.now - begin < 120


def test_slow_data_transfer_is_awaited_without_second_join() -> None:
    """The transfer may outlast the function's timeout, in which case Lambda retries the event."""
    world = FakeStack(boot_seconds=5, data_seconds=1000)
    members = world.create_cluster(1)
    grown = [*members, world.launch_member("etcd-2")]
    with pytest.raises(Unfinished, match="etcd-2 has joined, and is receiving its data"):
        world.send_cluster_event(grown, "grow")
    world.clock.sleep(60)
    world.send_cluster_event(grown, "grow")
    assert world.list_member_names() == ["etcd-1", "etcd-2"]
    assert [line.split()[0] for line in world.etcd.history] == ["add", "promote"]


def test_rejected_join_command_fails_update_with_its_reason(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = FakeStack()
    members = world.create_cluster(1)

    def refuse(identity: Identity, _: str) -> None:
        raise Retryable(f"cannot configure {identity.name}: refused: the old data cannot be moved away")

    monkeypatch.setattr(world, "send_command", refuse)
    begin = world.clock.now
    with pytest.raises(
        Refused,
        match=r"^cannot configure etcd-2: refused: the old data cannot be moved away",
    ):
        world.send_cluster_event([*members, world.launch_member("etcd-2")], "grow")
    assert world.clock.now - begin <= world.boot_seconds + 40
    assert world.etcd.members == world.etcd.voters


def test_flapping_members_are_awaited() -> None:
    world = FakeStack(boot_seconds=5, settings={"StabilizationSeconds": "40"})
    members = world.create_cluster(2)
    away = world.etcd.voters[0].id
    begin = world.clock.now

    def tick() -> None:
        seconds = world.clock.now - begin
        world.etcd.down = {away} if seconds < 100 and seconds % 35 < 1 else set()

    world.clock.ticks.append(tick)
    world.send_cluster_event([*members, world.launch_member("etcd-3")], "grow")
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]


def test_unhealthy_moment_restarts_the_stabilization() -> None:
    world = FakeStack(settings={"StabilizationSeconds": "20"})
    members = world.create_cluster(5)
    flapping, since = world.etcd.voters[1].id, dict[int, float]()

    def fail_briefly_after_the_first_removal() -> None:
        since.setdefault(len(world.etcd.voters), world.clock.now)
        world.etcd.down = {flapping} if 10 <= world.clock.now - since.get(4, world.clock.now) < 16 else set()

    world.clock.ticks.append(fail_briefly_after_the_first_removal)
    world.send_cluster_event(members[:2], "shrink")
    assert since[3] - since[4] >= 16 + 20


def test_shrink_back_to_the_earlier_members_is_refused_like_any_other() -> None:
    """Only a rollback may remove members while one that stays is unhealthy."""
    world = FakeStack()
    members = world.create_cluster(3)
    world.resize(5)
    world.kill(2)
    with pytest.raises(Refused, match=r"etcd-2 .* is not healthy"):
        world.send_cluster_event(members, "shrink")
    assert len(world.etcd.voters) == 5


def test_removals_are_spaced_by_stabilization_time() -> None:
    world = FakeStack(settings={"StabilizationSeconds": "5"})
    members = world.create_cluster(4)
    since = dict[int, float]()
    world.clock.ticks.append(lambda: since.setdefault(len(world.etcd.voters), world.clock.now))
    world.send_cluster_event(members[:1], "shrink")
    assert since[2] - since[3] >= 5
    assert world.clock.now - since[2] < 10, "there is no wait after the last removal"


def test_missing_state_refuses_changes() -> None:
    world = FakeStack()
    world.create_cluster(2)
    lost = world.bucket.states.pop(events.STATE_PREFIX)
    advice = "the bucket has no etcd/stacks/etcd/state.json: run etcd-resize repair"
    with pytest.raises(Refused, match=advice):
        world.send_cluster_event([*world.member_entries, world.launch_member("etcd-3")], "grow")
    assert world.bucket.states == {}
    world.bucket.states[events.STATE_PREFIX] = lost
    world.resize(3)


def test_update_takes_no_lock_if_the_state_was_just_deleted() -> None:
    """The lock would store an empty state, in which the members seem to belong to another stack."""
    world = FakeStack()
    properties = events.build_cluster_properties(world.create_cluster(1))
    event = events.build_event("Update", CLUSTER_RESOURCE_TYPE, properties, physical_id="etcd/cluster")
    del world.bucket.states[events.STATE_PREFIX]
    with pytest.raises(Missing):
        world.stack().acquire_lock(parse_request(event))
    assert events.STATE_PREFIX not in world.bucket.states


def test_update_whose_state_is_deleted_midway_fails_instead_of_falling_silent() -> None:
    world = FakeStack()
    members = world.create_cluster(3)
    world.call_after_change("snapshot etcd-2", lambda: world.bucket.states.pop(events.STATE_PREFIX))
    with pytest.raises(Missing):
        world.send_cluster_event(members[:2])
    assert len(world.etcd.voters) == 3


def test_rollback_restores_the_settings_although_the_state_is_missing() -> None:
    world = FakeStack()
    world.resize(1)
    settings = world.settings
    world.send_settings_event(ProtectMachines="false")
    del world.bucket.states[events.STATE_PREFIX]
    world.roll_back_settings(settings)
    assert world.stack().settings.protect


def test_rollback_of_the_settings_withdraws_the_trust_in_a_new_ca() -> None:
    world = FakeStack(settings={"Tls": "on"})
    world.resize(1)

    def read_ca_bundle() -> str:
        authority = world.stack().authority
        assert authority
        return authority.get_ca_bundle()

    settings, bundle = world.settings, read_ca_bundle()
    world.send_settings_event(TlsAuthorities="1,2")
    assert read_ca_bundle() != bundle
    world.roll_back_settings(settings)
    assert read_ca_bundle() == bundle


def test_growth_ends_only_after_the_new_voter_has_been_stable() -> None:
    world, promoted_at = FakeStack(settings={"StabilizationSeconds": "30"}), list[float]()
    world.resize(1)
    world.call_after_change("promote etcd-2", lambda: promoted_at.append(world.clock.now))
    world.resize(2)
    assert world.clock.now - promoted_at[0] >= 30
