"""Test what a Delete saves if the cluster has no quorum, and when it then lets the instances go."""

from __future__ import annotations

from dataclasses import replace
from itertools import chain, repeat
from unittest.mock import DEFAULT, Mock

import pytest

from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE
from etcd_resize.errors import FAILED_DELETION_REMEDY, Refused, Retryable
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.health.history import HealthHistory
from etcd_resize.model.membership import Health, Member
from etcd_resize.model.records import RecoveryRecord
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.model.specs import RestoreSnapshot
from etcd_resize_cli.deletion.unsaved_data import find_last_snapshot_time
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.cloudformation import get_entry_instance
from tests.support.fakes.stacks.stack import FakeStack


class Outage(FakeStack):
    """A stack of five unprotected members, whose answers a test can change."""

    def __init__(self) -> None:
        super().__init__()
        self.resize(5, ProtectMachines="false")
        self.clock.sleep(3600)
        self.instance_ids = [*map(get_entry_instance, self.member_entries)]

    def keep_only(self, *revisions: int | None, leader: int = 0) -> None:
        """Give the first members these revisions, and terminate the other instances.

        For None, etcd hangs, and its agent finds older data than any snapshot has.
        """
        for instance, revision in zip(self.instance_ids, revisions, strict=False):
            self.machines[instance].revision = revision or 1
        revision_by_id = {
            member.id: revision for member, revision in zip(self.etcd.members, revisions, strict=False)
        }
        self.etcd.down = {member.id for member in self.etcd.members if not revision_by_id.get(member.id)}
        self.instances.terminated.update(self.instance_ids[len(revisions) :])
        get_health = self.etcd.get_health

        def get_health_with_revision(member: Member) -> Health:
            health = get_health(member)
            return replace(
                health, revision=revision_by_id.get(member.id) or 0, leader=leader or health.leader
            )

        self.etcd.get_health = get_health_with_revision

    def silence_agents(self) -> None:
        for machine in self.machines.values():
            machine.is_silent = True

    def add_snapshot(
        self, revision: int, age: float = 600, pattern: str = "{time}-r{revision}-etcd-1"
    ) -> str:
        name = pattern.format(
            time=snapshot_names.format_name_prefix(self.clock.time() - age, last=False), revision=revision
        )
        uri = self.bucket.upload_snapshot("etcd", name, [b"data"])
        self.bucket.restorations[uri] = RestoreSnapshot(uri, "", 4, revision=revision)
        return name

    def record_divergence(self, snapshot: str) -> None:
        divergence = Divergence("etcd-1", self.instance_ids[0], "ahead", revision=9, snapshot=snapshot)
        history = HealthHistory(self.etcd.cluster_id, divergences=(divergence,))
        self.bucket.write_health_history(events.STATE_PREFIX, history)

    def send_delete(self) -> None:
        self.send_cluster_event(self.member_entries, "delete", "Delete")

    def assert_accepted(self) -> None:
        self.send_delete()
        assert (self.stack().state.deleting, self.instances.protected) == (True, set())

    def assert_refused(self, reason: str) -> None:
        with pytest.raises(Refused, match=reason) as refusal:
            self.send_delete()
        assert str(refusal.value).endswith(FAILED_DELETION_REMEDY)
        assert self.instances.protected >= {*self.instance_ids} - self.instances.terminated
        assert not self.stack().state.deleting

    @property
    def last_snapshots(self) -> list[str]:
        return [uri.rpartition("/")[2] for uri in self.bucket.snapshots if "/last-" in uri]


@pytest.fixture
def world() -> Outage:
    return Outage()


def test_cluster_that_may_serve_unseen_is_kept_with_its_newest_snapshot(world: Outage) -> None:
    """Regression test: five seconds of silence counted as a lost quorum."""
    hourly = world.add_snapshot(5)
    world.etcd.hidden.update(member.id for member in world.etcd.members)
    world.assert_refused("may be serving clients")
    assert world.last_snapshots == [f"last-{hourly}"]


def test_cluster_that_is_too_slow_for_the_functions_is_kept(world: Outage) -> None:
    world.keep_only(7, 7, 7, 7, 7, leader=world.etcd.leader)
    world.etcd.elects_at = float("inf")
    world.assert_refused("may be serving clients")


