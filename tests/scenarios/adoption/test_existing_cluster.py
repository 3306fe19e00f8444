"""Test joining an existing cluster. A join that cannot work is refused before any instance is created."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.errors import Refused, Retryable
from etcd_resize.model.plan import parse_first_step_from_log_line
from etcd_resize.model.probes.port_probes import PortProbes
from tests.support.fakes.builders import events
from tests.support.fakes.services.etcd import FakeCluster, FakeGateway
from tests.support.fakes.stacks.stack import FakeStack

EXISTING_MEMBERS = {"pg1": "10.9.0.1", "pg2": "10.9.0.2", "pg3": "10.9.0.3"}
REACHABLE_CLIENT_URL = "http://10.9.0.1:2379"


class JoiningStack(FakeStack):
    """A stack that is about to join an existing cluster.

    ``client`` and ``peer`` are the URLs that the member pg1 advertises. ``base`` is the BaseUserData.
    """

    def __init__(
        self, client: str = REACHABLE_CLIENT_URL, peer: str = "http://10.9.0.1:2380", base: str = ""
    ) -> None:
        super().__init__(existing=EXISTING_MEMBERS)
        self.bucket.kept_settings.clear()
        self.settings["BaseUserData"] = base
        first, *rest = self.etcd.members
        first = replace(first, client_urls=tuple(client.split(",")), peer_urls=tuple(peer.split(",")))
        self.etcd.members = [first, *rest]

    def can_resolve(self, name: str) -> bool:
        return name == "pg1.example.com"


WILDCARD_ADDRESS = "0.0.0.0"  # noqa: S104 - somebody else's etcd listens there


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", "127.0.1.1", WILDCARD_ADDRESS, "[::]", "[::1]"])
def test_unreachable_advertised_urls_are_refused_with_remedy(host: str) -> None:
    with pytest.raises(Refused) as refusal:
        JoiningStack(peer=f"http://{host}:2380").send_settings_event("Create")
    assert f") advertises the peer URL http://{host}:2380, which no other machine can reach: start" in str(
        refusal.value
    )
    assert " --listen-peer-urls=http://<its address>:2380, then run etcdctl member update " in str(
        refusal.value
    )
    assert str(refusal.value).endswith(" --peer-urls=http://<its address>:2380")
    with pytest.raises(Refused) as refusal:
        JoiningStack(client=f"http://{host}:2379").send_settings_event("Create")
    assert str(refusal.value).endswith(
        f"advertises the client URL http://{host}:2379, which no other machine can reach: start it with"
        " --advertise-client-urls=http://<its address>:2379"
    )


@pytest.mark.parametrize(
    "host", ["pg1.example.com", "ip-10-9-0-1", "[fd00::1]", "localhost:2379,http://10.9.0.1"]
)
def test_cluster_with_reachable_urls_is_joined(host: str) -> None:
    """The join also works with a short host name that each instance completes, or if only one URL is reachable."""
    JoiningStack(client=f"http://{host}:2379", peer=f"http://{host}:2380").send_settings_event("Create")


def test_refusal_of_a_name_from_etc_hosts_names_dns() -> None:
    with pytest.raises(
        Refused, match="the VPC's DNS does not resolve: add the name to a private hosted zone"
    ) as refusal:
        JoiningStack(client="http://pg1.lan:2379", peer="http://pg1.lan:2380").send_settings_event("Create")
    assert "..." not in str(refusal.value)


def test_taken_member_name_is_refused_before_an_instance_is_launched() -> None:
    world = FakeStack(existing={"pg1": "10.9.0.1", "etcd-2": "10.9.0.2", "pg3": "10.9.0.3"})
    with pytest.raises(Refused, match="already has the name etcd-2: choose another ClusterName"):
        world.send_settings_event("Create", ClusterSize="2", Replacements=" ".join(["blue"] * 8))
    world.send_settings_event("Create", ClusterSize="1")
    world.create_cluster(1)
    with pytest.raises(Refused, match="already has the name etcd-2: remove that member"):
        world.send_settings_event(ClusterSize="2")


def test_host_name_defined_in_user_data_is_accepted() -> None:
    hosts = "I2Nsb3VkLWNvbmZpZwpib290Y21kOiBbZWNobyAxMC45LjAuMSBwZzEubGFuID4+L2V0Yy9ob3N0c10K"
    JoiningStack(peer="http://pg1.lan:2380", base=hosts).send_settings_event("Create")


def test_joined_stack_can_be_updated_despite_unreachable_advertised_url() -> None:
    world = FakeStack(existing=EXISTING_MEMBERS)
    world.create_cluster(1)
    member = world.etcd.members[0]
    world.etcd.members[0] = replace(member, client_urls=("http://localhost:2379", *member.client_urls))
    world.send_settings_event(StabilizationSeconds="6")


def test_dead_foreign_member_is_reported_with_removal_command() -> None:
    world = JoiningStack()
    dead = world.etcd.members[2]
    world.etcd.down.add(dead.id)
    message = rf"^pg3 .* is not healthy, and does not belong to this stack: .* run etcdctl member remove {dead.id:x},"
    with pytest.raises(Refused, match=message):
        world.send_settings_event("Create")
    assert world.machines == {}
    world.etcd.members.remove(dead)
    world.send_settings_event("Create")


def test_dead_foreign_member_does_not_block_settings_change() -> None:
    world = FakeStack(existing=EXISTING_MEMBERS)
    world.create_cluster(1)
    world.etcd.down.add(world.etcd.members[2].id)
    world.send_settings_event(StabilizationSeconds="6")
    with pytest.raises(Refused, match="run etcdctl member remove"):
        world.send_settings_event(ClusterSize="2")


def test_members_are_removed_after_all_foreign_members_were_replaced() -> None:
    """``ExistingEndpoints`` is outdated, but the stack must find the cluster after its own last member is removed."""
    world = FakeStack(existing=EXISTING_MEMBERS)
    world.create_cluster(2)
    world.etcd.members = [
        replace(
            member,
            peer_urls=tuple(url.replace("10.9.0.", "10.9.1.") for url in member.peer_urls),
            client_urls=tuple(url.replace("10.9.0.", "10.9.1.") for url in member.client_urls),
        )
        for member in world.etcd.members
    ]
    world.delete()
    assert world.list_member_names() == [*EXISTING_MEMBERS]


def test_a_migrated_cluster_is_deleted_with_the_stack_after_a_last_snapshot() -> None:
    """``ExistingEndpoints`` is still set. The deletion used to fail at the last member, with no snapshot."""
    world = FakeStack(existing=EXISTING_MEMBERS)
    members = world.create_cluster(3)
    world.etcd.members = [member for member in world.etcd.members if member.name not in EXISTING_MEMBERS]
    world.send_cluster_event(members, "delete", "Delete")
    assert world.bucket.snapshots[-1].startswith("etcd/last-")
    assert world.instances.protected == set()


def test_a_migrated_cluster_without_a_quorum_keeps_its_instances() -> None:
    """Without a quorum, the member list may be stale, so the cluster may still have foreign members."""
    world = FakeStack(existing=EXISTING_MEMBERS)
    members = world.create_cluster(3)
    world.etcd.members = [member for member in world.etcd.members if member.name not in EXISTING_MEMBERS]
    world.etcd.down |= {member.id for member in world.etcd.members[1:]}
    with pytest.raises(Refused):
        world.send_cluster_event(members, "delete", "Delete")
    assert len(world.instances.protected) == 3


def test_stack_owns_joined_cluster_only_after_foreign_members_are_removed() -> None:
    """Otherwise, deleting the stack would cost the foreign members their quorum."""
    world = FakeStack(existing=EXISTING_MEMBERS)
    members = world.create_cluster(3)
    with pytest.raises(
        Refused, match=r"is deleted with this stack, and pg1 .*, pg2 .*, pg3 .* with it: set Exis"
    ):
        world.send_settings_event(ExistingEndpoints="")
    world.etcd.members = [member for member in world.etcd.members if member.name not in EXISTING_MEMBERS]
    world.send_settings_event(ExistingEndpoints="")
    answer = world.send_cluster_event(members, "alone")
    assert not any(address in answer["Endpoints"] for address in EXISTING_MEMBERS.values()), (
        "clients would ask them"
    )


def test_delete_is_refused_if_foreign_members_would_lose_quorum() -> None:
    world = FakeStack(existing=EXISTING_MEMBERS)
    members = world.create_cluster(3)
    stored = world.bucket.kept_settings[events.STATE_PREFIX]
    own = tuple((name, "" if name == "ExistingEndpoints" else value) for name, value in stored.properties)
    # as if this stack had created the cluster
    world.bucket.kept_settings[events.STATE_PREFIX] = replace(stored, properties=own)
    # CloudFormation deletes the functions despite the refusal, so the snapshot cannot be taken later.
    with pytest.raises(Refused, match=r"^pg1, pg2, pg3 would lose the quorum: .* snapshot is etcd/last-"):
        world.send_cluster_event(members, "delete", "Delete")
    assert len(world.instances.protected) == 3
    world.etcd.members = [member for member in world.etcd.members if member.name not in EXISTING_MEMBERS]
    world.send_cluster_event(members, "again", "Delete")
    assert world.instances.protected == set()


def test_silent_ports_block_only_the_first_join(monkeypatch: pytest.MonkeyPatch) -> None:
    joining, joined = JoiningStack(), FakeStack(existing=EXISTING_MEMBERS)
    joined.create_cluster(1)
    monkeypatch.setattr(FakeCluster, "probe_ports", lambda *_: PortProbes())
    with pytest.raises(Refused, match="no member has answered"):
        joining.send_settings_event("Create")
    assert "no member has answered" in joined.send_settings_event(ClusterSize="2")["Warnings"]


def test_failure_to_disarm_an_alarm_warns_and_does_not_block_the_deletion(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def time_out(_: FakeGateway, member_id: int) -> None:
        raise Retryable("no answer in time")

    world = FakeStack(existing=EXISTING_MEMBERS)
    world.create_cluster(1)
    world.etcd.alarms = (f"NOSPACE on {world.etcd.members[-1].id:x}",)
    monkeypatch.setattr(FakeGateway, "disarm_nospace_of_member", time_out)
    world.delete()
    assert world.list_member_names() == [*EXISTING_MEMBERS]
    printed_steps = [parse_first_step_from_log_line(line)[0] for line in caplog.messages]
    assert sum("run etcdctl alarm disarm" in step for step in printed_steps) == 1
