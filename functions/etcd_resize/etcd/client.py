"""Calls etcd's API: all endpoints at the same time. It decides nothing.

Only this module imports etcd3 and grpc, and only the function inside the VPC uses it.
"""

from __future__ import annotations

import os
import socket
import ssl
import time
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from queue import SimpleQueue
from typing import Any, TypeVar
from urllib.parse import urlsplit

import etcd3
import grpc
from etcd3 import etcdrpc
from google.protobuf.json_format import MessageToDict, ParseDict

from etcd_resize import membership_pb2 as wire
from etcd_resize.errors import REPAIR, LockedOut, Problem, Refused, Retryable
from etcd_resize.etcd.snapshot_file import verified
from etcd_resize.model.membership import (
    CORRUPT,
    LATE,
    MISTRUSTED,
    NO_SPACE,
    ClusterView,
    Credentials,
    Member,
    Probe,
    User,
    assemble,
    is_tls,
    newest_list,
    problem_of,
    with_problem,
)
from etcd_resize.model.membership import probe as probed
from etcd_resize.model.records import Contents

_T = TypeVar("_T")

_NO_USER = "user name is empty"
"""etcd says this to a call without a token and without a certificate that names a user."""
_NOT_ACCEPTED = "authentication failed"
"""etcd says this to a login with a wrong name or password."""
_FORBIDDEN = ("permission denied", "user name not found", "user not found")
"""etcd says this to a user without the right, and to a certificate whose name is not a user."""
_FORGOTTEN = ("invalid auth token", "revision of auth store is old", "revision in header is old")
"""etcd says this to an old token. One is valid for minutes, and often not after a restart or a change of the users."""


def wants_login(message: str, *, logged_in: bool) -> bool:
    """Whether a new token may help against this error. ``logged_in``: whether the call had a token."""
    return any(text in message for text in (_FORGOTTEN if logged_in else (_NO_USER, *_FORBIDDEN)))


def unwanted(message: str, user: User | None) -> Problem | None:
    """The problem if etcd does not accept the user; None for any other error."""
    if _NO_USER in message and user is None:
        return Problem("login", "etcd asks for a user and a password", "set EtcdUser and EtcdPasswordSecret")
    if user and _NOT_ACCEPTED in message:
        remedy = (
            "correct EtcdUser or its secret, or let an administrator change the password (docs/etcd-auth.md)"
        )
        return Problem("password", f"etcd does not accept the user {user.name} with this password", remedy)
    if any(text in message for text in _FORBIDDEN):
        name = user.name if user else "the function"
        return Problem("login", f"etcd does not let {name} see the members", _needed(user))
    return None


def _needed(user: User | None) -> str:
    if user:
        return "the user in EtcdUser needs etcd's role root"
    return "set EtcdUser, or create an etcd user called etcd-resize with the role root"


_LASTING = {
    "given member URLs are invalid": "correct the member's peer URL",
    "not enough started members": f"run {REPAIR}",
    "database space exceeded": "see docs/operations.md#database-full-nospace",
}
"""Errors that do not go away by waiting, with their remedies. Most others may be gone at the next look: not in sync,
unhealthy (also for five seconds after a new connection), somebody else's learner, no leader."""


def translated(action: str, call: Callable[[], _T], user: User | None) -> _T:
    """The result of the call. Raises Refused or Retryable with ``action`` was tried, and what etcd said."""
    try:
        return call()
    except (grpc.RpcError, etcd3.Etcd3Exception) as problem:
        details = brief(rpc_error(problem))
        remedies = _LASTING | dict.fromkeys((_NO_USER, *_FORBIDDEN), _needed(user))
        remedy = next((remedy for text, remedy in remedies.items() if text in details), "")
        raise (Refused if remedy else Retryable)(f"cannot {action}: {details}", remedy) from problem


def rpc_error(problem: BaseException) -> grpc.RpcError:
    """etcd3 wraps some of gRPC's errors and drops their details; the original is the context."""
    if isinstance(problem, grpc.RpcError):
        return problem
    return problem.__context__