def test_booting_members_are_protected_until_they_give_a_final_snapshot(
    world: Outage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """EC2 does not show the new protection yet when it is lifted again."""
    monkeypatch.setattr(world.instances, "is_protected", lambda _: False)
    world.etcd.down.update(member.id for member in world.etcd.members)
    booted_at = world.clock.now + 110

    def boot() -> None:
        if world.etcd.down and world.clock.now >= booted_at:
            assert world.instances.protected == {*world.instance_ids}
            world.etcd.down.clear()

    world.clock.ticks.append(boot)
    world.assert_accepted()
    assert find_last_snapshot_time(world.stack().state, world.bucket.snapshots)


def test_quorum_that_returns_while_a_member_is_saved_gives_a_final_snapshot(world: Outage) -> None:
    world.keep_only(7, 7, None)
    world.call_after_change("snapshot etcd-1", lambda: world.etcd.down.discard(world.etcd.members[2].id))
    world.assert_accepted()
    assert [*map(snapshot_names.is_partial, world.last_snapshots)] == [True, False]


def test_newest_survivor_is_saved_but_proves_nothing(world: Outage) -> None:
    world.add_snapshot(5)
    world.keep_only(6, 7)
    world.assert_accepted()
    (name,) = world.last_snapshots
    assert name.endswith("-etcd-2")
    assert find_last_snapshot_time(world.stack().state, world.bucket.snapshots) is None
    assert not any(machine.stopped for machine in world.machines.values())


def test_snapshot_that_is_newer_than_the_survivor_is_copied_but_proves_nothing(world: Outage) -> None:
    hourly = world.add_snapshot(9)
    world.keep_only(7)
    world.assert_accepted()
    assert world.last_snapshots == [f"last-{hourly}"]
    assert find_last_snapshot_time(world.stack().state, world.bucket.snapshots) is None


@pytest.mark.parametrize("pattern", ["last-{time}-manual", "last-partial-{time}-r9-etcd-1"])
def test_copy_of_an_older_snapshot_does_not_follow_data_that_was_saved_earlier(
    world: Outage, pattern: str
) -> None:
    world.add_snapshot(5)
    saved = world.add_snapshot(9, 60, pattern)
    world.keep_only(None)
    world.assert_accepted()
    assert world.last_snapshots == [saved]


def test_damaged_snapshot_is_passed_over(world: Outage, monkeypatch: pytest.MonkeyPatch) -> None:
    intact, damaged = world.add_snapshot(5, 900), world.add_snapshot(9)
    store = world.bucket.verify_and_store_snapshot

    def store_unless_damaged(cluster: str, name: str, *arguments: object) -> str:
        if damaged in name:
            raise Retryable("wrong checksum")
        return store(cluster, name, *arguments)

    monkeypatch.setattr(world.bucket, "verify_and_store_snapshot", store_unless_damaged)
    world.keep_only(None)
    world.assert_accepted()
    assert world.last_snapshots == [f"last-{intact}"]


@pytest.mark.parametrize("hourly_revision", [6, 7])
def test_survivor_that_cannot_be_saved_is_kept_if_it_is_newer(
    world: Outage, monkeypatch: pytest.MonkeyPatch, hourly_revision: int
) -> None:
    hourly = world.add_snapshot(hourly_revision)
    world.keep_only(7)
    world.silence_agents()
    monkeypatch.setattr(ProxyGateway, "copy", Mock(side_effect=Retryable("reset")))
    if hourly_revision < 7:
        world.assert_refused(r"etcd-1 may have newer data than any snapshot \(reset\)")
    else:
        world.assert_accepted()
    assert world.last_snapshots == [f"last-{hourly}"]


@pytest.mark.parametrize("has_agent", [False, True])
def test_survivor_that_serves_only_its_metrics_is_saved_or_kept(
    world: Outage, monkeypatch: pytest.MonkeyPatch, *, has_agent: bool
) -> None:
    """With a password, the functions learn no revision, because a login needs a quorum."""
    world.add_snapshot(9)
    world.keep_only(10)
    monkeypatch.setattr(ProxyGateway, "examine_with_statuses", Mock(side_effect=Retryable("cannot log in")))
    if has_agent:
        world.assert_accepted()
        assert world.last_snapshots[-1].endswith("-r10-etcd-1")
    else:
        world.silence_agents()
        world.assert_refused("etcd-1 may have newer data")


@pytest.mark.parametrize("has_discarded_snapshot", [False, True])
def test_instance_with_the_only_copy_is_kept(world: Outage, *, has_discarded_snapshot: bool) -> None:
    if has_discarded_snapshot:
        world.add_snapshot(5)
        state, version = world.bucket.read_state(events.STATE_PREFIX)
        recovery = RecoveryRecord(1, started_at=world.clock.time() - 60)
        world.bucket.write_state(events.STATE_PREFIX, replace(state, recovery=recovery), version)
    world.keep_only(None)
    world.silence_agents()
    world.assert_refused("etcd-1 may have the only copy")


def test_survivor_is_saved_and_kept_while_ec2_does_not_answer(
    world: Outage, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.keep_only(7, 7, 7)
    world.etcd.elects_at = float("inf")
    monkeypatch.setattr(
        world.instances, "get_state_and_scheduled_stop", Mock(side_effect=Refused("Unavailable", ""))
    )
    world.assert_refused("instances may be stopped: Unavailable")
    assert world.last_snapshots


def test_corrupt_survivor_is_not_the_source(world: Outage) -> None:
    world.keep_only(7, 7)
    world.etcd.alarms = (f"CORRUPT on {world.etcd.members[0].label}",)
    world.assert_accepted()
    assert world.last_snapshots[0].endswith("-etcd-2")


@pytest.mark.parametrize("snapshot", ["", "s3://bucket/etcd/snapshots/last-split.db"])
def test_diverged_member_is_not_the_source_and_is_kept_until_it_is_saved(
    world: Outage, snapshot: str
) -> None:
    world.keep_only(9, 7)
    world.record_divergence(snapshot)
    world.silence_agents()
    if snapshot:
        world.assert_accepted()
    else:
        world.assert_refused("etcd-1 may have writes that the cluster lacks")
    assert world.last_snapshots[0].endswith("-etcd-2")


def test_quorum_of_a_member_that_has_split_off_does_not_count(world: Outage) -> None:
    world.keep_only(None, None)
    world.etcd.split[world.stack().state.members[0].identity.address] = (123, 99)
    world.silence_agents()
    world.assert_refused("etcd-1 may have writes that the cluster lacks")
    assert world.last_snapshots == []


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_stack_without_instances_is_deleted_at_once(world: Outage, *, has_snapshot: bool) -> None:
    expected = [f"last-{world.add_snapshot(5)}"] if has_snapshot else []
    world.keep_only()
    began_at = world.clock.now
    world.assert_accepted()
    assert (world.last_snapshots, world.clock.now - began_at < 60) == (expected, True)


def test_failed_creation_is_rolled_back_at_once(world: Outage) -> None:
    world.etcd.hidden.update(member.id for member in world.etcd.members)
    world.stacks.stack = replace(world.stacks.stack, status="ROLLBACK_IN_PROGRESS")
    began_at = world.clock.now
    world.assert_accepted()
    assert world.clock.now - began_at < 60


@pytest.mark.parametrize("revisions", [(7,), (7, None, None, None)], ids=["lost", "unseen"])
def test_foreign_template_keeps_its_remedy(world: Outage, revisions: tuple[int | None, ...]) -> None:
    world.keep_only(*revisions)
    world.stacks.stack = replace(world.stacks.stack, status=StackStatus.UPDATE_COMPLETE_CLEANUP_IN_PROGRESS)
    with pytest.raises(Refused, match=r"another template, .* RestoreFrom=\S+last-partial-\S+ \(it may lack"):
        world.send_delete()
    assert world.instance_ids[0] in world.instances.protected


def test_stack_that_borrows_the_function_gets_no_command_for_its_owner(world: Outage) -> None:
    world.etcd.hidden.update(member.id for member in world.etcd.members)
    properties = events.build_cluster_properties(world.member_entries)
    properties["ServiceToken"] = events.FUNCTION_ARN.replace(":function:", ":function:owner-")
    with pytest.raises(Refused, match="may be serving clients") as refusal:
        world.dispatch_event(
            events.build_event("Delete", CLUSTER_RESOURCE_TYPE, properties, physical_id="etcd/cluster")
        )
    assert "etcd-resize " not in str(refusal.value)


def test_survivor_that_falls_silent_is_not_forgotten(world: Outage) -> None:
    """Its last writes are only in its log, so the file that its agent uploads lacks them."""
    world.add_snapshot(5)
    world.keep_only(900)
    world.machines[world.instance_ids[0]].revision = 899
    crashes_at = world.clock.now + 100
    world.clock.ticks.append(lambda: world.clock.now > crashes_at and world.kill(1))
    world.assert_refused("etcd-1 may have newer data")


def test_newer_member_that_appears_while_another_is_saved_is_saved_too(world: Outage) -> None:
    world.keep_only(7, 9)
    hanging = world.etcd.members[1].id
    world.etcd.down.add(hanging)
    world.call_after_change("snapshot etcd-1", lambda: world.etcd.down.discard(hanging))
    world.assert_accepted()
    assert world.last_snapshots[-1].endswith("-etcd-2")


@pytest.mark.parametrize("call", ["read_health_history", "examine_with_statuses"])
def test_missing_evidence_does_not_count_as_saved_data(
    world: Outage, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    world.add_snapshot(5)
    world.keep_only(7)
    monkeypatch.setattr(
        ProxyGateway if hasattr(ProxyGateway, call) else world.bucket,
        call,
        Mock(side_effect=Refused("broken", "")),
    )
    world.assert_refused("the members' data is unknown: broken")


@pytest.mark.parametrize("call", ["list_snapshot_uris", "describe_snapshot", "verify_and_store_snapshot"])
def test_one_error_of_s3_does_not_lose_the_newest_snapshot(
    world: Outage, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    world.add_snapshot(5, 900)
    newest = world.add_snapshot(9)
    world.keep_only(None)
    effects = chain([Refused("SlowDown", "")], repeat(DEFAULT))
    monkeypatch.setattr(world.bucket, call, Mock(wraps=getattr(world.bucket, call), side_effect=effects))
    world.assert_accepted()
    assert world.last_snapshots == [f"last-{newest}"]
