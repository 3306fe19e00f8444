"""``ClusterMaintenance``: what an event can ask for, and what the function does."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from etcd_resize.errors import GaveUp, InvalidRequest, Refused
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import Member, User
from etcd_resize.planning import housekeeping
from etcd_resize.services import Gateway
from etcd_resize.upkeep.maintenance import maintain
from tests.support.events import PREFIX
from tests.support.fake_clock import FakeClock
from tests.support.fake_etcd import SERVING
from tests.support.fake_stack import FakeStack


class Cluster:
    """A complete cluster, and its maintenance."""

    def __init__(self, size: int = 3, **settings: str) -> None:
        self.world = FakeStack(clock=FakeClock(now=1_700_000_000.0), settings=settings)
        self.world.grown(size)
        self.world.clock.now = 1_700_000_000.0
        self.world.etcd.started_at = {member.id: 0.0 for member in self.world.etcd.members}
        self.etcd, self.bucket, self.clock = self.world.etcd, self.world.bucket, self.world.clock
        self.etcd.history.clear()
        self.etcd.versions = dict.fromkeys(self.world.etcd.started_at, "3.6.17")

    def endpoints(self) -> tuple[str, ...]:
        return tuple(url for member in self.etcd.members for url in member.client_urls)

    def maintain(self, event: object) -> dict[str, str]:
        return maintain(self.world.stack(), event, 60.0)

    def on_defragment(self, defragment: Callable[[Member], None]) -> None:
        """Let members do this in place of what the stand-in does."""
        connect = self.etcd.connect

        def connected(*arguments: Any) -> EtcdClient:
            gateway = connect(*arguments)
            gateway.defragment = defragment  # type: ignore[method-assign, assignment]
            return gateway

        self.etcd.connect = connected  # type: ignore[method-assign, assignment]


def test_a_cluster_that_is_not_complete_is_left_alone() -> None:
    answer = maintain(FakeStack().stack(), {"action": "snapshot"}, 60.0)
    assert answer == {"Nothing": "the cluster is not complete yet"}


def test_a_snapshot_is_named_by_time_revision_and_the_follower_it_comes_from() -> None:
    cluster = Cluster()
    assert cluster.maintain({"action": "snapshot"}) == {
        "Snapshot": "etcd/20231114T221320Z-r7-etcd-2",
        "Source": "etcd-2",
    }
    assert cluster.etcd.history == ["snapshot etcd-2"]


def test_a_cluster_of_one_is_asked_though_it_leads() -> None:
    assert Cluster(1).maintain({"action": "snapshot"})["Source"] == "etcd-1"


@pytest.mark.parametrize(("action", "step"), [("snapshot", "copy"), ("defragment", "defragment")])
def test_maintenance_goes_on_after_an_update_has_replaced_all_members(
    action: str, step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It asked only the members that had left, and an alarm fired, also if the snapshot was complete."""
    world = FakeStack()
    world.resize(3)
    once = iter([{"Replace1": "green", "Replace2": "green", "Replace3": "green"}])
    take_step = getattr(Gateway, step)

    def take_and_deploy(gateway: Gateway, *arguments: Any, **options: Any) -> Any:
        answer = take_step(gateway, *arguments, **options)
        for replaced in once:
            world.resize(3, **replaced)
        return answer

    monkeypatch.setattr(Gateway, step, take_and_deploy)
    assert maintain(world.stack(), {"action": action}, 800.0)


@pytest.mark.parametrize("event", [{}, {"action": "delete"}, {"action": ["snapshot"]}, "snapshot", None])
def test_another_event_is_refused_with_what_there_is(event: object) -> None:
    with pytest.raises(InvalidRequest, match=r"with one of .*snapshot"):
        Cluster().maintain(event)


def test_without_a_quorum_there_is_no_snapshot() -> None:
    cluster = Cluster()
    cluster.etcd.down = {member.id for member in cluster.etcd.members[:2]}
    with pytest.raises(GaveUp, match="no quorum"):
        cluster.maintain({"action": "snapshot"})
    assert cluster.bucket.snapshots == []


