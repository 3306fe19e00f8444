"""Test the actions of the function ``ClusterMaintenance``."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import grpc
import pytest

from etcd_resize.errors import GaveUp, InvalidRequest, Refused, Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.etcd.client.rpc_errors import call_and_translate_errors
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.model.credentials import User
from etcd_resize.model.membership import Member
from etcd_resize.planning.maintenance import housekeeping
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.services.etcd import SERVING
from tests.support.fakes.stacks.stack import FakeStack


class MaintainedCluster:
    """A fully created cluster on which maintenance actions can be run."""

    def __init__(self, size: int = 3, **settings: str) -> None:
        self.world = FakeStack(clock=FakeClock(now=1_700_000_000.0), settings=settings)
        self.world.create_cluster(size)
        self.world.clock.now = 1_700_000_000.0
        self.world.etcd.started_at = {member.id: 0.0 for member in self.world.etcd.members}
        self.etcd, self.bucket, self.clock = self.world.etcd, self.world.bucket, self.world.clock
        self.etcd.history.clear()
        self.etcd.versions = dict.fromkeys(self.world.etcd.started_at, "3.6.17")

    def list_endpoints(self) -> tuple[str, ...]:
        return tuple(url for member in self.etcd.members for url in member.client_urls)

    def run_action(self, event: object) -> dict[str, str]:
        return run_maintenance_action(self.world.stack(), event, 60.0)

    def stub_defragment(self, defragment: Callable[[Member], None]) -> None:
        """Replace the fake's defragmentation of a member with this callback."""
        connect = self.etcd.connect

        def connect_with_stub(*arguments: Any) -> EtcdClient:
            gateway = connect(*arguments)
            gateway.defragment = defragment  # type: ignore[method-assign, assignment]
            return gateway

        self.etcd.connect = connect_with_stub  # type: ignore[method-assign, assignment]


def test_incomplete_cluster_is_skipped() -> None:
    answer = run_maintenance_action(FakeStack().stack(), {"action": "snapshot"}, 60.0)
    assert answer == {"Nothing": "the cluster is not complete yet"}


def test_snapshot_name_contains_time_revision_and_source_follower() -> None:
    cluster = MaintainedCluster()
    assert cluster.run_action({"action": "snapshot"}) == {
        "Snapshot": "etcd/20231114T221320Z-r7-etcd-2",
        "Source": "etcd-2",
    }
    assert cluster.etcd.history == ["snapshot etcd-2"]


def test_single_member_provides_snapshot_although_it_is_leader() -> None:
    assert MaintainedCluster(1).run_action({"action": "snapshot"})["Source"] == "etcd-1"