_TLS = (
    ("CERTIFICATE_VERIFY_FAILED", "the member's certificate is from another certificate authority"),
    ("Hostname Verification", "the member's certificate is for another address"),
    ("WRONG_VERSION_NUMBER", "the member does not use TLS"),
    ("Unwrap failed", "the member does not accept the function's certificate"),
)
"""gRPC's errors about TLS, which etcd does not answer."""


def brief(problem: Any) -> str:
    """An error of gRPC's in a few words."""
    code, details = problem.code().name.lower().replace("_", " "), problem.details() or ""
    if problem.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
        return LATE
    if problem.code() is grpc.StatusCode.UNAVAILABLE and "etcdserver" not in details:
        meaning = next((meaning for text, meaning in _TLS if text in details), "")
        return f"{MISTRUSTED}{meaning}" if meaning else "cannot be reached"
    return details.removeprefix("etcdserver: ") or code


PROBE_SECONDS = 1.5
"""How long one member may take to answer a look. An election takes about one second."""
_PROBED_KEY = "health"
"""The key that ``etcdctl endpoint health`` reads; it need not exist."""

_CHANNEL_OPTIONS = (
    # an instance that has just booted must be seen at once, not after gRPC's default backoff of up to 120 s
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
    # despite its name this is how long one attempt to connect may take: with less, a member that is some 200 ms
    # away is never reached
    ("grpc.min_reconnect_backoff_ms", int(PROBE_SECONDS * 1000)),
    ("grpc.use_local_subchannel_pool", 1),
    # members are reached directly, whatever proxy the environment names for the rest of the world
    ("grpc.enable_http_proxy", 0),
)


class Token(grpc.UnaryUnaryClientInterceptor, grpc.UnaryStreamClientInterceptor):  # type: ignore[misc]
    """Puts a user's token on every call of the connections that share it, once there is one.

    etcd3's own way, call credentials, is refused by gRPC over a connection without TLS.
    """

    def __init__(self) -> None:
        self.value = ""

    def intercept_unary_unary(self, continuation: Callable[..., Any], call: Any, request: Any) -> Any:
        """See ``grpc.UnaryUnaryClientInterceptor``."""
        return continuation(self._on(call), request)

    def intercept_unary_stream(self, continuation: Callable[..., Any], call: Any, request: Any) -> Any:
        """See ``grpc.UnaryStreamClientInterceptor``."""
        return continuation(self._on(call), request)

    def _on(self, call: Any) -> Any:
        token = [("token", self.value)] if self.value else []
        return call._replace(metadata=[*(call.metadata or ()), *token])


class Connection:
    """The connection to the member at ``url``: etcd3's client, and calls that are newer than etcd3."""

    def __init__(self, url: str, credentials: Credentials | None, token: Token) -> None:
        """It connects when it is first used. Raises Refused for TLS without credentials."""
        self.client = client(url, credentials, _CHANNEL_OPTIONS, PROBE_SECONDS)
        self.client.channel = grpc.intercept_channel(self.client.channel, token)
        self.client.kvstub = etcdrpc.KVStub(self.client.channel)
        self.client.clusterstub = etcdrpc.ClusterStub(self.client.channel)
        self.client.maintenancestub = etcdrpc.MaintenanceStub(self.client.channel)

    def call(
        self, path: str, request: Any, response: Any, timeout: float = PROBE_SECONDS, *, starts: bool = False
    ) -> Any:
        """A call that is newer than etcd3; ``timeout`` in seconds. Raises grpc.RpcError.

        ``starts``: the member's etcd may open its port within that time.
        """
        call = self.client.channel.unary_unary(
            f"/etcdserverpb.{path}",
            request_serializer=type(request).SerializeToString,
            response_deserializer=response.FromString,
        )
        return call(request, timeout=timeout, wait_for_ready=starts)

    def read(self) -> str:
        """Empty if a linearizable read was answered, else the problem."""
        try:
            self.client.get_response(_PROBED_KEY)
        except (grpc.RpcError, etcd3.Etcd3Exception) as problem:
            return brief(rpc_error(problem))
        return ""

    def authenticate(self, user: User) -> str:
        """A token for the user, which every member accepts. A learner gives none. Raises grpc.RpcError."""
        request = etcdrpc.AuthenticateRequest(name=user.name, password=user.password)
        return str(etcdrpc.AuthStub(self.client.channel).Authenticate(request, PROBE_SECONDS).token)

    def close(self) -> None:
        """Let go of it."""
        self.client.close()