def test_data_that_may_be_damaged_is_not_kept() -> None:
    cluster = Cluster()
    cluster.etcd.alarms = ("CORRUPT on etcd-2",)
    with pytest.raises(Refused, match="CORRUPT on etcd-2"):
        cluster.maintain({"action": "snapshot"})
    assert cluster.bucket.snapshots == []


def test_a_full_database_still_gives_a_snapshot() -> None:
    cluster = Cluster()
    cluster.etcd.alarms = ("NOSPACE on etcd-2",)
    assert cluster.maintain({"action": "snapshot"})["Source"] == "etcd-2"


def test_members_are_defragmented_one_after_the_other_and_the_leader_last() -> None:
    cluster = Cluster(5)
    cluster.etcd.leader = cluster.etcd.members[1].id
    answer = cluster.maintain({"action": "defragment"})
    assert cluster.etcd.history == [f"defragment etcd-{number}" for number in (1, 3, 4, 5, 2)]
    assert answer["Defragmented"].startswith("etcd-1 from 0 to 0 bytes; etcd-3 from ")


def test_a_leadership_that_moves_meanwhile_leaves_nobody_out_and_nobody_twice() -> None:
    cluster = Cluster()

    def moves(member: Member) -> None:
        cluster.etcd.history.append(f"defragment {member.name}")
        cluster.etcd.leader = member.id

    cluster.on_defragment(moves)
    cluster.maintain({"action": "defragment"})
    assert cluster.etcd.history == [f"defragment etcd-{number}" for number in (2, 1, 3)]


@pytest.mark.parametrize("dead", [0, 1, 2])
def test_nobody_is_defragmented_while_a_member_is_unhealthy(dead: int) -> None:
    cluster = Cluster()
    cluster.etcd.down = {cluster.etcd.members[dead].id}
    with pytest.raises(GaveUp, match=rf"etcd-{dead + 1} .* is not healthy: start it again or replace it"):
        cluster.maintain({"action": "defragment"})
    assert cluster.etcd.history == []


def test_one_that_dies_meanwhile_ends_it_and_the_others_are_as_they_were() -> None:
    cluster = Cluster()

    def dies(member: Member) -> None:
        cluster.etcd.history.append(f"defragment {member.name}")
        cluster.etcd.down = {member.id}

    cluster.on_defragment(dies)
    with pytest.raises(GaveUp, match=r"etcd-2 .* is not healthy"):
        cluster.maintain({"action": "defragment"})
    assert cluster.etcd.history == ["defragment etcd-2"]


def test_nobody_is_begun_with_less_time_left_than_the_slowest_took() -> None:
    cluster = Cluster()

    def takes_long(member: Member) -> None:
        cluster.etcd.history.append(f"defragment {member.name}")
        cluster.clock.sleep(40)

    cluster.on_defragment(takes_long)
    with pytest.raises(GaveUp, match=r"no time was left for etcd-3 .* \(done: etcd-2"):
        cluster.maintain({"action": "defragment"})
    assert cluster.etcd.history == ["defragment etcd-2"]


def test_a_full_database_is_defragmented_and_one_that_may_be_damaged_or_grows_is_not() -> None:
    cluster = Cluster()
    cluster.etcd.alarms = ("NOSPACE on etcd-2",)
    cluster.maintain({"action": "defragment"})
    assert len(cluster.etcd.history) == 4
    cluster.etcd.history.clear()
    cluster.etcd.alarms = ("CORRUPT on etcd-2",)
    with pytest.raises(Refused, match="CORRUPT on etcd-2"):
        cluster.maintain({"action": "defragment"})
    cluster.etcd.alarms = ()
    cluster.etcd.connect(cluster.endpoints()).add_learner("http://10.0.0.9:2380")
    cluster.etcd.history.clear()
    with pytest.raises(GaveUp, match="is still a learner"):
        cluster.maintain({"action": "defragment"})
    assert cluster.etcd.history == []


