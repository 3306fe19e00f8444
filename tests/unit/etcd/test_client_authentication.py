"""Test when the client logs in to etcd and how it sends the token.

The fake servers in this module are as strict as etcd 3.5.28. The integration tests cover authentication with a real
etcd.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field
from typing import Any

import grpc
import pytest
from etcd3 import etcdrpc

from etcd_resize import membership_pb2 as wire
from etcd_resize.errors import LockedOut, Refused, Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.credentials import User
from etcd_resize.model.membership import Member

SNAPSHOT = bytes(512) + hashlib.sha256(bytes(512)).digest()
ROOT = User("root", "s3cret words")
INVALID = grpc.StatusCode.INVALID_ARGUMENT
FAILED = grpc.StatusCode.FAILED_PRECONDITION


@dataclass
class FakeAuthCluster:
    """The state that all fake members share."""

    auth_enabled: bool = True
    has_quorum: bool = True
    no_user_error: str = "user name is empty"
    """The error for a call without a token. etcd returns a different error if TLS is on."""
    member_add_error: str = ""
    """The error for MemberAdd if the user is not allowed to add members."""
    raft_index: int = 1
    unpublished_ids: set[int] = field(default_factory=set)
    """The IDs of the members whose client URLs are not in the member list yet."""
    members: list[FakeMemberServer] = field(default_factory=list)

    def list_logins(self) -> list[int]:
        """Return the ID of the member that received each login request."""
        return [member.id for member in self.members for name, _ in member.calls if name == "Authenticate"]


@dataclass
class FakeMemberServer:
    """The gRPC service of a fake member.

    ``tokens`` holds the tokens that the member accepts. ``calls`` records each called method with its token.

    etcd 3.5.28 requires the role root for the status and the member list, whereas earlier and later releases
    require less. A learner serves only its status, and also requires a token.
    """

    cluster: FakeAuthCluster
    id: int
    learner: bool = False
    tokens: set[str] = field(default_factory=set)
    calls: list[tuple[str, str]] = field(default_factory=list)
    url: str = ""

    def service(self, details: grpc.HandlerCallDetails) -> Any:
        """Return the handler for any gRPC method. Messages are passed as raw bytes."""
        name = details.method.rpartition("/")[2]

        def handle_call(request: bytes, context: grpc.ServicerContext) -> bytes:
            token = dict(context.invocation_metadata()).get("token", "")
            self.calls.append((name, str(token)))
            return self._build_response(name, request, str(token), context)

        if name == "Snapshot":
            return grpc.unary_stream_rpc_method_handler(lambda *call: iter([handle_call(*call)]))
        return grpc.unary_unary_rpc_method_handler(handle_call)

    def _build_response(self, name: str, request: bytes, token: str, context: grpc.ServicerContext) -> bytes:
        if self.learner and name != "Status":
            context.abort(FAILED, "etcdserver: rpc not supported for learner")
        if name == "Authenticate":
            return self._authenticate(etcdrpc.AuthenticateRequest.FromString(request), context)
        if self.cluster.auth_enabled and token not in self.tokens:
            if token:
                context.abort(grpc.StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token")
            context.abort(INVALID, f"etcdserver: {self.cluster.no_user_error}")
        if name == "AuthStatus":
            return self._read_auth_status(context)
        if name == "MemberAdd" and self.cluster.member_add_error:
            context.abort(FAILED, self.cluster.member_add_error)
        if name == "MemberList":
            listed = wire.MemberListResponse()
            for member in self.cluster.members:
                listed.members.add(
                    ID=member.id,
                    name=f"m{member.id}",
                    peerURLs=[f"http://127.0.0.{member.id}:2380"],
                    clientURLs=[] if member.id in self.cluster.unpublished_ids else [member.url],
                    isLearner=member.learner,
                )
            return bytes(listed.SerializeToString())
        self.cluster.raft_index += name == "Alarm"
        if name == "Status":
            status = wire.StatusResponse(leader=1, version="3.5.28", isLearner=self.learner)
            status.raftIndex = status.raftAppliedIndex = self.cluster.raft_index
            status.header.cluster_id, status.header.member_id = 1, self.id
            return bytes(status.SerializeToString())
        return etcdrpc.SnapshotResponse(blob=SNAPSHOT).SerializeToString() if name == "Snapshot" else b""

    def _read_auth_status(self, context: grpc.ServicerContext) -> bytes:
        if not self.cluster.has_quorum:
            context.abort(grpc.StatusCode.UNAVAILABLE, "etcdserver: request timed out")
        return bytes(wire.AuthStatusResponse(enabled=self.cluster.auth_enabled).SerializeToString())

    def _authenticate(self, request: Any, context: grpc.ServicerContext) -> bytes:
        if not self.cluster.has_quorum:
            context.abort(grpc.StatusCode.UNAVAILABLE, "etcdserver: request timed out")
        if not self.cluster.auth_enabled:
            context.abort(FAILED, "etcdserver: authentication is not enabled")
        if (request.name, request.password) != (ROOT.name, ROOT.password):
            context.abort(INVALID, "etcdserver: authentication failed, invalid user ID or password")
        token = f"token.{len(self.cluster.list_logins())}"
        for member in self.cluster.members:
            member.tokens.add(token)
        return bytes(etcdrpc.AuthenticateResponse(token=token).SerializeToString())


@pytest.fixture
def cluster() -> Iterator[FakeAuthCluster]:
    """Start two voters and a learner. The learner is the first endpoint that the client tries."""
    servers = FakeAuthCluster()
    servers.members += [
        FakeMemberServer(servers, 3, learner=True),
        FakeMemberServer(servers, 1),
        FakeMemberServer(servers, 2),
    ]
    running = []
    for member in servers.members:
        server = grpc.server(ThreadPoolExecutor(2))
        server.add_generic_rpc_handlers((member,))
        member.url = f"http://127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        server.start()
        running.append(server)
    yield servers
    for server in running:
        server.stop(None).wait()


Connect = Callable[[User | None], EtcdClient]


@pytest.fixture
def connect(cluster: FakeAuthCluster) -> Iterator[Connect]:
    gateways: list[EtcdClient] = []

    def create_client(user: User | None) -> EtcdClient:
        gateways.append(EtcdClient([member.url for member in cluster.members], user=user))
        return gateways[-1]

    yield create_client
    for gateway in gateways:
        with closing(gateway):
            pass


def read_healthy_members(gateway: EtcdClient) -> list[Member]:
    """Return the three members sorted by ID, and assert that all of them are healthy."""
    members = gateway.observe_cluster().members
    assert [member.health.problem for member in members] == ["", "", ""]
    return sorted(members, key=lambda member: member.id)


def test_one_login_at_voter_authenticates_all_calls_to_all_members(
    cluster: FakeAuthCluster, connect: Connect
) -> None:
    gateway = connect(ROOT)
    first, second, learner = read_healthy_members(gateway)
    for member in cluster.members:
        member.calls.clear()
    assert read_healthy_members(gateway)
    gateway.add_learner("http://127.0.0.9:2380")
    gateway.promote(learner)
    gateway.move_leader(first, second)
    gateway.defragment(second)
    gateway.measure_write_latency(first, "key", "value")
    assert list(gateway.stream_snapshot(first)) == [SNAPSHOT]
    gateway.remove(learner)
    (token,) = cluster.members[0].tokens
    calls = {call for member in cluster.members for call in member.calls}
    assert calls == {
        (name, token)
        for name in (
            "Status", "Range", "MemberList", "MemberAdd", "MemberPromote", "MoveLeader", "Defragment", "Put",
            "Snapshot", "MemberRemove", "Alarm",
        )
    }  # fmt: skip


@pytest.mark.parametrize("forgetful", [1, 3])
def test_token_unknown_to_one_member_is_renewed_for_all(
    cluster: FakeAuthCluster, connect: Connect, forgetful: int
) -> None:
    """A voter loses its tokens when it restarts. A learner starts without any, because snapshots contain no tokens."""
    gateway = connect(ROOT)
    assert read_healthy_members(gateway)
    before = cluster.list_logins()
    next(member for member in cluster.members if member.id == forgetful).tokens.clear()
    assert read_healthy_members(gateway)
    (renewed,) = cluster.list_logins()[len(before) :]
    assert renewed != 3
    assert read_healthy_members(gateway)
    assert len(cluster.list_logins()) == len(before) + 1


def test_login_retries_are_limited_if_member_rejects_every_token(
    cluster: FakeAuthCluster, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster.members[1], "tokens", _AlwaysEmptySet())
    view = connect(ROOT).observe_cluster()
    assert [member.health.problem for member in view.members] == ["", "invalid auth token", ""]
    assert len(cluster.list_logins()) <= 3


class _AlwaysEmptySet(set[str]):
    def add(self, element: str, /) -> None:
        """Discard the token."""


def test_no_login_without_auth(cluster: FakeAuthCluster, connect: Connect) -> None:
    cluster.auth_enabled = False
    gateway = connect(ROOT)
    first, *_ = read_healthy_members(gateway)
    gateway.add_learner("http://127.0.0.9:2380")
    assert list(gateway.stream_snapshot(first)) == [SNAPSHOT]
    assert cluster.list_logins() == []
    assert {token for member in cluster.members for _, token in member.calls} == {""}
    cluster.auth_enabled = True
    assert read_healthy_members(gateway)


@pytest.mark.parametrize("auth_enabled", [True, False])
def test_authentication_is_reported_only_with_evidence_and_without_a_failed_login(
    cluster: FakeAuthCluster, connect: Connect, *, auth_enabled: bool
) -> None:
    cluster.auth_enabled = auth_enabled
    gateway = connect(ROOT)
    assert gateway.probe_authentication() is None

    gateway.observe_cluster()
    logins = cluster.list_logins()
    assert gateway.probe_authentication() == auth_enabled
    assert cluster.list_logins() == logins

    cluster.has_quorum = False
    assert gateway.probe_authentication() is None


def test_failed_change_of_users_stops_the_later_ones(cluster: FakeAuthCluster, connect: Connect) -> None:
    cluster.auth_enabled = False
    gateway = connect(None)
    gateway.observe_cluster()
    cluster.auth_enabled = True

    with pytest.raises(Refused):
        gateway.auth([("UserGrantRole", {"user": "root", "role": "root"}), ("AuthEnable", {})])

    received = {name for member in cluster.members for name, _ in member.calls}
    assert received & {"UserGrantRole", "AuthEnable"} == {"UserGrantRole"}


def test_login_is_retried_without_quorum(cluster: FakeAuthCluster, connect: Connect) -> None:
    cluster.has_quorum = False
    gateway = connect(ROOT)
    with pytest.raises(Retryable, match="root cannot log in, which needs a quorum: request timed out"):
        gateway.observe_cluster()
    cluster.has_quorum = True
    assert read_healthy_members(gateway)


@pytest.mark.parametrize(
    ("answer", "sentence"),
    [
        (
            "user name is empty",
            "etcd asks for a user and a password: set EtcdUser and EtcdPasswordSecret",
        ),
        ("user name not found", "set EtcdUser, or create an etcd user called etcd-resize with the role root"),
        ("permission denied", "set EtcdUser, or create an etcd user called etcd-resize with the role root"),
    ],
    ids=["no TLS", "the certificate names no user", "the certificate's user has not the right"],
)
def test_missing_user_is_refused_with_parameter_names(
    cluster: FakeAuthCluster, connect: Connect, answer: str, sentence: str
) -> None:
    cluster.no_user_error = answer
    for cluster.has_quorum in (False, True):
        with pytest.raises(Refused, match=sentence) as caught:
            connect(None).observe_cluster()
        assert isinstance(caught.value, LockedOut) == cluster.has_quorum
    assert read_healthy_members(connect(ROOT))


def test_wrong_password_is_refused_and_not_revealed(connect: Connect) -> None:
    with pytest.raises(Refused, match="does not accept the user root") as caught:
        connect(User("root", "another")).observe_cluster()
    assert "another" not in f"{caught.value!r} {caught.value.__cause__!r}"


@pytest.mark.parametrize(
    "answer",
    ["etcdserver: permission denied", "etcdserver: user name not found", "auth: user not found"],
)
def test_user_without_root_role_is_refused_with_remedy(
    cluster: FakeAuthCluster, connect: Connect, answer: str
) -> None:
    cluster.member_add_error = answer
    gateway = connect(ROOT)
    gateway.observe_cluster()
    with pytest.raises(Refused, match="the user in EtcdUser needs etcd's role root"):
        gateway.add_learner("http://127.0.0.9:2380")


def test_members_that_respond_before_their_client_urls_are_listed_can_be_called(
    cluster: FakeAuthCluster, connect: Connect
) -> None:
    cluster.unpublished_ids = {1, 2, 3}
    gateway = connect(ROOT)
    first, second, learner = read_healthy_members(gateway)
    gateway.move_leader(first, second)
    gateway.promote(learner)


def test_call_to_a_member_without_a_known_url_is_retryable(connect: Connect) -> None:
    with pytest.raises(Retryable, match="has not published a client URL yet"):
        connect(ROOT).read_revision(Member(9, "", ("http://127.0.0.9:2380",)))
