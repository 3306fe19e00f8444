"""Send every request of the Lambda functions to real clusters whose members run two minor versions.

The newer member leads, so it accepts requests that the older member must then apply.
"""

from __future__ import annotations

import inspect
from base64 import b64encode
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from itertools import pairwise
from pathlib import Path

import grpc
import pytest

from etcd_resize.errors import Refused
from etcd_resize.etcd import key_values, port_probes
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.etcd.client.connection import Connection, TokenInterceptor
from etcd_resize.model.credentials import User
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import CORRUPT_ALARM, ClusterView, Member
from etcd_resize.model.specs import MemberSpec
from etcd_resize.planning.access import users
from playground.host.tools import SUPPORTED_ETCD_VERSIONS
from playground.host.waiting import wait_until
from tests.support.processes.etcd import EtcdProcess, build_etcd_environment, require_etcd, try_read_view
from tests.support.processes.membership_changes import (
    add_learner_with_retries,
    promote_with_retries,
    remove_with_retries,
)

pytestmark = pytest.mark.integration

ROOT = User("root", "root-password")
DEBIAN_12, DEBIAN_13 = "3.4.23", "3.5.16"
LOCAL_METHODS = {"close", "exclude_removed_members_from_probes"}
"""The public methods of ``EtcdClient`` that send nothing."""


class RecordingClient(EtcdClient):
    """A client that records which of its attributes have been used."""

    def __init__(self, endpoints: Sequence[str], user: User | None) -> None:
        self.used_names: set[str] = set()
        super().__init__(endpoints, None, user)

    def __getattribute__(self, name: str) -> object:
        super().__getattribute__("used_names").add(name)
        return super().__getattribute__(name)


class MixedCluster:
    """The member m1 with the older version, and m2 and m3 with the newer one. m2 leads."""

    def __init__(self, folder: Path, addresses: list[str], cleanup: ExitStack) -> None:
        self._folder, self._cleanup = folder, cleanup
        self.identities = [Identity("mixed", f"m{number}", addresses[number - 1]) for number in (1, 2, 3, 4)]
        self.processes: list[EtcdProcess] = []

    def start(self, older: str, newer: str, user: User | None) -> RecordingClient:
        """Start the members, enable authentication if there is a ``user``, and return a client."""
        for identity, version in zip(self.identities, (older, newer, newer), strict=False):
            self.start_member(identity, version, self.identities[:3], "new")
        client = RecordingClient([identity.client_url for identity in self.identities[:3]], user)
        self._cleanup.callback(client.close)
        view = wait_for_serving_members(client, 3)
        assert view.leader
        if view.leader.name != "m2":
            client.move_leader(view.leader, get_member(view, "m2"))
            view = wait_for_serving_members(client, 3)
        assert view.leader == get_member(view, "m2")
        if user:
            client.auth([*users.plan_ensure_root_user(user.name, user.password, ()), ("AuthEnable", {})])
            wait_for_serving_members(client, 3)
        return client

    def start_member(self, identity: Identity, version: str, initial: Sequence[Identity], state: str) -> None:
        peer_urls = {member.name: member.peer_url for member in initial}
        environment = build_etcd_environment(MemberSpec(identity, "mixed"), peer_urls, state)
        self.processes.append(EtcdProcess(require_etcd(version), self._folder, environment))
        self._cleanup.callback(self.processes[-1].kill)


@pytest.fixture
def cluster(addresses: list[str], tmp_path: Path) -> Iterator[MixedCluster]:
    with ExitStack() as cleanup:
        yield MixedCluster(tmp_path, addresses, cleanup)


def wait_for_view(client: EtcdClient, condition: Callable[[ClusterView], bool], what: str) -> ClusterView:
    views: list[ClusterView | None] = []

    def is_reached() -> bool:
        views.append(view := try_read_view(client))
        return bool(view and condition(view))

    wait_until(is_reached, what)
    assert views[-1]
    return views[-1]


def wait_for_serving_members(client: EtcdClient, count: int) -> ClusterView:
    def is_reached(view: ClusterView) -> bool:
        leaders = [member.health.leader for member in view.members if member.health.serving]
        return len(leaders) == count and len({*leaders}) == 1

    return wait_for_view(client, is_reached, f"{count} members serve, and agree on the leader")


def get_member(view: ClusterView, name: str) -> Member:
    member = view.find_member_by_name(name)
    assert member
    return member


def can_log_in(url: str, user: User) -> bool:
    with closing(Connection(url, None, TokenInterceptor())) as connection:
        try:
            return bool(connection.authenticate(user))
        except grpc.RpcError:
            return False


def send_user_requests(client: EtcdClient, urls: Sequence[str], *, has_passwords: bool) -> None:
    client.authorize()
    assert client.asks_for_users() == has_passwords
    access = users.parse_prefix_access(["/orders/"], [])
    calls, _ = users.plan_add_user("orders", access, "secret", (), (), set())
    client.auth(
        [*calls, ("UserList", {}), ("RoleList", {}), *users.build_account_queries(["orders"], ["orders"])]
    )
    for url in urls if has_passwords else ():
        assert can_log_in(url, User("orders", "secret"))
        assert not can_log_in(url, User("orders", ""))
    client.auth([("UserDelete", {"name": "orders"}), ("RoleDelete", {"role": "orders"})])