@pytest.mark.parametrize("action", ["defragment", "tidy"])
@pytest.mark.parametrize("in_use", [10**8, 2 * 10**9])
def test_writes_are_allowed_again_if_every_member_has_room_after_it(action: str, in_use: int) -> None:
    cluster = Cluster()
    cluster.etcd.alarms = ("NOSPACE on etcd-2",)
    cluster.etcd.sizes = {member.id: (2_147_483_000, in_use) for member in cluster.etcd.members}
    cluster.maintain({"action": action})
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
def test_a_member_is_worth_it_if_half_of_its_database_is_free_or_less_shortly_before_its_quota(
    megabytes: int, in_use: int, *, worth: bool
) -> None:
    health = replace(SERVING, version="3.6.17", db_size=megabytes * 10**6, db_in_use=in_use * 10**6)
    assert housekeeping.worth_it(health, 2 * 1024**3) is worth
    assert not housekeeping.worth_it(replace(health, version="3.5.22"), 2 * 1024**3)


def test_after_a_snapshot_only_those_are_defragmented_for_which_it_is_worth_it() -> None:
    cluster = Cluster(4)
    cluster.etcd.sizes = {member.id: (10**9, 10**8) for member in cluster.etcd.members[:3]}
    answer = cluster.maintain({"action": "upkeep"})
    assert cluster.etcd.history == ["snapshot etcd-2", *(f"defragment etcd-{number}" for number in (2, 3, 1))]
    assert answer["Defragmented"].startswith("etcd-2 from 1000000000 to 100000000 bytes; etcd-3 ")
    cluster.etcd.history.clear()
    assert cluster.maintain({"action": "tidy"}) == {"Defragmented": "none"}
    assert cluster.etcd.history == []


def test_nobody_is_defragmented_without_a_person_while_anything_is_in_the_way() -> None:
    cluster = Cluster()
    cluster.etcd.sizes = {member.id: (10**9, 10**8) for member in cluster.etcd.members}
    begin = cluster.clock.now

    def left_alone() -> bool:
        return cluster.maintain({"action": "tidy"}) == {"Defragmented": "none"}

    cluster.etcd.down = {cluster.etcd.members[2].id}
    assert left_alone()
    cluster.etcd.down, cluster.etcd.alarms = set(), ("CORRUPT on etcd-2",)
    assert left_alone()
    cluster.etcd.alarms = ()
    state, version = cluster.bucket.states[PREFIX]
    cluster.bucket.states[PREFIX] = replace(state, settled=False), version
    assert left_alone()
    assert cluster.clock.now == begin
    cluster.bucket.states[PREFIX] = state, version
    assert not left_alone()


def test_a_resize_that_begins_meanwhile_stops_it_and_a_member_that_does_not_come_back_is_told_of() -> None:
    cluster = Cluster()
    cluster.etcd.sizes = {member.id: (10**9, 10**8) for member in cluster.etcd.members}
    state, version = cluster.bucket.states[PREFIX]

    def begins(member: Member) -> None:
        cluster.etcd.history.append(f"defragment {member.name}")
        cluster.bucket.states[PREFIX] = replace(state, settled=False), version

    cluster.on_defragment(begins)
    assert cluster.maintain({"action": "tidy"})["Defragmented"].startswith("etcd-2 from ")
    assert cluster.etcd.history == ["defragment etcd-2"]
    cluster.bucket.states[PREFIX] = state, version

    def dies(member: Member) -> None:
        cluster.etcd.down = {member.id}

    cluster.on_defragment(dies)
    with pytest.raises(GaveUp, match=r"etcd-2 .* is not healthy"):
        cluster.maintain({"action": "tidy"})


def test_what_the_function_shows_is_what_is_kept_and_it_renews_nothing() -> None:
    cluster = Cluster(1, Tls="on")
    shown, objects_before = cluster.etcd.shown[-1], dict(cluster.bucket.key_store)
    cluster.maintain({"action": "snapshot"})
    assert cluster.etcd.shown[-1] == shown
    assert shown
    assert cluster.bucket.key_store == objects_before


def test_a_cluster_with_users_is_asked_as_the_one_that_the_settings_name() -> None:
    cluster = Cluster(1)
    cluster.world.secrets.texts["etcd/root"] = "secret"
    cluster.etcd.root = User("root", "secret")
    cluster.world.set(EtcdUser="root", EtcdPasswordSecret="etcd/root")
    assert cluster.maintain({"action": "snapshot"})["Source"] == "etcd-1"