class _Client(etcd3.Etcd3Client):  # type: ignore[misc] # etcd3 has no types
    """A client that takes texts in PEM, where etcd3's own takes files."""

    def _get_secure_creds(self, ca_cert: str, cert_key: str, cert_cert: str) -> grpc.ChannelCredentials:
        return grpc.ssl_channel_credentials(ca_cert.encode(), cert_key.encode(), cert_cert.encode())


def client(
    url: str,
    credentials: Credentials | None,
    options: Sequence[tuple[str, int]] = (),
    timeout: float | None = None,
    name_server: str = "",
) -> etcd3.Etcd3Client:
    """A client of the one member at ``url``. The name in it is checked against the member's certificate.

    ``options`` of the gRPC channel; ``timeout`` of every call, in seconds; ``name_server``: ``host:port`` of one that
    is asked instead of this machine's own. Raises Refused for TLS without credentials.
    """
    parts = urlsplit(url)
    texts = {}
    if is_tls(url):
        if credentials is None:
            raise Refused(f"{url} uses TLS", "set Tls=on")
        texts = {
            "ca_cert": credentials.authority,
            "cert_key": credentials.key,
            "cert_cert": credentials.certificate,
        }
    host = f"dns://{name_server}/{parts.hostname}"  # so that unix or xds is a host, too
    return _Client(host=host, port=parts.port, timeout=timeout, grpc_options=options, **texts)


def _tls_context(credentials: Credentials) -> ssl.SSLContext:
    context = ssl.create_default_context(cadata=credentials.authority)
    # an authority that others have made may be older than these rules
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    # ssl reads a key from a file alone: this one is in memory
    with os.fdopen(os.memfd_create("shown"), "w") as file:
        file.write(credentials.certificate + credentials.key)
        file.flush()
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
    return context


def shown_until(url: str, credentials: Credentials) -> float:
    """When the certificate of the member at ``url`` expires, in seconds since the epoch. Raises OSError.

    gRPC does not give the certificate of the other side.
    """
    parts = urlsplit(url)
    with (
        socket.create_connection((parts.hostname or "", parts.port or 0), PROBE_SECONDS) as plain,
        _tls_context(credentials).wrap_socket(plain, server_hostname=parts.hostname) as secure,
    ):
        shown: Any = secure.getpeercert()
    return ssl.cert_time_to_seconds(shown["notAfter"])


CHANGE_SECONDS = 5.0
"""How long etcd may take to commit a change of the membership."""
LEARNER_SECONDS = 0.3
"""How long a learner may take to answer. While it joins, its port is open, but nobody answers there."""
SNAPSHOT_SECONDS = 600.0
CONTENTS_SECONDS = 60.0
DEFRAGMENT_SECONDS = 300.0
"""How long a member may take to defragment its database: some seconds a gigabyte."""
_ALARMS = {NO_SPACE: 1, CORRUPT: 2}
"""etcd's numbers for its alarms. etcd3 does not know the second one."""
WAKE_SECONDS = 1.0
"""Pause between two tries to wake members that are not healthy."""
TOKEN_SECONDS = 0.2
"""A member refuses a new token until it has applied the login that another member has answered."""
NOBODY = User("nobody", "-")
"""A user that etcd does not have. It says so only if it has a quorum."""