@pytest.mark.parametrize(("action", "step"), [("snapshot", "copy"), ("defragment", "defragment")])
def test_maintenance_continues_after_update_replaces_all_members(
    action: str, step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression test: only the removed members were queried, so an alarm fired even if the snapshot was complete."""
    world = FakeStack()
    world.resize(3)
    once = iter([{"Replace1": "green", "Replace2": "green", "Replace3": "green"}])
    take_step = getattr(ProxyGateway, step)

    def take_and_deploy(gateway: ProxyGateway, *arguments: Any, **options: Any) -> Any:
        answer = take_step(gateway, *arguments, **options)
        for replaced in once:
            world.resize(3, **replaced)
        return answer

    monkeypatch.setattr(ProxyGateway, step, take_and_deploy)
    assert run_maintenance_action(world.stack(), {"action": action}, 800.0)


@pytest.mark.parametrize("event", [{}, {"action": "delete"}, {"action": ["snapshot"]}, "snapshot", None])
def test_unknown_action_is_refused_with_list_of_actions(event: object) -> None:
    with pytest.raises(InvalidRequest, match=r"with one of .*snapshot"):
        MaintainedCluster().run_action(event)


def test_without_a_quorum_there_is_no_snapshot() -> None:
    cluster = MaintainedCluster()
    cluster.etcd.down = {member.id for member in cluster.etcd.members[:2]}
    with pytest.raises(GaveUp, match="no quorum"):
        cluster.run_action({"action": "snapshot"})
    assert cluster.bucket.snapshots == []


def test_no_snapshot_is_taken_during_corrupt_alarm() -> None:
    cluster = MaintainedCluster()
    cluster.etcd.alarms = ("CORRUPT on etcd-2",)
    with pytest.raises(Refused, match="CORRUPT on etcd-2"):
        cluster.run_action({"action": "snapshot"})
    assert cluster.bucket.snapshots == []


def test_snapshot_is_taken_during_nospace_alarm() -> None:
    cluster = MaintainedCluster()
    cluster.etcd.alarms = ("NOSPACE on etcd-2",)
    assert cluster.run_action({"action": "snapshot"})["Source"] == "etcd-2"


def test_members_are_defragmented_one_after_the_other_and_the_leader_last() -> None:
    cluster = MaintainedCluster(5)
    cluster.etcd.leader = cluster.etcd.members[1].id
    answer = cluster.run_action({"action": "defragment"})
    assert cluster.etcd.history == [f"defragment etcd-{number}" for number in (1, 3, 4, 5, 2)]
    assert answer["Defragmented"].startswith("etcd-1 from 0 to 0 bytes; etcd-3 from ")


def test_each_member_is_defragmented_once_if_leader_changes() -> None:
    cluster = MaintainedCluster()

    def defragment_and_become_leader(member: Member) -> None:
        cluster.etcd.history.append(f"defragment {member.name}")
        cluster.etcd.leader = member.id

    cluster.stub_defragment(defragment_and_become_leader)
    cluster.run_action({"action": "defragment"})
    assert cluster.etcd.history == [f"defragment etcd-{number}" for number in (2, 1, 3)]


@pytest.mark.parametrize("dead", [0, 1, 2])
def test_no_defragmentation_while_member_is_unhealthy(dead: int) -> None:
    cluster = MaintainedCluster()
    cluster.etcd.down = {cluster.etcd.members[dead].id}
    with pytest.raises(GaveUp, match=rf"etcd-{dead + 1} .* is not healthy.*: run etcd-resize status"):
        cluster.run_action({"action": "defragment"})
    assert cluster.etcd.history == []


def test_defragmentation_stops_if_member_fails() -> None:
    cluster = MaintainedCluster()

    def defragment_and_fail(member: Member) -> None:
        cluster.etcd.history.append(f"defragment {member.name}")
        cluster.etcd.down = {member.id}

    cluster.stub_defragment(defragment_and_fail)
    with pytest.raises(GaveUp, match=r"etcd-2 .* is not healthy"):
        cluster.run_action({"action": "defragment"})
    assert cluster.etcd.history == ["defragment etcd-2"]


@pytest.mark.parametrize("failures", [2, 1000])
def test_failing_defragmentation_is_attempted_at_most_three_times(failures: int) -> None:
    cluster, attempts = MaintainedCluster(), list[str]()

    def fail_on_first_member(member: Member) -> None:
        attempts.append(member.name)
        if len(attempts) <= failures:
            raise Retryable(f"cannot defragment {member.name}: input/output error")

    cluster.stub_defragment(fail_on_first_member)
    if failures < 3:
        assert cluster.run_action({"action": "defragment"})["Defragmented"].count(" from ") == 3
    else:
        with pytest.raises(GaveUp, match=r"input/output error \(attempted 3 times\).* logs etcd-2"):
            cluster.run_action({"action": "defragment"})
    assert attempts.count("etcd-2") == 3


def test_member_that_leaves_during_defragmentation_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    world, defragment = FakeStack(), ProxyGateway.defragment
    world.resize(4)

    def defragment_and_shrink(gateway: ProxyGateway, member: Member) -> None:
        defragment(gateway, member)
        if member.name == "etcd-4":
            world.resize(3)

    monkeypatch.setattr(ProxyGateway, "defragment", defragment_and_shrink)
    answer = run_maintenance_action(world.stack(), {"action": "defragment"}, 800.0)
    assert "etcd-4, which has left the cluster since" in answer["Defragmented"]


def test_manual_defragmentation_warns_only_about_a_risky_etcd_version() -> None:
    cluster = MaintainedCluster()
    assert "Warning" not in cluster.run_action({"action": "defragment"})
    cluster.etcd.versions = dict.fromkeys(cluster.etcd.versions, "3.5.16")
    assert cluster.run_action({"action": "defragment"})["Warning"].startswith("etcd 3.5.16 can corrupt")


def test_full_disk_is_not_a_temporary_error() -> None:
    class FullDiskError(grpc.RpcError):  # type: ignore[misc]
        def code(self) -> grpc.StatusCode:
            return grpc.StatusCode.UNKNOWN

        def details(self) -> str:
            return "write /var/lib/etcd/default/member/snap/db.tmp.1: no space left on device"

    with pytest.raises(Refused, match=r"no space left on device.* a larger VolumeSize"):
        call_and_translate_errors("defragment etcd-2", Mock(side_effect=FullDiskError), None)


def test_defragmentation_stops_if_less_time_is_left_than_slowest_member_took() -> None:
    cluster = MaintainedCluster()

    def defragment_slowly(member: Member) -> None:
        cluster.etcd.history.append(f"defragment {member.name}")
        cluster.clock.sleep(40)

    cluster.stub_defragment(defragment_slowly)
    with pytest.raises(GaveUp, match=r"no time was left for etcd-3 .* \(done: etcd-2"):
        cluster.run_action({"action": "defragment"})
    assert cluster.etcd.history == ["defragment etcd-2"]


def test_defragmentation_runs_with_nospace_alarm_but_not_with_corrupt_alarm_or_learner() -> None:
    cluster = MaintainedCluster()
    cluster.etcd.alarms = ("NOSPACE on etcd-2",)
    cluster.run_action({"action": "defragment"})
    assert len(cluster.etcd.history) == 4
    cluster.etcd.history.clear()
    cluster.etcd.alarms = ("CORRUPT on etcd-2",)
    with pytest.raises(Refused, match="CORRUPT on etcd-2"):
        cluster.run_action({"action": "defragment"})
    cluster.etcd.alarms = ()
    cluster.etcd.connect(cluster.list_endpoints()).add_learner("http://10.0.0.9:2380")
    cluster.etcd.history.clear()
    with pytest.raises(GaveUp, match="is still a learner"):
        cluster.run_action({"action": "defragment"})
    assert cluster.etcd.history == []


@pytest.mark.parametrize("action", ["defragment", "tidy"])
@pytest.mark.parametrize("in_use", [10**8, 2 * 10**9])
def test_nospace_alarm_is_disarmed_if_defragmentation_frees_space_on_all_members(
    action: str, in_use: int
) -> None:
    cluster = MaintainedCluster()
    cluster.etcd.alarms = ("NOSPACE on etcd-2",)
    cluster.etcd.sizes = {member.id: (2_147_483_000, in_use) for member in cluster.etcd.members}
    cluster.run_action({"action": action})
    has_room = in_use < 10**9
    assert cluster.etcd.alarms == (() if has_room else ("NOSPACE on etcd-2",))
    assert cluster.etcd.history.count("disarm") == has_room


@pytest.mark.parametrize(
    ("megabytes", "in_use", "worth"),
    [
        (300, 140, True),
        (300, 160, False),
        (150, 60, False),
        (1600, 490, True),
        (1600, 700, False),  # the pause could outlast a lease of ten seconds
        (1800, 700, True),
        (1800, 1400, True),
        (1600, 1200, False),
        (1800, 1500, False),
    ],
)
def test_defragmentation_is_worthwhile_if_half_is_free_or_quota_is_near(
    megabytes: int, in_use: int, *, worth: bool
) -> None:
    health = replace(SERVING, version="3.6.17", db_size=megabytes * 10**6, db_in_use=in_use * 10**6)
    assert housekeeping.is_worth_defragmenting(health, 2 * 1024**3) is worth
    assert not housekeeping.is_worth_defragmenting(replace(health, version="3.5.22"), 2 * 1024**3)


def test_scheduled_maintenance_defragments_only_fragmented_members() -> None:
    cluster = MaintainedCluster(4)
    cluster.etcd.sizes = {member.id: (10**9, 10**8) for member in cluster.etcd.members[:3]}
    answer = cluster.run_action({"action": "upkeep"})
    assert cluster.etcd.history == ["snapshot etcd-2", *(f"defragment etcd-{number}" for number in (2, 3, 1))]
    assert answer["Defragmented"].startswith("etcd-2 from 1000000000 to 100000000 bytes; etcd-3 ")
    cluster.etcd.history.clear()
    assert cluster.run_action({"action": "tidy"}) == {"Defragmented": "none"}
    assert cluster.etcd.history == []


def test_automatic_defragmentation_is_skipped_during_outage_alarm_or_resize() -> None:
    cluster = MaintainedCluster()
    cluster.etcd.sizes = {member.id: (10**9, 10**8) for member in cluster.etcd.members}
    begin = cluster.clock.now

    def is_skipped() -> bool:
        return cluster.run_action({"action": "tidy"}) == {"Defragmented": "none"}

    cluster.etcd.down = {cluster.etcd.members[2].id}
    assert is_skipped()
    cluster.etcd.down, cluster.etcd.alarms = set(), ("CORRUPT on etcd-2",)
    assert is_skipped()
    cluster.etcd.alarms = ()
    state, version = cluster.bucket.states[STATE_PREFIX]
    cluster.bucket.states[STATE_PREFIX] = replace(state, settled=False), version
    assert is_skipped()
    assert cluster.clock.now == begin
    cluster.bucket.states[STATE_PREFIX] = state, version
    assert not is_skipped()


def test_automatic_defragmentation_stops_for_resize_and_reports_failed_member() -> None:
    cluster = MaintainedCluster()
    cluster.etcd.sizes = {member.id: (10**9, 10**8) for member in cluster.etcd.members}
    state, version = cluster.bucket.states[STATE_PREFIX]

    def defragment_and_start_resize(member: Member) -> None:
        cluster.etcd.history.append(f"defragment {member.name}")
        cluster.bucket.states[STATE_PREFIX] = replace(state, settled=False), version

    cluster.stub_defragment(defragment_and_start_resize)
    assert cluster.run_action({"action": "tidy"})["Defragmented"].startswith("etcd-2 from ")
    assert cluster.etcd.history == ["defragment etcd-2"]
    cluster.bucket.states[STATE_PREFIX] = state, version

    def fail_member(member: Member) -> None:
        cluster.etcd.down = {member.id}

    cluster.stub_defragment(fail_member)
    with pytest.raises(GaveUp, match=r"etcd-2 .* is not healthy"):
        cluster.run_action({"action": "tidy"})


def test_maintenance_uses_stored_certificate_without_renewing_it() -> None:
    cluster = MaintainedCluster(1, Tls="on")
    shown, objects_before = cluster.etcd.presented_credentials[-1], dict(cluster.bucket.key_store)
    cluster.run_action({"action": "snapshot"})
    assert cluster.etcd.presented_credentials[-1] == shown
    assert shown
    assert cluster.bucket.key_store == objects_before


def test_maintenance_logs_in_as_configured_user() -> None:
    cluster = MaintainedCluster(1)
    cluster.world.secrets.texts["etcd/root"] = "secret"
    cluster.etcd.root = User("root", "secret")
    cluster.world.send_settings_event(EtcdUser="root", EtcdPasswordSecret="etcd/root")
    assert cluster.run_action({"action": "snapshot"})["Source"] == "etcd-1"
