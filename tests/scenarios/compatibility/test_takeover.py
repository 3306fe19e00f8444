"""Test the first update of a stack of release 0.2, which takes over the members and changes nothing else."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import pytest

from etcd_resize.cloudformation.request import MEMBER_RESOURCE_TYPE, VOTER_RESOURCE_TYPE
from etcd_resize.errors import Refused
from etcd_resize.model.membership import Identity
from tests.support.fakes.builders import events
from tests.support.fakes.services.etcd import FakeCluster
from tests.support.fakes.stacks.stack import FakeStack

LEGACY_RESPONSE = {
    "ClientURL": "http://{}:2379",
    "ImageId": events.IMAGE_ID,
    "InstanceType": "t4g.small",
    "MemberId": "abc",
    "UserData": "bWFkZSBieSAwLjI=",
}


class LegacyStack(FakeStack):
    """A stack that release 0.2 created, at the moment when it gets the new function and templates."""

    def __init__(self, size: int = 3) -> None:
        super().__init__()
        self.bucket.kept_settings.clear()
        self.bucket.states.clear()
        self.settings["ClusterSize"] = str(size)
        self.stack_members = [
            self.start_instance(self.allocate_identity(f"etcd-{number}"), {}) for number in range(1, size + 1)
        ]
        identities = [machine.identity for machine in self.machines.values()]
        there = FakeCluster.bootstrap(self.clock, [identity.address for identity in identities], name="etcd-")
        self.etcd.members, self.etcd.leader = there.members, there.leader
        self.etcd.cluster_id, self.etcd.started_at = there.cluster_id, there.started_at
        self.instances.protected = {*self.machines}
        self.write_legacy_records(*self.build_legacy_records(identities))
        self.original_objects = dict(self.bucket.s3.objects)

    def read_legacy_records(self) -> tuple[Mapping[str, Any], Mapping[str, Any]]:
        records = self.bucket.read_legacy_records("etcd")
        assert records
        return records

    def write_legacy_records(self, cluster: Mapping[str, Any], members: Mapping[str, Any]) -> None:
        self.bucket.s3.objects["etcd/cluster.json"] = json.dumps(cluster).encode()
        for name, record in members.items():
            self.bucket.s3.objects[f"etcd/members/{name}.json"] = json.dumps(record).encode()

    def build_legacy_records(self, identities: list[Identity]) -> tuple[dict[str, Any], dict[str, Any]]:
        """Build the records that ``aws/bucket.py`` of release 0.2 stored in the bucket."""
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
                "stack_id": events.build_nested_stack_id(1),
                "request_id": "of 0.2",
                "member_id": 7,
                "answer": {name: value.format(identity.address) for name, value in LEGACY_RESPONSE.items()},
                "instance": instance,
                "serial": "",
                "expires": 0.0,
                "settings": [["Dialect", "cloud-init"], ["QuotaBackendBytes", "2147483648"]],
            }
            for instance, identity in zip(self.machines, identities, strict=True)
        }
        members["etcd-9@10.0.0.99"] = {"state": "left", "answer": {}}
        return {**cluster, "accepted": accepted, "stack_id": events.STACK_ID}, members


def test_takeover_changes_no_instance_and_no_legacy_record() -> None:
    world = LegacyStack()
    world.send_settings_event(action="Create")
    for machine in world.machines.values():
        assert world.send_member_event(machine.identity, "Update") == {
            **{name: value.format(machine.identity.address) for name, value in LEGACY_RESPONSE.items()},
            "RootDevice": "/dev/xvda",
        }
    answered = world.send_cluster_event(world.stack_members, "first")
    assert answered["Endpoints"].count("http://") == 3
    assert world.etcd.history == []
    assert world.bucket.s3.objects.items() >= world.original_objects.items()
    world.send_settings_event(ClusterSize="2")
    world.send_cluster_event(world.stack_members[:2], "shrink")
    assert world.list_member_names() == ["etcd-1", "etcd-2"]


def test_unprotected_instances_without_record_are_found_through_desired_members() -> None:
    world = LegacyStack()
    cluster, members = world.read_legacy_records()
    world.write_legacy_records(
        cluster,
        {name: {**record, "instance": ""} for name, record in members.items()},
    )
    world.instances.protected.clear()
    world.send_settings_event(action="Create", ProtectMachines="false")
    world.send_cluster_event(world.stack_members, "first")
    assert [str(managed.desired) for managed in world.stack().state.members] == world.stack_members
    world.send_cluster_event(world.stack_members[:2], "shrink")
    assert world.list_member_names() == ["etcd-1", "etcd-2"]
    world.send_settings_event(ProtectMachines="true")
    world.send_cluster_event(world.stack_members[:2], "protect")
    assert world.instances.protected == {entry.rpartition("/")[2] for entry in world.stack_members[:2]}


def test_takeover_enables_stop_protection() -> None:
    world = LegacyStack()
    world.send_settings_event(action="Create")
    world.instances.protected.clear()  # EC2 has two protections, and release 0.2 turned on only one
    world.send_cluster_event(world.stack_members, "first")
    assert world.instances.protected == {*world.machines}


def test_resize_in_first_update_is_refused_before_any_change() -> None:
    world = LegacyStack()
    with pytest.raises(Refused, match=r"deploy it with ClusterSize=3 first, then change the size"):
        world.send_settings_event(action="Create", ClusterSize="5")
    assert world.bucket.states == {}
    world.send_settings_event(action="Create", ClusterSize="3")


@pytest.mark.parametrize("since_0_2", [True, False])
def test_joining_stack_does_not_take_over_members_of_other_stack(*, since_0_2: bool) -> None:
    """Release 0.1 stored which stack added each member, but not which stack owns the cluster."""
    world = LegacyStack(size=1)
    cluster, members = world.read_legacy_records()
    other = events.STACK_ID.replace("stack/etcd/", "stack/other/")
    records = {
        name: {**record, "stack_id": events.build_nested_stack_id(1).replace("etcd-M", "other-M")}
        for name, record in members.items()
    }
    world.write_legacy_records({**cluster, "stack_id": other if since_0_2 else ""}, records)
    endpoint = world.etcd.members[0].client_urls[0]
    # Only a template of the user, which has no replacement markers, can give its member another name.
    world.send_settings_event(action="Create", ExistingEndpoints=endpoint, Replacements="")
    assert world.bucket.states[events.STATE_PREFIX][0].members == ()
    more = world.launch_member("more")
    world.send_cluster_event([more], "create", "Create")
    assert world.list_member_names() == ["etcd-1", "more"]


def test_a_cluster_of_release_0_1_is_taken_over_by_its_own_stack() -> None:
    world = LegacyStack()
    cluster, members = world.read_legacy_records()
    world.write_legacy_records(
        {name: value for name, value in cluster.items() if name != "stack_id"},
        members,
    )
    world.send_settings_event(action="Create")
    assert len(world.bucket.states[events.STATE_PREFIX][0].members) == 3


def test_replacement_in_first_update_is_refused() -> None:
    world = LegacyStack()
    world.send_settings_event(action="Create")
    old = world.machines[next(iter(world.machines))].identity
    properties = events.build_member_properties(Identity("etcd", old.name, "10.0.0.77"))
    with pytest.raises(Refused, match=r"cannot replace members: first deploy the release without replacing"):
        world.dispatch_event(
            events.build_event("Update", MEMBER_RESOURCE_TYPE, properties, physical_id=str(old))
        )


def test_takeover_can_be_retried_after_rollback_and_shrink_by_old_release() -> None:
    world = LegacyStack()
    world.send_settings_event(action="Create")
    cluster, members = world.read_legacy_records()
    removed = f"etcd-3@{world.machines[world.stack_members[2].rpartition('/')[2]].identity.address}"
    smaller = {**cluster, "accepted": [{**cluster["accepted"][0], "size": 2}, *cluster["accepted"]]}
    world.write_legacy_records(smaller, {**members, removed: {**members[removed], "state": "left"}})
    world.etcd.connect([world.etcd.members[0].client_urls[0]]).remove(world.etcd.members[2])
    world.send_settings_event(action="Create", ClusterSize="2")
    world.send_cluster_event(world.stack_members[:2], "first")
    assert world.list_member_names() == ["etcd-1", "etcd-2"]


def test_a_stack_of_release_0_2_is_deleted_with_a_last_snapshot() -> None:
    """The stack is deleted right after the update, before the new function has changed the cluster."""
    world = LegacyStack()
    world.send_settings_event(action="Create")
    world.send_cluster_event(world.stack_members, "delete", "Delete")
    assert [line.split()[0] for line in world.etcd.history] == ["snapshot"]
    assert world.bucket.snapshots[-1].startswith("etcd/last-")
    assert world.instances.protected == set()


def test_deleting_legacy_voter_resources_keeps_members() -> None:
    world = LegacyStack()
    world.send_settings_event(action="Create")
    world.send_cluster_event(world.stack_members, "first")
    for machine in world.machines.values():
        old = {"MemberId": "abc", "InstanceId": "i-1", "Nonsense": "of 0.1"}
        assert (
            world.dispatch_event(
                events.build_event("Delete", VOTER_RESOURCE_TYPE, old, physical_id=str(machine.identity))
            )
            == {}
        )
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]
    assert world.instances.protected == {*world.machines}


def test_member_added_by_other_0_2_stack_blocks_update_until_that_stack_is_deleted() -> None:
    """The other stack sends its events to this function, which could no longer remove that stack's member."""
    world = LegacyStack()
    more = world.start_instance(world.allocate_identity("more-1"), {})
    identity = world.machines[more.rpartition("/")[2]].identity
    gateway = world.etcd.connect([world.etcd.members[0].client_urls[0]])
    gateway.add_learner(identity.peer_url)
    world.etcd.start_member(identity.address, "more-1")
    gateway.promote(world.etcd.members[3])
    cluster, members = world.read_legacy_records()
    key = f"more-1@{identity.address}"
    added = {
        **next(iter(members.values())),
        "stack_id": events.STACK_ID.replace("stack/etcd/", "stack/more/"),
    }
    world.write_legacy_records(cluster, {**members, key: added})
    message = r"^the stack more has added more-1 \([0-9a-f]+\) with release 0\.2: delete that stack first"
    with pytest.raises(Refused, match=message):
        world.send_settings_event(action="Create")
    assert world.bucket.states == {}
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3", "more-1"]
    # The member's record may remain long after its stack was deleted.
    gateway.remove(world.etcd.members[3])
    world.send_settings_event(action="Create")
    world.send_cluster_event(world.stack_members, "first")
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3"]


