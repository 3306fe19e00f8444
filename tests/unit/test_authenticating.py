"""When the function logs in to etcd, and how it sends the token. The stand-ins here are as strict as etcd 3.5.28.

``tests/integration/test_auth.py`` has the tests with real etcd.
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
from etcd_resize.model.membership import Member, User

SNAPSHOT = bytes(512) + hashlib.sha256(bytes(512)).digest()
ROOT = User("root", "s3cret words")
INVALID = grpc.StatusCode.INVALID_ARGUMENT
FAILED = grpc.StatusCode.FAILED_PRECONDITION


@dataclass
class Cluster:
    """What all members know."""

    enabled: bool = True
    quorum: bool = True
    no_user_error: str = "user name is empty"
    """Their error for a call without a token. With TLS it is a different one."""
    forbidden: str = ""
    """Their error for a new member, if the user may not add one."""
    members: list[Server] = field(default_factory=list)

    def logins(self) -> list[int]:
        """The IDs of the members that were asked for a token, once for each time."""
        return [member.id for member in self.members for name, _ in member.calls if name == "Authenticate"]


@dataclass
class Server:
    """A member. ``tokens``: the tokens that it knows. ``seen``: the methods that were called, each with its token.

    etcd 3.5.28 asks for the role root before it gives its status or the member list. Earlier and later releases ask for
    less. A learner gives only its status, and also asks for a token.
    """

    cluster: Cluster
    id: int
    learner: bool = False
    tokens: set[str] = field(default_factory=set)
    calls: list[tuple[str, str]] = field(default_factory=list)
    url: str = ""

    def service(self, details: grpc.HandlerCallDetails) -> Any:
        """The handler of every method. Messages stay bytes."""
        name = details.method.rpartition("/")[2]

        def answer(request: bytes, context: grpc.ServicerContext) -> bytes:
            token = dict(context.invocation_metadata()).get("token", "")
            self.calls.append((name, str(token)))
            return self._answer(name, request, str(token), context)

        if name == "Snapshot":
            return grpc.unary_stream_rpc_method_handler(lambda *call: iter([answer(*call)]))
        return grpc.unary_unary_rpc_method_handler(answer)

    def _answer(self, name: str, request: bytes, token: str, context: grpc.ServicerContext) -> bytes:
        if self.learner and name != "Status":
            context.abort(FAILED, "etcdserver: rpc not supported for learner")
        if name == "Authenticate":
            return self._authenticate(etcdrpc.AuthenticateRequest.FromString(request), context)
        if self.cluster.enabled and token not in self.tokens:
            if token:
                context.abort(grpc.StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token")
            context.abort(INVALID, f"etcdserver: {self.cluster.no_user_error}")
        if name == "MemberAdd" and self.cluster.forbidden:
            context.abort(FAILED, self.cluster.forbidden)
        if name == "MemberList":
            listed = wire.MemberListResponse()
            for member in self.cluster.members:
                listed.members.add(
                    ID=member.id,
                    name=f"m{member.id}",
                    peerURLs=[f"http://127.0.0.{member.id}:2380"],
                    clientURLs=[member.url],
                    isLearner=member.learner,
                )
            return bytes(listed.SerializeToString())
        if name == "Status":
            status = wire.StatusResponse(leader=1, version="3.5.28", isLearner=self.learner)
            status.header.cluster_id, status.header.member_id = 1, self.id
            return bytes(status.SerializeToString())
        return etcdrpc.SnapshotResponse(blob=SNAPSHOT).SerializeToString() if name == "Snapshot" else b""

    def _authenticate(self, request: Any, context: grpc.ServicerContext) -> bytes:
        if not self.cluster.quorum:
            context.abort(grpc.StatusCode.UNAVAILABLE, "etcdserver: request timed out")
        if not self.cluster.enabled:
            context.abort(FAILED, "etcdserver: authentication is not enabled")
        if (request.name, request.password) != (ROOT.name, ROOT.password):
            context.abort(INVALID, "etcdserver: authentication failed, invalid user ID or password")
        token = f"token.{len(self.cluster.logins())}"
        for member in self.cluster.members:
            member.tokens.add(token)
        return bytes(etcdrpc.AuthenticateResponse(token=token).SerializeToString())


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Two voters and a learner. The function asks the learner first."""
    servers = Cluster()
    servers.members += [Server(servers, 3, learner=True), Server(servers, 1), Server(servers, 2)]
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
def connect(cluster: Cluster) -> Iterator[Connect]:
    gateways: list[EtcdClient] = []

    def connected(user: User | None) -> EtcdClient:
        gateways.append(EtcdClient([member.url for member in cluster.members], user=user))
        return gateways[-1]

    yield connected
    for gateway in gateways:
        with closing(gateway):
            pass


