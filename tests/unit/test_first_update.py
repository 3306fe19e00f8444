"""The first update of a stack of release 0.2. The function takes over the members, and changes nothing else."""

from __future__ import annotations

import copy
from typing import Any

import pytest

from etcd_resize.cloudformation.request import MEMBER, VOTER
from etcd_resize.errors import Refused
from etcd_resize.model.membership import Identity
from etcd_resize.model.records import MemberRecord
from tests.support import events
from tests.support.fake_etcd import FakeCluster
from tests.support.fake_stack import FakeStack

ANSWER = {
    "ClientURL": "http://{}:2379",
    "ImageId": events.IMAGE,
    "InstanceType": "t4g.small",
    "MemberId": "abc",
    "UserData": "bWFkZSBieSAwLjI=",
}


class Updated(FakeStack):
    """A stack whose cluster release 0.2 has created, when it gets the new function and templates."""

    def __init__(self, size: int = 3) -> None:
        super().__init__()
        self.bucket.kept_settings.clear()
        self.bucket.states.clear()
        self.settings["ClusterSize"] = str(size)
        self.list = [self.run(self.identity(f"etcd-{number}"), {}) for number in range(1, size + 1)]
        identities = [machine.identity for machine in self.machines.values()]
        there = FakeCluster.bootstrapped(
            self.clock, [identity.address for identity in identities], name="etcd-"
        )
        self.etcd.members, self.etcd.leader = there.members, there.leader
        self.etcd.cluster_id, self.etcd.started_at = there.cluster_id, there.started_at
        self.instances.protected = {*self.machines}
        self.bucket.before = self.records(identities)
        for identity in identities:
            record = MemberRecord("added", "of 0.2", tuple(ANSWER.items()))
            self.bucket.record_member(identity, record)
        self.untouched = copy.deepcopy((self.bucket.before, self.bucket.members))

    def records(self, identities: list[Identity]) -> tuple[dict[str, Any], dict[str, Any]]:
        """The records in the bucket, as ``aws/bucket.py`` of release 0.2 wrote them."""
        accepted = [
            {
                "size": len(identities),
                "endpoints": [identity.client_url for identity in identities],
                "answer": {},
            }
        ]
        cluster = {"cluster_id": self.etcd.cluster_id, "established": True, "deleting": False}
        members = {
            f"{identity.name}@{identity.address}": {
                "state": "added",
                "stack_id": events.nested(1),
                "request_id": "of 0.2",
                "member_id": 7,
                "answer": {name: value.format(identity.address) for name, value in ANSWER.items()},
                "instance": instance,
                "serial": "",
                "expires": 0.0,
                "settings": [["Dialect", "cloud-init"], ["QuotaBackendBytes", "2147483648"]],
            }
            for instance, identity in zip(self.machines, identities, strict=True)
        }
        members["etcd-9@10.0.0.99"] = {"state": "left", "answer": {}}
        return {**cluster, "accepted": accepted, "stack_id": events.STACK}, members


def test_the_members_are_taken_over_and_no_instance_and_no_old_record_is_touched() -> None:
    world = Updated()
    world.set(action="Create")
    for machine in world.machines.values():
        assert world.member(machine.identity, "Update") == {**ANSWER, "RootDevice": "/dev/xvda"}
    answered = world.send(world.list, "first")
    assert answered["Endpoints"].count("http://") == 3
    assert world.etcd.history == []
    assert (world.bucket.before, world.bucket.members) == world.untouched
    world.set(ClusterSize="2")
    world.send(world.list[:2], "shrink")
    assert world.names() == ["etcd-1", "etcd-2"]