def send_key_requests(client: EtcdClient) -> None:
    client.measure_write_latency(client.observe_cluster().voters[0], "/app/config", "text")
    assert client.first_keys([(b64encode(b"/app/").decode(), b64encode(b"/app0").decode())]) != [""]
    assert client.read_sibling_keys(["config"])
    transaction = key_values._build_transaction([key_values.GuardedWrite(b"/app/new", b"text", 0)])
    assert client.call_kv_service("write keys", lambda stub: stub.Txn(transaction, 5)).succeeded
    client.delete_key("/app/config")
    client.compact()
    client.disarm()
    client.disarm(CORRUPT_ALARM)


def send_requests_to_member(client: EtcdClient, member: Member) -> None:
    client.measure_write_latency(member, "/app/health", member.name)
    assert client.summarize_keyspace(member, client.read_revision(member)).revision
    assert b"".join(client.stream_snapshot(member))
    client.defragment(member)
    client.disarm_nospace_of_member(member.id)
    with client.hold_watch_stream(member):
        assert client.is_responding(member)
    assert client.fetch_certificate_expiry(member) is None
    assert not client.is_serving_v2_api(member)
    assert client.fetch_activity(member.client_urls)
    assert client.fetch_metrics(member.client_urls)


@pytest.mark.long
@pytest.mark.parametrize("user", [None, ROOT], ids=["no passwords", "passwords"])
@pytest.mark.parametrize(
    ("older", "newer"),
    [(DEBIAN_12, DEBIAN_13), *pairwise((DEBIAN_12, *SUPPORTED_ETCD_VERSIONS))],
)
def test_no_request_makes_a_member_exit(
    cluster: MixedCluster, older: str, newer: str, user: User | None
) -> None:
    client = cluster.start(older, newer, user)
    view = wait_for_serving_members(client, 3)
    client_urls = [url for member in view.members for url in member.client_urls]
    send_user_requests(client, client_urls, has_passwords=bool(user))
    send_key_requests(client)
    for member in view.members:
        send_requests_to_member(client, member)
    probes = port_probes.probe_ports(
        client_urls, [member.peer_urls[0] for member in view.members], None, None, user
    )
    assert [probe.has_authentication for probe in probes.clients] == [bool(user)] * 3
    assert client.probe_authentication() is (user is not None)

    fourth = cluster.identities[3]
    add_learner_with_retries(client, fourth.peer_url)
    cluster.start_member(fourth, newer, cluster.identities, "existing")
    learner = wait_for_view(client, lambda view: bool(view.find_member_by_name("m4")), "m4 has started")
    promote_with_retries(client, get_member(learner, "m4"))
    view = wait_for_serving_members(client, 4)
    assert view.leader
    client.move_leader(view.leader, get_member(view, "m1"))
    # This is how a stack leaves an older cluster.
    remove_with_retries(client, get_member(view, "m4"))
    wait_for_serving_members(client, 3)
    client.auth([("AuthDisable", {})])

    # A member that serves a linearizable read has applied all earlier entries.
    wait_for_serving_members(client, 3)
    assert all(process.is_running for process in cluster.processes[:3])
    methods = {name for name, _ in inspect.getmembers(EtcdClient, inspect.isfunction) if name[0] != "_"}
    assert methods - client.used_names <= LOCAL_METHODS


@pytest.mark.long
def test_stopped_3_4_member_starts_again_and_gets_no_empty_password(cluster: MixedCluster) -> None:
    client = cluster.start(DEBIAN_12, DEBIAN_13, ROOT)
    old_process = cluster.processes[0]
    assert not can_log_in(old_process.client_url, User(ROOT.name, ""))
    assert client.asks_for_users()
    wait_for_serving_members(client, 3)
    old_process.kill()
    wait_for_serving_members(client, 2)
    assert client.asks_for_users()
    with pytest.raises(Refused, match=r"^m1 .* may run etcd 3\.4, which would store an empty password"):
        client.auth([("UserAdd", {"name": "orders", "password": "secret"})])
    old_process.start()
    wait_for_serving_members(client, 3)


@pytest.mark.long
def test_token_from_before_a_restore_of_3_4_is_replaced(cluster: MixedCluster) -> None:
    client = cluster.start(DEBIAN_12, DEBIAN_12, ROOT)
    # A restore resets the Raft index, so the index in an earlier token is one that the log has not reached.
    client._interceptor.token = "earlier.1000000"  # noqa: S105 - This is no secret.
    assert all(member.health.serving for member in client.observe_cluster().members)


@pytest.mark.long
def test_user_can_be_added_while_a_newer_member_is_down(cluster: MixedCluster) -> None:
    client = cluster.start(DEBIAN_13, DEBIAN_13, None)
    cluster.processes[0].kill()
    wait_for_serving_members(client, 2)
    assert not client.asks_for_users()
    client.auth([("UserAdd", {"name": "orders", "password": "secret"})])