def test_legacy_records_are_read_again_after_rollback_and_resize_by_old_release() -> None:
    world = LegacyStack()
    world.send_settings_event(action="Create")
    world.send_cluster_event(world.stack_members, "first")
    assert world.bucket.states[events.STATE_PREFIX][0].reconciled_member_lists
    # a later step of the update fails, the stack rolls back, and release 0.2 adds a member
    more = world.launch_member("etcd-4")
    identity = world.machines[more.rpartition("/")[2]].identity
    gateway = world.etcd.connect([world.etcd.members[0].client_urls[0]])
    gateway.add_learner(identity.peer_url)
    world.etcd.start_member(identity.address, "etcd-4")
    gateway.promote(world.etcd.members[3])
    world.write_legacy_records(
        *world.build_legacy_records([machine.identity for machine in world.machines.values()])
    )
    with pytest.raises(Refused, match="deploy it with ClusterSize=4 first"):
        world.send_settings_event(action="Create", ClusterSize="3")
    world.send_settings_event(action="Create", ClusterSize="4")
    world.send_cluster_event([*world.stack_members, more], "again")
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3", "etcd-4"]
    world.send_settings_event(ClusterSize="2")
    world.send_cluster_event(world.stack_members[:2], "shrink")
    assert world.list_member_names() == ["etcd-1", "etcd-2"]


def test_a_cluster_that_was_resized_since_the_update_keeps_its_own_state() -> None:
    """The records of release 0.2 are still in the bucket."""
    world = LegacyStack()
    world.send_settings_event(action="Create")
    world.send_cluster_event(world.stack_members, "first")
    world.send_settings_event(ClusterSize="4")
    more = [*world.stack_members, world.launch_member("etcd-4")]
    world.send_cluster_event(more, "grow")
    state = world.bucket.states[events.STATE_PREFIX][0]
    world.send_settings_event(Release="0.4.0", ClusterSize="4")
    assert world.bucket.states[events.STATE_PREFIX][0] == state
    world.send_cluster_event(more, "next")
    assert world.list_member_names() == ["etcd-1", "etcd-2", "etcd-3", "etcd-4"]
