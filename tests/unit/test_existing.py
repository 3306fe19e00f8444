"""A stack joins an existing cluster. If this cannot work, the function says so before there is an instance."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.errors import REASON_LIMIT, Refused
from tests.support import events
from tests.support.fake_stack import FakeStack

EXISTING = {"pg1": "10.9.0.1", "pg2": "10.9.0.2", "pg3": "10.9.0.3"}
GOOD = "http://10.9.0.1:2379"


class Joining(FakeStack):
    """``client`` and ``peer``: the URLs that pg1 advertises. ``base``: BaseUserData."""

    def __init__(self, client: str = GOOD, peer: str = "http://10.9.0.1:2380", base: str = "") -> None:
        super().__init__(existing=EXISTING)
        self.bucket.kept_settings.clear()
        self.settings["BaseUserData"] = base
        first, *rest = self.etcd.members
        first = replace(first, client_urls=tuple(client.split(",")), peer_urls=tuple(peer.split(",")))
        self.etcd.members = [first, *rest]

    def resolves(self, name: str) -> bool:
        return name == "pg1.example.com"


ANY = "0.0.0.0"  # noqa: S104 - somebody else's etcd listens there


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", "127.0.1.1", ANY, "[::]", "[::1]", "pg1.lan"])
def test_urls_that_lead_nowhere_are_refused_with_the_command_that_helps(host: str) -> None:
    with pytest.raises(Refused) as refusal:
        Joining(peer=f"http://{host}:2380").set("Create")
    assert f") advertises the peer URL http://{host}:2380, which no other machine can reach: run" in str(
        refusal.value
    )
    assert str(refusal.value).endswith(" --peer-urls=http://<its address>:2380")
    with pytest.raises(Refused) as refusal:
        Joining(client=f"http://{host}:2379").set("Create")
    assert str(refusal.value).endswith(
        f"advertises the client URL http://{host}:2379, which no other machine can reach: start it with"
        " --advertise-client-urls=http://<its address>:2379"
    )
    assert len(str(refusal.value)) < REASON_LIMIT


@pytest.mark.parametrize(
    "host", ["pg1.example.com", "ip-10-9-0-1", "[fd00::1]", "localhost:2379,http://10.9.0.1"]
)
def test_a_cluster_that_works_is_joined(host: str) -> None:
    """Also if each instance must complete a short host name, or if only one of several URLs can be reached."""
    Joining(client=f"http://{host}:2379", peer=f"http://{host}:2380").set("Create")


def test_a_name_that_new_instances_have_in_their_own_hosts_file_is_no_obstacle() -> None:
    hosts = "I2Nsb3VkLWNvbmZpZwpib290Y21kOiBbZWNobyAxMC45LjAuMSBwZzEubGFuID4+L2V0Yy9ob3N0c10K"
    Joining(peer="http://pg1.lan:2380", base=hosts).set("Create")


def test_a_stack_that_has_joined_may_stay_as_it_is() -> None:
    world = FakeStack(existing=EXISTING)
    world.grown(1)
    member = world.etcd.members[0]
    world.etcd.members[0] = replace(member, client_urls=("http://localhost:2379", *member.client_urls))
    world.set(StabilizationSeconds="6")


def test_a_dead_member_of_others_is_told_of_with_the_command_that_removes_it() -> None:
    world = Joining()
    dead = world.etcd.members[2]
    world.etcd.down.add(dead.id)
    message = rf"^pg3 .* is not healthy, and is not of this stack: .* run etcdctl member remove {dead.id:x},"
    with pytest.raises(Refused, match=message):
        world.set("Create")
    assert world.machines == {}
    world.etcd.members.remove(dead)
    world.set("Create")


def test_a_dead_member_of_others_keeps_nobody_from_changing_a_setting() -> None:
    world = FakeStack(existing=EXISTING)
    world.grown(1)
    world.etcd.down.add(world.etcd.members[2].id)
    world.set(StabilizationSeconds="6")
    with pytest.raises(Refused, match="run etcdctl member remove"):
        world.set(ClusterSize="2")


def test_members_leave_although_all_members_of_others_were_replaced() -> None:
    """``ExistingEndpoints`` has only the earlier ones. After its last own member, the stack must find the others."""
    world = FakeStack(existing=EXISTING)
    world.grown(2)
    world.etcd.members = [
        replace(
            member,
            peer_urls=tuple(url.replace("10.9.0.", "10.9.1.") for url in member.peer_urls),
            client_urls=tuple(url.replace("10.9.0.", "10.9.1.") for url in member.client_urls),
        )
        for member in world.etcd.members
    ]
    world.delete()
    assert world.names() == [*EXISTING]


def test_a_migrated_cluster_is_deleted_with_the_stack_after_a_last_snapshot() -> None:
    """With TLS, ``ExistingEndpoints`` must stay. Until now, the last member refused to leave, without a snapshot."""
    world = FakeStack(existing=EXISTING)
    members = world.grown(3)
    world.etcd.members = [member for member in world.etcd.members if member.name not in EXISTING]
    world.send(members, "delete", "Delete")
    assert world.bucket.snapshots[-1].startswith("etcd/last-")
    assert world.instances.protected == set()


def test_a_migrated_cluster_without_a_quorum_keeps_its_instances() -> None:
    """Its list of members may be old, so others may have members in it."""
    world = FakeStack(existing=EXISTING)
    members = world.grown(3)
    world.etcd.members = [member for member in world.etcd.members if member.name not in EXISTING]
    world.etcd.down |= {member.id for member in world.etcd.members[1:]}
    with pytest.raises(Refused):
        world.send(members, "delete", "Delete")
    assert len(world.instances.protected) == 3


def test_the_cluster_of_others_belongs_to_the_stack_only_when_their_members_are_out() -> None:
    """Otherwise, the deletion of the stack would take the quorum from the other members."""
    world = FakeStack(existing=EXISTING)
    members = world.grown(3)
    with pytest.raises(
        Refused, match=r"is deleted with this stack, and pg1 .*, pg2 .*, pg3 .* with it: set Exis"
    ):
        world.set(ExistingEndpoints="")
    world.etcd.members = [member for member in world.etcd.members if member.name not in EXISTING]
    world.set(ExistingEndpoints="")
    answer = world.send(members, "alone")
    assert not any(address in answer["Endpoints"] for address in EXISTING.values()), "clients would ask them"


def test_no_stack_takes_the_quorum_from_members_that_others_have_added_to_its_cluster() -> None:
    world = FakeStack(existing=EXISTING)
    members = world.grown(3)
    stored = world.bucket.kept_settings[events.PREFIX]
    own = tuple((name, "" if name == "ExistingEndpoints" else value) for name, value in stored.properties)
    # as if this stack had created the cluster
    world.bucket.kept_settings[events.PREFIX] = replace(stored, properties=own)
    # CloudFormation then deletes the functions all the same, so nothing can take this snapshot later
    with pytest.raises(Refused, match=r"^pg1 .*, pg3 .* would lose the quorum: .* snapshot is etcd/last-"):
        world.send(members, "delete", "Delete")
    assert len(world.instances.protected) == 3
    world.etcd.members = [member for member in world.etcd.members if member.name not in EXISTING]
    world.send(members, "again", "Delete")
    assert world.instances.protected == set()