class EtcdClient:
    """The members of one cluster."""

    def __init__(
        self, endpoints: Sequence[str], credentials: Credentials | None = None, user: User | None = None
    ) -> None:
        """``endpoints``: client URLs of members that are known; the others are found through them.

        ``credentials``: for members with TLS. ``user``: in etcd. The gateway logs in only when etcd asks for a user.
        """
        self._endpoints_given = tuple(endpoints)
        self._credentials, self._user, self._token = credentials, user, Token()
        self._discovered: tuple[str, ...] = ()
        self._connections: dict[str, Connection] = {}
        self._pool = ThreadPoolExecutor(max_workers=8, thread_name_prefix="etcd-probe")
        self._voters: tuple[Member, ...] = ()
        self._learners: set[str] = set()
        self._removed: dict[str, int] = {}
        """The client URLs of removed members, with their IDs."""
        self._answered: dict[str, int] = {}
        """The ID of the member that last answered at each endpoint. A DNS name can lead to several."""
        self._woken = float("-inf")

    # --- looking ---

    def view(self) -> ClusterView:
        """The cluster now; Retryable if no endpoint answers, Refused if they belong to different ones.

        It also asks members that are only in the list.
        """
        probes = self._probe_all(dict.fromkeys((*self._endpoints_given, *self._discovered)))
        listed = newest_list(probes)
        for url, identity in ((url, member.id) for member in listed for url in member.client_urls):
            if self._removed.get(url, identity) != identity:  # a new member has started there
                del self._removed[url]
        self._discovered = tuple(url for member in listed for url in member.client_urls)
        self._learners = {url for member in listed if member.is_learner for url in member.client_urls}
        probes |= self._probe_all(url for url in self._discovered if url not in probes)
        self._answered |= {url: probe.member_id for url, probe in probes.items() if isinstance(probe, Probe)}
        view = assemble(listed, probes)
        self._voters = tuple(
            sorted(
                (member for member in view.voters if member.health.serving),
                key=lambda member: member != view.leader,
            )
        )
        if not all(member.health.serving for member in view.members):
            self._wake()
        return view

    def _wake(self) -> None:
        """Make the cluster apply an entry that changes nothing: a question for the alarms.

        A member that got its data as a snapshot believes that it is 5,000 entries behind, and does not answer clients
        until it applies another entry (etcd 3.6.17 and 3.7.4). If no client writes, that would be the next health
        report.
        """
        if self._voters and time.monotonic() - self._woken >= WAKE_SECONDS:
            self._woken = time.monotonic()
            with suppress(grpc.RpcError):
                self._client(self._voters[0]).maintenancestub.Alarm(etcdrpc.AlarmRequest(), PROBE_SECONDS)

    def _probe_all(self, urls: Iterable[str]) -> dict[str, Probe | str]:
        """The answer of each endpoint, after a login if that is needed. Raises Refused if etcd wants another user."""
        probes = self._probe_each(url for url in urls if url not in self._removed)
        if self._user:
            logged_in = bool(self._token.value)
            asking = [
                url for url, probe in probes.items() if wants_login(problem_of(probe), logged_in=logged_in)
            ]
            if asking and (problem := self._log_in(self._user, asking)):
                probes |= {url: with_problem(probes[url], problem) for url in asking}
            elif asking:
                probes |= self._probe_each(asking)
                if behind := [url for url in asking if wants_login(problem_of(probes[url]), logged_in=True)]:
                    time.sleep(TOKEN_SECONDS)
                    probes |= self._probe_each(behind)
        for probe in probes.values():
            if refusal := unwanted(problem_of(probe), self._user):
                raise (LockedOut if any(self._pool.map(self._refuses_nobody, probes)) else Refused).of(
                    refusal
                )
        return probes

    def _refuses_nobody(self, url: str) -> bool:
        """Whether the endpoint refuses a user who does not exist. Only with a quorum, it answers a login."""
        try:
            self._connection(url).authenticate(NOBODY)
        except grpc.RpcError as problem:
            return _NOT_ACCEPTED in brief(problem)
        return True

    def _probe_each(self, urls: Iterable[str]) -> dict[str, Probe | str]:
        distinct = list(urls)
        return dict(zip(distinct, self._pool.map(self._probe, distinct), strict=True))

    def _probe(self, url: str) -> Probe | str:
        """The answer of the endpoint, or in a few words why there is none."""
        connection = self._connection(url)
        starts = url in self._learners
        patience = LEARNER_SECONDS if starts else PROBE_SECONDS
        try:
            status = connection.call(
                "Maintenance/Status", wire.Nothing(), wire.StatusResponse, patience, starts=starts
            )
        except grpc.RpcError as unanswered:
            if starts:  # gRPC would wait before it connects again, also after a restart of the learner's etcd
                self._connections.pop(url).close()
            return brief(unanswered)
        problem, read_seconds = "", 0.0
        if not status.isLearner:
            begin = time.perf_counter()
            problem = connection.read()
            read_seconds = time.perf_counter() - begin
            if self._user is None and "permission denied" in problem:
                problem = ""  # only a quorum can answer "permission denied"
        try:
            # a list straight after a linearizable read of the same member is as fresh as that read
            listed = connection.call("Cluster/MemberList", wire.Nothing(), wire.MemberListResponse).members
        except grpc.RpcError as unlisted:
            listed = []  # a learner does not list
            problem = problem or ("" if status.isLearner else brief(unlisted))
        return probed(status, listed, problem, read_seconds)

    def _log_in(self, user: User, urls: Iterable[str] = ()) -> str:
        """Get one token for all connections from a voter; empty, or why there is none. LockedOut for a wrong password.

        ``urls``: members that are asked if no known voter gives a token. A learner gives none, but accepts one.
        """
        reason = "no voting member is known"
        for url in dict.fromkeys((*map(self._url, self._voters), *urls)):
            if url in self._removed:
                continue
            try:
                self._token.value = self._connection(url).authenticate(user)
            except grpc.RpcError as problem:
                reason = brief(problem)
                if refusal := unwanted(reason, user):
                    raise LockedOut.of(refusal) from problem
            else:
                return ""
        return f"{user.name} cannot log in, which needs a quorum: {reason}"

    # --- acting ---

    def authorize(self) -> None:
        """Raise Refused if the user may not change members or take snapshots. It changes nothing.

        A list of the users needs the same role, in each version of etcd.
        """
        request = etcdrpc.AuthUserListRequest()
        self._change(
            "take snapshots or change members",
            lambda voter: etcdrpc.AuthStub(voter.client.channel).UserList(request, CHANGE_SECONDS),
        )

    def auth(self, calls: Sequence[tuple[str, Mapping[str, Any]]]) -> list[dict[str, Any]]:
        """The answers of calls of etcd's service Auth, like ("UserAdd", {"name": "orders"}), made in this order.

        Requests and answers have protobuf's form in JSON. The first error ends it.
        """

        def call(voter: Connection) -> list[dict[str, Any]]:
            stub = etcdrpc.AuthStub(voter.client.channel)
            answers = []
            for name, fields in calls:
                request = getattr(etcdrpc, f"Auth{name.removeprefix('Auth')}Request")()
                answer = getattr(stub, name)(ParseDict(dict(fields), request), CHANGE_SECONDS)
                answers.append(MessageToDict(answer))
            return answers

        return self._change("read or change etcd's users", call)

    def first_keys(self, ranges: Iterable[tuple[str, str]]) -> list[str]:
        """The first key in each range, from its first key up to the second; empty if there is none. All in base64."""

        def call(voter: Connection) -> list[str]:
            requests = (
                etcdrpc.RangeRequest(
                    key=b64decode(first), range_end=b64decode(end), limit=1, keys_only=True, serializable=True
                )
                for first, end in ranges
            )
            answers = (voter.client.kvstub.Range(request, CHANGE_SECONDS) for request in requests)
            return [b64encode(answer.kvs[0].key).decode() if answer.kvs else "" for answer in answers]

        return self._change("read keys", call)

    def asks_for_users(self) -> bool:
        """Whether etcd's authentication is enabled."""

        def call(voter: Connection) -> bool:
            try:
                status = voter.call(
                    "Auth/AuthStatus", wire.Nothing(), wire.AuthStatusResponse, CHANGE_SECONDS
                )
                return bool(status.enabled)
            except grpc.RpcError as problem:
                if problem.code() is not grpc.StatusCode.UNIMPLEMENTED:
                    raise
            return self._refuses_nobody(self._url(self._voters[0]))  # etcd 3.4 has no such call

        return self._change("read whether authentication is enabled", call)

    def add_learner(self, peer_url: str) -> None:
        """Register a learner under ``peer_url``."""
        request = wire.MemberAddRequest(peerURLs=[peer_url], isLearner=True)
        self._newer(f"add {peer_url}", "Cluster/MemberAdd", request)

    def promote(self, member: Member) -> None:
        """Make a learner a voter; Retryable until it is in sync with the leader."""
        request = wire.MemberPromoteRequest(ID=member.id)
        self._newer(f"promote {member.label}", "Cluster/MemberPromote", request)

    def remove(self, member: Member) -> None:
        """Take a member out of the cluster.

        It asks another voter, because the removed one may exit before it answers.
        """
        request = etcdrpc.MemberRemoveRequest(ID=member.id)
        self._change(
            f"remove {member.label}",
            lambda voter: voter.client.clusterstub.MemberRemove(request, CHANGE_SECONDS),
            avoid=member,
        )
        # a member that was just removed panics when it is asked for its status, up to etcd 3.7.1 at the least
        # (https://github.com/etcd-io/etcd/issues/21966), and systemd would then start it again: it must exit by itself
        led = (url for url, identity in self._answered.items() if identity == member.id)
        self._removed |= dict.fromkeys((*member.client_urls, *led), member.id)

    @contextmanager
    def keeping_up(self, member: Member) -> Iterator[Callable[[], bool]]:
        """Keep a stream to ``member`` open. Yields a function that says whether the member has ended it.

        An etcd that shuts down waits some seconds for its streams, and votes meanwhile.
        """
        requests = SimpleQueue[None]()
        stream = etcdrpc.WatchStub(self._client(member).channel).Watch(iter(requests.get, None))
        try:
            yield stream.done
        finally:
            stream.cancel()
            requests.put(None)

    def answers(self, member: Member) -> bool:
        """Whether ``member`` takes new requests."""
        return isinstance(self._probe(self._url(member)), Probe)

    def move_leader(self, leader: Member, target: Member) -> None:
        """Hand the leadership from ``leader`` to ``target``. Only the leader accepts this call."""
        request = etcdrpc.MoveLeaderRequest(targetID=target.id)
        client = self._client(leader)
        self._call(
            f"move the leadership to {target.label}",
            lambda: client.maintenancestub.MoveLeader(request, CHANGE_SECONDS),
        )

    def revision(self, member: Member) -> int:
        """The revision that ``member`` has reached. A snapshot that is taken now contains it."""
        client = self._client(member)
        status = self._call(
            f"read the status of {member.label}",
            lambda: client.maintenancestub.Status(etcdrpc.StatusRequest(), PROBE_SECONDS),
        )
        return int(status.header.revision)

    def contents(self, member: Member, revision: int) -> Contents:
        """The contents of ``member`` at a revision that it has reached.

        The member reads its whole database for it.
        """
        connection = self._connection(self._url(member))
        all_keys = etcdrpc.RangeRequest(
            key=b"\0", range_end=b"\0", revision=revision, count_only=True, serializable=True
        )
        counted = self._call(
            f"count the keys of {member.label}",
            lambda: connection.client.kvstub.Range(all_keys, CONTENTS_SECONDS),
        )
        hashed = self._call(
            f"hash the keys of {member.label}",
            lambda: connection.call(
                "Maintenance/HashKV",
                wire.HashKVRequest(revision=revision),
                wire.HashKVResponse,
                CONTENTS_SECONDS,
            ),
        )
        return Contents(revision, counted.count, hashed.hash, hashed.compact_revision)

    def snapshot(self, source: Member) -> Iterator[bytes]:
        """The database of ``source`` in chunks, with its sha256 at the end, as etcdctl saves it.

        The sha256 is verified.
        """
        return verified(self._streamed(source))

    def _streamed(self, source: Member) -> Iterator[bytes]:
        action, client = f"take a snapshot of {source.label}", self._client(source)

        def begun() -> tuple[Iterator[Any], Any]:
            stream = client.maintenancestub.Snapshot(etcdrpc.SnapshotRequest(), SNAPSHOT_SECONDS)
            return stream, next(stream, None)

        stream, response = self._call(action, begun)
        while response is not None:
            yield response.blob
            response = translated(action, lambda: next(stream, None), self._user)

    def defragment(self, member: Member) -> None:
        """Defragment the database of ``member``. It does not answer until that is done.

        This call concerns only the member that gets it.
        """
        request, client = etcdrpc.DefragmentRequest(), self._client(member)
        self._call(
            f"defragment {member.label}",
            lambda: client.maintenancestub.Defragment(request, DEFRAGMENT_SECONDS),
        )

    def disarm(self, alarm: str = NO_SPACE) -> None:
        """Turn off every alarm of this kind, also of a member that has left.

        Etcd turns off one alarm at a time, by the ID of the member that has raised it.
        """
        kind = _ALARMS[alarm]

        def disarm(voter: Connection) -> None:
            call, request = voter.client.maintenancestub.Alarm, etcdrpc.AlarmRequest
            for raised in call(request(action=request.GET, alarm=kind), CHANGE_SECONDS).alarms:
                off = request(action=request.DEACTIVATE, memberID=raised.memberID, alarm=kind)
                call(off, CHANGE_SECONDS)

        self._change(f"disarm the alarm {alarm}", disarm)

    def publish(self, key: str, text: str) -> None:
        """Put ``text`` under ``key``, for the instances to read."""
        request = etcdrpc.PutRequest(key=key.encode(), value=text.encode())
        self._change(f"write {key}", lambda voter: voter.client.kvstub.Put(request, CHANGE_SECONDS))

    def write(self, member: Member, key: str, value: str) -> float:
        """Write one key through ``member``, a voter; the seconds until a quorum had it."""
        client = self._client(member)
        begin = time.perf_counter()
        self._call(f"write through {member.label}", lambda: client.put(key, value))
        return time.perf_counter() - begin

    def leave_out(self, removed: Mapping[str, int]) -> Mapping[str, int]:
        """Do not ask these client URLs, which belong to removed members; all URLs that are left out now.

        ``removed`` has the ID of each removed member. A new member at its URL is asked again.
        """
        self._removed |= removed
        return dict(self._removed)

    def shown_until(self, member: Member) -> float | None:
        """When the certificate of ``member`` expires, in seconds since the epoch; None without TLS or an answer."""
        url = self._url(member)
        if self._credentials is None or not is_tls(url):
            return None
        try:
            return shown_until(url, self._credentials)
        except OSError:
            return None

    def serves_v2(self, member: Member) -> bool:
        """Whether ``member`` answers the v2 API. Its list of members needs no user, and adds nothing to etcd's log."""
        url = self._url(member)
        host = urlsplit(url).netloc
        connection = (
            HTTPSConnection(host, timeout=PROBE_SECONDS, context=_tls_context(self._credentials))
            if self._credentials and is_tls(url)
            else HTTPConnection(host, timeout=PROBE_SECONDS)
        )
        with closing(connection), suppress(OSError, HTTPException):
            connection.request("GET", "/v2/members")
            return connection.getresponse().status == HTTPStatus.OK
        return False

    def close(self) -> None:
        """Close all connections."""
        self._pool.shutdown(wait=True, cancel_futures=True)
        for connection in self._connections.values():
            connection.close()

    def _newer(self, action: str, path: str, request: Any) -> Any:
        """``_change`` for a call that is newer than etcd3."""
        return self._change(action, lambda voter: voter.call(path, request, wire.Nothing, CHANGE_SECONDS))

    def _change(self, action: str, call: Callable[[Connection], _T], avoid: Member | None = None) -> _T:
        """One try, at the leader if possible. For a second try, there must be a new look."""
        voters = [member for member in self._voters if avoid is None or member.id != avoid.id] or self._voters
        if not voters:
            raise Retryable(f"cannot {action}: no voting member is healthy")
        return self._call(action, lambda: call(self._connection(self._url(voters[0]))))

    def _call(self, action: str, call: Callable[[], _T]) -> _T:
        """The result of the call. If the certificate gives only the right to read, EtcdUser logs in."""
        try:
            return translated(action, call, self._user)
        except Refused:
            if self._user is None or self._token.value or self._log_in(self._user):
                raise
        return translated(action, call, self._user)

    def _connection(self, url: str) -> Connection:
        if url not in self._connections:
            self._connections[url] = Connection(url, self._credentials, self._token)
        return self._connections[url]

    def _url(self, member: Member) -> str:
        """The URL at which the member has answered. Its other URLs may lead elsewhere."""
        urls = (*member.client_urls, *self._endpoints_given)
        return next((url for url in urls if self._answered.get(url) == member.id), member.client_urls[0])

    def _client(self, member: Member) -> etcd3.Etcd3Client:
        return self._connection(self._url(member)).client