def test_instances_that_release_0_2_did_not_protect_have_no_record_and_are_found_by_the_list() -> None:
    world = Updated()
    assert world.bucket.before
    cluster, members = world.bucket.before
    world.bucket.before = cluster, {name: {**record, "instance": ""} for name, record in members.items()}
    world.instances.protected.clear()
    world.set(action="Create", ProtectMachines="false")
    world.send(world.list, "first")
    world.send(world.list[:2], "shrink")
    assert world.names() == ["etcd-1", "etcd-2"]
    world.set(ProtectMachines="true")
    world.send(world.list[:2], "protect")
    assert world.instances.protected == {entry.rpartition("/")[2] for entry in world.list[:2]}


def test_the_instances_are_protected_also_from_being_stopped() -> None:
    world = Updated()
    world.set(action="Create")
    world.instances.protected.clear()  # EC2 has two protections, and release 0.2 turned on only one
    world.send(world.list, "first")
    assert world.instances.protected == {*world.machines}


def test_another_size_in_the_same_update_is_refused_before_anything_is_made() -> None:
    world = Updated()
    with pytest.raises(Refused, match=r"deploy it with ClusterSize=3 first, then change the size"):
        world.set(action="Create", ClusterSize="5")
    assert world.bucket.states == {}
    world.set(action="Create", ClusterSize="3")


@pytest.mark.parametrize("since_0_2", [True, False])
def test_another_stack_that_adds_a_member_to_that_cluster_does_not_take_its_members_for_its_own(
    *, since_0_2: bool
) -> None:
    """Release 0.1 stored which stack had added each member, but not which stack the cluster belongs to."""
    world = Updated(size=1)
    assert world.bucket.before
    cluster, members = world.bucket.before
    other = events.STACK.replace("stack/etcd/", "stack/other/")
    records = {
        name: {**record, "stack_id": events.nested(1).replace("etcd-M", "other-M")}
        for name, record in members.items()
    }
    world.bucket.before = {**cluster, "stack_id": other if since_0_2 else ""}, records
    endpoint = world.etcd.members[0].client_urls[0]
    world.set(action="Create", ExistingEndpoints=endpoint)
    assert world.bucket.states[events.PREFIX][0].members == ()
    more = world.launch("more")
    world.send([more], "create", "Create")
    assert world.names() == ["etcd-1", "more"]


def test_a_cluster_of_release_0_1_is_taken_over_by_its_own_stack() -> None:
    world = Updated()
    assert world.bucket.before
    cluster, members = world.bucket.before
    world.bucket.before = {name: value for name, value in cluster.items() if name != "stack_id"}, members
    world.set(action="Create")
    assert len(world.bucket.states[events.PREFIX][0].members) == 3


def test_another_colour_in_the_same_update_is_refused() -> None:
    world = Updated()
    world.set(action="Create")
    old = world.machines[next(iter(world.machines))].identity
    properties = events.member_properties(Identity("etcd", old.name, "10.0.0.77"))
    with pytest.raises(Refused, match=r"cannot replace members: deploy it with the old colours"):
        world.handle(events.event("Update", MEMBER, properties, physical_id=str(old)))


def test_it_can_be_tried_again_after_a_rollback_to_the_old_release_changed_the_cluster() -> None:
    world = Updated()
    world.set(action="Create")
    assert world.bucket.before
    cluster, members = world.bucket.before
    removed = f"etcd-3@{world.machines[world.list[2].rpartition('/')[2]].identity.address}"
    smaller = {**cluster, "accepted": [{**cluster["accepted"][0], "size": 2}, *cluster["accepted"]]}
    world.bucket.before = smaller, {**members, removed: {**members[removed], "state": "left"}}
    world.etcd.connect([world.etcd.members[0].client_urls[0]]).remove(world.etcd.members[2])
    world.set(action="Create", ClusterSize="2")
    world.send(world.list[:2], "first")
    assert world.names() == ["etcd-1", "etcd-2"]


def test_a_stack_of_release_0_2_is_deleted_with_a_last_snapshot() -> None:
    """The stack is deleted right after the update, before the new function has changed the cluster."""
    world = Updated()
    world.set(action="Create")
    world.send(world.list, "delete", "Delete")
    assert [line.split()[0] for line in world.etcd.history] == ["snapshot"]
    assert world.bucket.snapshots[-1].startswith("etcd/last-")
    assert world.instances.protected == set()