def serving(gateway: EtcdClient) -> list[Member]:
    """The three members by their IDs. Each must be healthy."""
    members = gateway.view().members
    assert [member.health.problem for member in members] == ["", "", ""]
    return sorted(members, key=lambda member: member.id)


def test_one_login_at_a_voter_is_enough_for_every_call_to_every_member(
    cluster: Cluster, connect: Connect
) -> None:
    gateway = connect(ROOT)
    first, second, learner = serving(gateway)
    for member in cluster.members:
        member.calls.clear()
    assert serving(gateway)
    gateway.add_learner("http://127.0.0.9:2380")
    gateway.promote(learner)
    gateway.move_leader(first, second)
    gateway.defragment(second)
    gateway.publish("key", "value")
    assert list(gateway.snapshot(first)) == [SNAPSHOT]
    gateway.remove(learner)
    (token,) = cluster.members[0].tokens
    calls = {call for member in cluster.members for call in member.calls}
    assert calls == {
        (name, token)
        for name in (
            "Status", "Range", "MemberList", "MemberAdd", "MemberPromote", "MoveLeader", "Defragment", "Put",
            "Snapshot", "MemberRemove",
        )
    }  # fmt: skip


@pytest.mark.parametrize("forgetful", [1, 3])
def test_a_token_that_one_member_does_not_know_is_replaced_for_all(
    cluster: Cluster, connect: Connect, forgetful: int
) -> None:
    """A voter forgets its tokens at a restart. A learner gets none with its data, because snapshots have no tokens."""
    gateway = connect(ROOT)
    assert serving(gateway)
    before = cluster.logins()
    next(member for member in cluster.members if member.id == forgetful).tokens.clear()
    assert serving(gateway)
    (renewed,) = cluster.logins()[len(before) :]
    assert renewed != 3
    assert serving(gateway)
    assert len(cluster.logins()) == len(before) + 1


def test_a_member_that_forgets_every_token_is_not_asked_for_ever(
    cluster: Cluster, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster.members[1], "tokens", _Forgetful())
    view = connect(ROOT).view()
    assert [member.health.problem for member in view.members] == ["", "invalid auth token", ""]
    assert len(cluster.logins()) <= 3


class _Forgetful(set[str]):
    def add(self, element: str, /) -> None:
        """Forget the token at once."""


def test_no_login_without_auth(cluster: Cluster, connect: Connect) -> None:
    cluster.enabled = False
    gateway = connect(ROOT)
    first, *_ = serving(gateway)
    gateway.add_learner("http://127.0.0.9:2380")
    assert list(gateway.snapshot(first)) == [SNAPSHOT]
    assert cluster.logins() == []
    assert {token for member in cluster.members for _, token in member.calls} == {""}
    cluster.enabled = True
    assert serving(gateway)


def test_login_is_retried_without_quorum(cluster: Cluster, connect: Connect) -> None:
    cluster.quorum = False
    gateway = connect(ROOT)
    with pytest.raises(Retryable, match="root cannot log in, which needs a quorum: request timed out"):
        gateway.view()
    cluster.quorum = True
    assert serving(gateway)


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
    cluster: Cluster, connect: Connect, answer: str, sentence: str
) -> None:
    cluster.no_user_error = answer
    for cluster.quorum in (False, True):
        with pytest.raises(Refused, match=sentence) as caught:
            connect(None).view()
        assert isinstance(caught.value, LockedOut) == cluster.quorum
    assert serving(connect(ROOT))


def test_a_wrong_password_is_a_refusal_without_it(connect: Connect) -> None:
    with pytest.raises(Refused, match="does not accept the user root") as caught:
        connect(User("root", "another")).view()
    assert "another" not in f"{caught.value!r} {caught.value.__cause__!r}"


@pytest.mark.parametrize(
    "answer",
    ["etcdserver: permission denied", "etcdserver: user name not found", "auth: user not found"],
)
def test_user_without_root_role_is_refused_with_remedy(
    cluster: Cluster, connect: Connect, answer: str
) -> None:
    cluster.forbidden = answer
    gateway = connect(ROOT)
    gateway.view()
    with pytest.raises(Refused, match="the user in EtcdUser needs etcd's role root"):
        gateway.add_learner("http://127.0.0.9:2380")
