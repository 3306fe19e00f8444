"""Follow the advice of ``status`` after members have diverged, with the real command and functions in memory."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Refused, Retryable
from etcd_resize.gate import DisruptionGate
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.maintenance.healing import heal_dead_member
from etcd_resize.maintenance.report.document import serialize_report
from etcd_resize.model.formats.serialization import to_dict
from etcd_resize.model.health.divergence import IsolationRequest
from etcd_resize.model.health.history import HealthHistory
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.recovery.snapshot_names import is_split_snapshot
from etcd_resize.recovery.isolation import handle_isolation_request
from etcd_resize_cli.deployment.messages.risks import describe_data_risk
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from etcd_resize_cli.diagnosis.situation import Situation
from tests.support.account import advice
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.account.terminal import CommandFailedError
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.builders.situations import parse_situation
from tests.support.fakes.recovery.simulated_recovery import Database, Host, SimulatedStack
from tests.support.fakes.stacks.cloudformation import get_entry_instance

LONE_WRITE = -1.0
"""A write that only a diverged member has."""


class DivergingStack(SimulatedStack):
    """A simulated stack whose members can be restored or forced by hand."""

    def __init__(self, size: int = 3) -> None:
        super().__init__()
        self.resize(size)
        self.write()
        self.account = SimulatedCluster(self).account
        store_snapshot = self.bucket.verify_and_store_snapshot

        def store_snapshot_with_content(
            cluster: str, name: str, uris: list[str], version: str, md5: str = ""
        ) -> str:
            uri = f"s3://bucket/{store_snapshot(cluster, name, uris, version, md5)}"
            if is_split_snapshot(name):
                self.files[name] = self.files[uris[0].rpartition("/")[2]]
                self.bucket.restorations[uri] = replace(
                    self.bucket.restorations[uris[0]], uri=uri, members=("etcd-1@10.0.0.2",)
                )
            return uri

        self.bucket.verify_and_store_snapshot = store_snapshot_with_content  # type: ignore[method-assign]

    def get_host(self, number: int) -> Host:
        host = self.find_host(number)
        assert host
        return host

    def get_instance(self, number: int) -> str:
        return get_entry_instance(self.member_entries[number - 1])

    def add_lone_write(self, number: int, cluster_id: int) -> None:
        """Give a member five more revisions than the others, as a member of this cluster."""
        host = self.get_host(number)
        host.machine.revision += 5
        host.database = Database(cluster_id, host.machine.revision, host.database.writes | {LONE_WRITE})

    def restore_by_hand(self, *numbers: int, together: bool = False) -> None:
        for number in numbers:
            self.add_lone_write(number, 0xBAD if together else 0xBAD0 + number)
        self.synchronize()

    def force_first_member(self) -> None:
        """Make etcd-1 the only member, although the others have a write that it has missed."""
        for number in range(2, len(self.member_entries) + 1):
            self.add_lone_write(number, self.etcd.cluster_id)
            self.get_host(number).has_crashed = True
        del self.etcd.members[1:]
        self.synchronize()

    def remove_by_hand(self, *numbers: int) -> None:
        """Remove members as ``etcdctl member remove`` does. Their etcd exits, and the others keep writing."""
        names = {f"etcd-{number}" for number in numbers}
        for number in numbers:
            self.get_host(number).has_crashed = True
        self.etcd.members[:] = [member for member in self.etcd.members if member.name not in names]
        self.etcd.elect_leader()
        self.synchronize()
        self.write()

    def synchronize(self) -> None:
        super().synchronize()
        self.etcd.split = {
            host.machine.identity.address: (host.database.cluster_id, host.database.revision)
            for host in self.hosts.values()
            if host.runs_etcd and host.database.cluster_id not in {0, self.etcd.cluster_id}
        }

    def get_statuses(self, identities: Iterable[Identity]) -> Mapping[Identity, InstanceStatus]:
        exited = {host.machine.identity: host for host in self.hosts.values() if host.has_crashed}
        statuses = super().get_statuses(identities)
        return {
            identity: replace(status, joined=True, database_revision=exited[identity].database.revision)
            if identity in exited and status.is_known
            else status
            for identity, status in statuses.items()
        }

    def send_command(self, identity: Identity, text: str) -> None:
        exited = [host for host in self.hosts.values() if host.has_crashed]
        super().send_command(identity, text)
        for host in exited if text.startswith("REST\n") else ():
            host.has_crashed = not host.machine.stopped

    def run_health_checks(self, minutes: int) -> str:
        """Run the scheduled check with healing once a minute, and return what healing does last."""
        for _ in range(minutes):
            self.clock.sleep(60)
            report = check_cluster_health(self.stack())
            assert report
            status = heal_dead_member(self.stack(), report, 300.0)
        return status.step_text

    def observe(self) -> Situation:
        return advice.run_status(self.account)[1].situation

    def format_status(self) -> str:
        return self.account.run("etcd-resize status").stdout

    def get_next_command(self) -> str:
        return advice.find_advice(self.format_status())

    def run(self, line: str) -> bool:
        """Run a line of commands that ``status`` has printed. A repair may leave work for the next command."""
        for command in line.split(" && "):
            if error := self.account.run(command).error:
                raise CommandFailedError(error)
        return True

    def follow_advice(self) -> list[str]:
        """Run the command after ``Next:`` until there is none, and return the subcommands."""
        return [line.split()[1] for line in advice.follow_advice(self.format_status, self.run)]

    def choose(self, side: str) -> None:
        """Run the command that ``status`` offers for this side."""
        (command,) = re.findall(rf"To continue with the data of {side}.*, run: (.*)", self.format_status())
        self.run(command)

    def shrink_as_offered(self) -> None:
        """Run the command that ``status`` offers to a user who has removed members on purpose."""
        (command,) = re.findall(r"member remove, and want only one member, run: (.*)", self.format_status())
        self.run(command)

    def list_saved_members(self) -> list[str]:
        """Return the members of which the bucket has a database with the write that only they had."""
        saved = (
            name for name in self.files if is_split_snapshot(name) and LONE_WRITE in self.files[name].writes
        )
        return sorted(name[name.index("etcd-") :] for name in saved)

    def has_lone_write(self) -> bool:
        assert self.observe().is_healthy
        database = self.read_database()
        assert database
        return LONE_WRITE in database.writes


def test_advice_saves_a_restored_member_before_it_is_replaced() -> None:
    world = DivergingStack()
    world.restore_by_hand(1)

    status = world.format_status()

    assert status.startswith("etcd works, but something is wrong: 2 of 3 members are healthy.")
    assert re.search(r"etcd-1 has split off into another cluster .* revision 106.* at revision 101", status)
    assert not re.search("firewall|ExistingEndpoints|restart", status)
    assert world.follow_advice() == ["repair", "replace"]
    assert world.list_saved_members() == ["etcd-1"]
    assert not world.has_lone_write()


def test_only_the_diverged_members_that_the_user_has_confirmed_are_stopped() -> None:
    world = DivergingStack(5)
    world.restore_by_hand(4, 5)
    request = to_dict(IsolationRequest(STATE_PREFIX, ("etcd-5",)))
    assert [*handle_isolation_request(world.create_services(), request, world.budget)] == ["etcd-5"]
    assert world.get_host(4).runs_etcd


def test_diverged_member_is_not_stopped_if_the_gate_refuses(monkeypatch: pytest.MonkeyPatch) -> None:
    world = DivergingStack()
    world.restore_by_hand(1)
    monkeypatch.setattr(DisruptionGate, "admit", Mock(side_effect=Retryable("the lock was taken over")))
    with pytest.raises(CommandFailedError, match="the lock was taken over"):
        world.run("etcd-resize repair")
    assert world.get_host(1).runs_etcd


def test_majority_keeps_getting_snapshots_but_a_minority_gets_none() -> None:
    world = DivergingStack()
    world.restore_by_hand(1)
    assert run_maintenance_action(world.stack(), {"action": "snapshot"}, 60)["Source"] != "etcd-1"

    for number, reason in ((2, "no quorum"), (3, "no majority agrees")):
        world.restore_by_hand(number)
        with pytest.raises(CommandFailedError, match=reason):
            world.run("etcd-resize snapshot")


def test_saved_database_is_recorded_although_a_health_check_writes_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = DivergingStack()
    world.restore_by_hand(1)
    histories, write_history, results = world.bucket.health_histories, world.bucket.write_health_history, []

    def write_after_rival(prefix: str, history: HealthHistory) -> bool:
        if not any(divergence.snapshot for divergence in history.divergences):
            return write_history(prefix, history)
        if not results:
            histories[prefix] = HealthHistory(history.cluster_id)
        results.append(write_history(prefix, history))
        return results[-1]

    monkeypatch.setattr(world.bucket, "write_health_history", write_after_rival)
    world.run("etcd-resize repair")
    assert results[:2] == [False, True]


def test_healing_leaves_a_split_member_alone_even_after_it_has_gone_silent() -> None:
    world = DivergingStack()
    world.restore_by_hand(1)
    world.run_health_checks(1)
    instance = world.get_instance(1)
    world.set_power(instance, is_powered=False)

    assert "etcd-1 may have writes that the cluster lacks" in world.run_health_checks(7)

    assert world.instances.power_actions == []
    assert not world.stacks.updates
    with pytest.raises(CommandFailedError, match="the agent of etcd-1 does not answer"):
        world.run("etcd-resize repair")
    world.destroy(instance)
    assert world.get_next_command() == "etcd-resize replace etcd-1"


@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("update", [{"size": 1}, {"size": 5}, {"size": 3, "Replace2": "new"}])
def test_no_update_discards_the_data_that_a_forced_member_lacks(size: int, update: dict[str, Any]) -> None:
    world = DivergingStack(size)
    world.force_first_member()
    instances = {*world.hosts}

    deployment = world.deploy(**update)

    assert "may have writes that the cluster lacks" in deployment.reason
    assert {*world.hosts} == instances
    assert LONE_WRITE in world.get_host(2).database.writes


@pytest.mark.parametrize("removed", [(2, 3), (1, 2)])
def test_advice_finishes_a_shrink_that_began_with_removals_by_hand(removed: tuple[int, ...]) -> None:
    world = DivergingStack()
    world.remove_by_hand(*removed)
    database = world.read_database()
    first_instance = world.get_instance(1)

    refusal = world.account.run("etcd-resize resize 1").error

    for message in (refusal, world.deploy(1).reason, world.format_status()):
        assert "etcdctl member remove or --force-new-cluster" in message
    assert "resize 1" not in world.format_status()

    world.run(*re.findall(r"run (etcd-resize [^,]*),", refusal))
    world.shrink_as_offered()

    assert world.observe().is_healthy
    assert [voter.name for voter in world.etcd.voters] == ["etcd-1"]
    assert (world.get_instance(1) == first_instance) == (1 not in removed)
    remaining = world.read_database()
    assert database
    assert remaining
    assert remaining.writes >= database.writes


def test_advice_brings_back_members_that_were_removed_by_mistake() -> None:
    world = DivergingStack()
    world.remove_by_hand(2, 3)

    assert world.follow_advice() == ["repair", "replace"]

    assert world.observe().is_healthy
    assert len(world.etcd.voters) == 3


def test_shrink_is_also_offered_if_the_removed_members_cannot_be_compared() -> None:
    world = DivergingStack()
    world.remove_by_hand(2, 3)
    for number in (2, 3):
        world.set_power(world.get_instance(number), is_powered=False)

    assert "if etcd-1 was started with --force-new-cluster" in world.format_status()
    world.shrink_as_offered()

    assert world.observe().is_healthy
    assert len(world.etcd.voters) == 1


def test_update_that_changes_no_member_is_accepted() -> None:
    world = DivergingStack()
    world.force_first_member()

    world.resize(3, StabilizationSeconds="7")

    assert LONE_WRITE in world.get_host(2).database.writes


@pytest.mark.parametrize(("side", "has_lone_write"), [("etcd-2", True), ("the running cluster", False)])
def test_user_chooses_between_a_forced_member_and_the_others(side: str, *, has_lone_write: bool) -> None:
    world = DivergingStack()
    world.force_first_member()
    world.run_health_checks(1)
    for _ in range(10):  # The forced member's revision overtakes that of the others.
        world.write()

    assert world.follow_advice() == ["repair"]

    assert world.list_saved_members() == ["etcd-2", "etcd-3"]
    assert "nothing shows which side has the right data" in world.format_status()
    assert "resize 1" not in world.format_status()
    world.choose(side)
    assert world.has_lone_write() == has_lone_write


@pytest.mark.parametrize(
    ("size", "restored", "together"),
    [(3, (1, 2), False), (3, (1, 2), True), (3, (1, 2, 3), False), (2, (1,), False)],
)
def test_without_a_majority_all_data_is_saved_and_the_user_chooses(
    size: int, restored: tuple[int, ...], *, together: bool
) -> None:
    world = DivergingStack(size)
    world.restore_by_hand(*restored, together=together)
    assert world.format_status().startswith("etcd has a split brain")

    assert world.follow_advice() == ["repair"]

    assert world.format_status().count("Its database is saved") == size
    world.run("etcd-resize repair")
    assert not world.state.recovery.number
    world.choose("etcd-1")
    assert world.has_lone_write()


@pytest.mark.parametrize("size", [1, 3])
def test_members_that_were_all_restored_together_keep_their_data(size: int) -> None:
    world = DivergingStack(size)
    world.restore_by_hand(*range(1, size + 1), together=True)

    assert world.follow_advice() == ["repair", "restore"]

    assert world.has_lone_write()


def test_dead_member_is_started_again_after_the_split_one_is_saved() -> None:
    world = DivergingStack()
    world.restore_by_hand(1)
    world.set_power(world.get_instance(2), is_powered=False)

    assert world.follow_advice()[0] == "repair"

    assert world.list_saved_members() == ["etcd-1"]
    assert not world.state.recovery.number
    assert not world.has_lone_write()


def test_forced_member_that_is_down_is_started_before_any_data_is_chosen() -> None:
    world = DivergingStack()
    world.force_first_member()
    world.follow_advice()
    world.set_power(world.get_instance(1), is_powered=False)

    assert world.follow_advice() == ["repair"]

    assert world.observe().report.has_quorum
    assert not world.state.recovery.number


def test_choice_names_the_silent_member_whose_data_is_not_saved() -> None:
    world = DivergingStack()
    world.restore_by_hand(1, 2)
    world.set_power(world.get_instance(3), is_powered=False)

    world.follow_advice()

    assert "first start etcd-3, whose data is not saved" in world.format_status()


def test_failed_upload_keeps_the_stopped_member_protected() -> None:
    world = DivergingStack()
    world.restore_by_hand(1)
    world.get_host(1).machine.unsendable = True

    with pytest.raises(CommandFailedError, match="cannot save the data of etcd-1"):
        world.run("etcd-resize repair")

    assert not world.get_host(1).runs_etcd
    assert not world.deploy(3, Replace1="new").ok
    world.get_host(1).machine.unsendable = False
    world.run("etcd-resize repair")
    assert world.list_saved_members() == ["etcd-1"]


def test_command_warns_of_a_forced_member_if_the_others_cannot_be_compared() -> None:
    world = DivergingStack()
    world.force_first_member()
    for number in (2, 3):
        world.get_host(number).is_firewalled = True
    world.synchronize()
    report = check_cluster_health(world.stack(), read_only=True)
    assert report
    situation = parse_situation(serialize_report(report), world.observe().instances)

    remedies = "\n".join(finding.remedy for finding in diagnose_problems(situation))

    assert not situation.report.divergences
    assert "etcd-2, etcd-3 may have newer data" in remedies
    assert "etcd-2, etcd-3 may have writes" in next(describe_data_risk(situation.report))


def test_rollback_of_a_completed_growth_is_not_refused_for_a_diverged_member() -> None:
    world = DivergingStack(3)
    old = world.member_entries
    world.resize(5)
    world.add_lone_write(2, world.etcd.cluster_id)
    world.get_host(2).has_crashed = True
    world.synchronize()
    with pytest.raises(Refused):  # The same members, as a shrink.
        world.reconcile(old)
    world.roll_back_cluster(old)
    assert len(world.etcd.voters) == 3