def test_the_old_voters_are_deleted_in_the_clean_up_and_stay_members() -> None:
    world = Updated()
    world.set(action="Create")
    world.send(world.list, "first")
    for machine in world.machines.values():
        old = {"MemberId": "abc", "InstanceId": "i-1", "Nonsense": "of 0.1"}
        assert world.handle(events.event("Delete", VOTER, old, physical_id=str(machine.identity))) == {}
    assert world.names() == ["etcd-1", "etcd-2", "etcd-3"]
    assert world.instances.protected == {*world.machines}


def test_a_member_that_another_stack_added_with_0_2_refuses_the_update_until_that_stack_is_deleted() -> None:
    """The events of that stack go to this function, which could no longer remove its member."""
    world = Updated()
    more = world.run(world.identity("more-1"), {})
    identity = world.machines[more.rpartition("/")[2]].identity
    gateway = world.etcd.connect([world.etcd.members[0].client_urls[0]])
    gateway.add_learner(identity.peer_url)
    world.etcd.boot(identity.address, "more-1")
    gateway.promote(world.etcd.members[3])
    assert world.bucket.before
    cluster, members = world.bucket.before
    key = f"more-1@{identity.address}"
    added = {**next(iter(members.values())), "stack_id": events.STACK.replace("stack/etcd/", "stack/more/")}
    world.bucket.before = cluster, {**members, key: added}
    message = r"^the stack more has added more-1 \([0-9a-f]+\) with release 0\.2: delete that stack first"
    with pytest.raises(Refused, match=message):
        world.set(action="Create")
    assert world.bucket.states == {}
    assert world.names() == ["etcd-1", "etcd-2", "etcd-3", "more-1"]
    gateway.remove(world.etcd.members[3])  # its record may stay for long after the stack was deleted
    world.set(action="Create")
    world.send(world.list, "first")
    assert world.names() == ["etcd-1", "etcd-2", "etcd-3"]


def test_after_a_rollback_and_a_resize_by_the_old_release_its_records_count_again() -> None:
    world = Updated()
    world.set(action="Create")
    world.send(world.list, "first")
    assert world.bucket.states[events.PREFIX][0].accepted
    # a later step of the update fails, the stack rolls back, and release 0.2 adds a member
    more = world.launch("etcd-4")
    identity = world.machines[more.rpartition("/")[2]].identity
    gateway = world.etcd.connect([world.etcd.members[0].client_urls[0]])
    gateway.add_learner(identity.peer_url)
    world.etcd.boot(identity.address, "etcd-4")
    gateway.promote(world.etcd.members[3])
    world.bucket.before = world.records([machine.identity for machine in world.machines.values()])
    with pytest.raises(Refused, match="deploy it with ClusterSize=4 first"):
        world.set(action="Create", ClusterSize="3")
    world.set(action="Create", ClusterSize="4")
    world.send([*world.list, more], "again")
    assert world.names() == ["etcd-1", "etcd-2", "etcd-3", "etcd-4"]
    world.set(ClusterSize="2")
    world.send(world.list[:2], "shrink")
    assert world.names() == ["etcd-1", "etcd-2"]


def test_a_cluster_that_was_resized_since_the_update_keeps_its_own_state() -> None:
    """The records of release 0.2 are still in the bucket."""
    world = Updated()
    world.set(action="Create")
    world.send(world.list, "first")
    world.set(ClusterSize="4")
    more = [*world.list, world.launch("etcd-4")]
    world.send(more, "grow")
    state = world.bucket.states[events.PREFIX][0]
    world.set(Release="0.4.0", ClusterSize="4")
    assert world.bucket.states[events.PREFIX][0] == state
    world.send(more, "next")
    assert world.names() == ["etcd-1", "etcd-2", "etcd-3", "etcd-4"]
