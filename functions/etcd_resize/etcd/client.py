"""Call etcd's API, and probe all endpoints in parallel. This module makes no decisions.

Only this module, ``key_values`` and ``port_probes`` import etcd3 and grpc, and only the proxy function uses them.

A request that goes through Raft is applied by every member, including one that is down now. etcd 3.4 knows all the
requests of this package except AuthStatus, and misreads a password that a newer member has received. Before you add
a call, look it up in ``etcdserver/apply.go`` of etcd 3.4.0, and add it to ``test_client_mixed_versions.py``.
"""

from __future__ import annotations

import os
import re
import socket
import ssl
import time
from base64 import b64decode, b64encode
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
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
from etcd_resize.errors import REPAIR_COMMAND, LearnerBehind, LockedOut, Problem, Refused, Retryable
from etcd_resize.etcd import key_search, releases
from etcd_resize.etcd.snapshot_file import verify_stream
from etcd_resize.model.member_activity import MemberActivity, parse_member_activity
from etcd_resize.model.member_metrics import MemberMetrics, parse_member_metrics
from etcd_resize.model.membership import (
    CORRUPT_ALARM,
    NOSPACE_ALARM,
    TIMEOUT_PROBLEM,
    TLS_PROBLEM_PREFIX,
    ClusterView,
    Credentials,
    Member,
    Probe,
    User,
    build_cluster_view,
    build_probe,
    get_probe_problem,
    is_tls,
    replace_probe_problem,
    select_newest_member_list,
)
from etcd_resize.model.records import KeyspaceSummary

_T = TypeVar("_T")

NO_USER_MESSAGE = "user name is empty"
"""etcd's error for a call that has neither a token nor a certificate with a user name."""
_LOGIN_FAILED_MESSAGE = "authentication failed"
"""etcd's error for a login with a wrong user name or password."""
AUTH_DISABLED_MESSAGE = "authentication is not enabled"
"""etcd's error for any login while authentication is disabled."""
_FORBIDDEN_MESSAGES = ("permission denied", "user name not found", "user not found")
"""etcd's errors for a user that lacks a permission, and for a certificate whose common name is not a user."""
_STALE_TOKEN_MESSAGES = ("invalid auth token", "revision of auth store is old", "revision in header is old")
"""etcd's errors for a stale token. A token is valid for a few minutes, and often becomes invalid after a restart or
a change of the users."""


def needs_login(message: str, *, logged_in: bool) -> bool:
    """Return whether logging in to etcd may fix the error ``message``.

    ``logged_in`` tells whether the failed call already had a token.
    """
    return any(
        text in message
        for text in (_STALE_TOKEN_MESSAGES if logged_in else (NO_USER_MESSAGE, *_FORBIDDEN_MESSAGES))
    )


def diagnose_auth_error(message: str, user: User | None) -> Problem | None:
    """Return a problem if the error message means that etcd rejects the user, or None for any other error."""
    if NO_USER_MESSAGE in message and user is None:
        return Problem("login", "etcd asks for a user and a password", "set EtcdUser and EtcdPasswordSecret")
    if user and _LOGIN_FAILED_MESSAGE in message:
        remedy = (
            "correct EtcdUser or its secret, or let an administrator change the password"
            " (docs/guides/etcd-auth.md)"
        )
        return Problem("password", f"etcd does not accept the user {user.name} with this password", remedy)
    if any(text in message for text in _FORBIDDEN_MESSAGES):
        name = user.name if user else "the function"
        return Problem(
            "login", f"etcd does not let {name} see the members", _describe_permission_remedy(user)
        )
    return None


def _describe_permission_remedy(user: User | None) -> str:
    if user:
        return "the user in EtcdUser needs etcd's role root"
    return "set EtcdUser, or create an etcd user called etcd-resize with the role root"


_PERMANENT_ERROR_REMEDIES = {
    "given member URLs are invalid": "correct the member's peer URL",
    "not enough started members": f"run {REPAIR_COMMAND}",
    "database space exceeded": "see docs/incidents/database-full.md",
    "no space left on device": "the member's disk is full, so replace the member with a larger VolumeSize",
}
"""The errors that waiting does not resolve, with their remedies.

Most other errors are temporary: a learner is not in sync, the cluster is unhealthy (which etcd also reports for
five seconds after a new connection), another learner exists, or there is no leader.
"""


def call_and_translate_errors(action: str, call: Callable[[], _T], user: User | None) -> _T:
    """Return the result of ``call``, and translate gRPC errors into Refused or Retryable.

    The error message contains the attempted ``action`` and etcd's reason.
    """
    try:
        return call()
    except (grpc.RpcError, etcd3.Etcd3Exception) as problem:
        details = describe_rpc_error(unwrap_rpc_error(problem))
        remedies = _PERMANENT_ERROR_REMEDIES | dict.fromkeys(
            (NO_USER_MESSAGE, *_FORBIDDEN_MESSAGES), _describe_permission_remedy(user)
        )
        remedy = next((remedy for text, remedy in remedies.items() if text in details), "")
        raise (Refused if remedy else Retryable)(f"cannot {action}: {details}", remedy) from problem


def unwrap_rpc_error(error: BaseException) -> grpc.RpcError:
    """Return the original gRPC error.

    etcd3 wraps some gRPC errors and drops their details, but the original error remains available as the
    exception's context.
    """
    if isinstance(error, grpc.RpcError):
        return error
    return error.__context__


_TLS_ERROR_EXPLANATIONS = (
    ("CERTIFICATE_VERIFY_FAILED", "the member's certificate is from another certificate authority"),
    ("Hostname Verification", "the member's certificate is for another address"),
    ("WRONG_VERSION_NUMBER", "the member does not use TLS"),
    ("Unwrap failed", "the member does not accept the function's certificate"),
)
"""Explanations for gRPC's TLS errors, which occur before etcd can respond."""


def describe_rpc_error(error: Any) -> str:
    """Return a short description of a gRPC error for the user, such as "cannot be reached"."""
    code, details = error.code().name.lower().replace("_", " "), error.details() or ""
    if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
        return TIMEOUT_PROBLEM
    if error.code() is grpc.StatusCode.UNAVAILABLE and "etcdserver" not in details:
        meaning = next((meaning for text, meaning in _TLS_ERROR_EXPLANATIONS if text in details), "")
        return f"{TLS_PROBLEM_PREFIX}{meaning}" if meaning else "cannot be reached"
    return details.removeprefix("etcdserver: ") or code


PROBE_TIMEOUT_SECONDS = 1.5
"""How long a member may take to respond to a probe. An election takes about one second."""
_PROBE_KEY = "health"
"""The key that ``etcdctl endpoint health`` reads. It does not have to exist."""

MAX_RESPONSE_BYTES = 16 * 1024**2
"""The size limit of a response. gRPC's default of 4 MiB is below the largest value that MaxRequestBytes allows."""

_CHANNEL_OPTIONS = (
    ("grpc.max_receive_message_length", MAX_RESPONSE_BYTES),
    # An instance that has just booted must be noticed at once, and not after gRPC's default backoff of up to 120
    # seconds.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
    # Despite its name, this option is the timeout of one connection attempt. With a lower value, a member that is
    # about 200 ms away is never reached.
    ("grpc.min_reconnect_backoff_ms", int(PROBE_TIMEOUT_SECONDS * 1000)),
    ("grpc.use_local_subchannel_pool", 1),
    # Connect to the members directly, even if the environment configures an HTTP proxy.
    ("grpc.enable_http_proxy", 0),
)


class TokenInterceptor(grpc.UnaryUnaryClientInterceptor, grpc.UnaryStreamClientInterceptor):  # type: ignore[misc]
    """A gRPC interceptor that adds the user's token, once there is one, to every call of its connections.

    etcd3 uses call credentials for this purpose, but gRPC rejects those on a connection without TLS.
    """

    def __init__(self, shared: TokenInterceptor | None = None) -> None:
        """Create an interceptor that uses the token of ``shared`` for as long as it has none of its own."""
        self.token, self._shared = "", shared

    def intercept_unary_unary(self, continuation: Callable[..., Any], call: Any, request: Any) -> Any:
        """Add the token to a call that has a single response."""
        return continuation(self._add_token(call), request)

    def intercept_unary_stream(self, continuation: Callable[..., Any], call: Any, request: Any) -> Any:
        """Add the token to a call that has a streaming response."""
        return continuation(self._add_token(call), request)

    def _add_token(self, call: Any) -> Any:
        if call.method.endswith("/Authenticate"):  # etcd 3.4 rejects a login that comes with a stale token.
            return call
        token = self.token or (self._shared.token if self._shared else "")
        token_metadata = [("token", token)] if token else []
        return call._replace(metadata=[*(call.metadata or ()), *token_metadata])


class Connection:
    """A connection to one member, which wraps etcd3's client and adds the calls that etcd3 does not support."""

    def __init__(self, url: str, credentials: Credentials | None, interceptor: TokenInterceptor) -> None:
        """Prepare a connection that is opened on first use. Raise Refused for a TLS URL without credentials."""
        self.interceptor = interceptor
        self.client = create_client(url, credentials, _CHANNEL_OPTIONS, PROBE_TIMEOUT_SECONDS)
        self.client.channel = grpc.intercept_channel(self.client.channel, interceptor)
        self.client.kvstub = etcdrpc.KVStub(self.client.channel)
        self.client.clusterstub = etcdrpc.ClusterStub(self.client.channel)
        self.client.maintenancestub = etcdrpc.MaintenanceStub(self.client.channel)

    def call_rpc(
        self,
        path: str,
        request: Any,
        response_type: Any,
        timeout: float = PROBE_TIMEOUT_SECONDS,
        *,
        may_be_starting: bool = False,
    ) -> Any:
        """Call a gRPC method by its path, and return the response. This is for methods that the etcd3 library lacks.

        ``timeout`` is in seconds. Set ``may_be_starting`` if the member's etcd may open its port only during that
        time. Raises grpc.RpcError on failure.
        """
        call = self.client.channel.unary_unary(
            f"/etcdserverpb.{path}",
            request_serializer=type(request).SerializeToString,
            response_deserializer=response_type.FromString,
        )
        return call(request, timeout=timeout, wait_for_ready=may_be_starting)

    def read_status(self, timeout: float = PROBE_TIMEOUT_SECONDS, *, may_be_starting: bool = False) -> Any:
        """Return the member's status response. The arguments and errors are those of ``call_rpc``."""
        return self.call_rpc(
            "Maintenance/Status",
            wire.Nothing(),
            wire.StatusResponse,
            timeout,
            may_be_starting=may_be_starting,
        )

    def commit_noop_entry(self, timeout: float = PROBE_TIMEOUT_SECONDS) -> int:
        """Commit a Raft entry that changes nothing, and return a commit index that includes the entry.

        The entry is a request to list the alarms. Unlike a write, it creates no revision, needs no permission for a
        key, and works while the database is full. Raises grpc.RpcError on failure.
        """
        self.client.maintenancestub.Alarm(etcdrpc.AlarmRequest(), timeout)
        return int(self.read_status().raftIndex)

    def try_linearizable_read(self) -> str:
        """Attempt a linearizable read. Return an empty string if it succeeds, or otherwise the problem."""
        try:
            self.client.get_response(_PROBE_KEY)
        except (grpc.RpcError, etcd3.Etcd3Exception) as problem:
            return describe_rpc_error(unwrap_rpc_error(problem))
        return ""

    def authenticate(self, user: User) -> str:
        """Log in to etcd as ``user``, and return the token. Raise grpc.RpcError on failure.

        The other members accept the token, too, except that etcd 3.4 and 3.5 reject each other's tokens. A learner
        does not issue tokens.
        """
        request = etcdrpc.AuthenticateRequest(name=user.name, password=user.password)
        return str(etcdrpc.AuthStub(self.client.channel).Authenticate(request, PROBE_TIMEOUT_SECONDS).token)

    def detect_authentication(self) -> bool:
        """Return whether authentication is enabled, by trying to log in as a nonexistent user.

        This works with every version of etcd. Raises grpc.RpcError if the response shows neither, for example
        because the cluster has no quorum.
        """
        try:
            self.authenticate(DUMMY_USER)
        except grpc.RpcError as error:
            if AUTH_DISABLED_MESSAGE in describe_rpc_error(error):
                return False
            if _LOGIN_FAILED_MESSAGE not in describe_rpc_error(error):
                raise
        return True

    def close(self) -> None:
        """Close the connection."""
        self.client.close()


class _InMemoryTlsClient(etcd3.Etcd3Client):  # type: ignore[misc] # etcd3 has no types
    """An etcd3 client that takes its certificates and key as PEM strings instead of file names."""

    def _get_secure_creds(self, ca_cert: str, cert_key: str, cert_cert: str) -> grpc.ChannelCredentials:
        return grpc.ssl_channel_credentials(ca_cert.encode(), cert_key.encode(), cert_cert.encode())


def create_client(
    url: str,
    credentials: Credentials | None,
    options: Sequence[tuple[str, int]] = (),
    timeout: float | None = None,
    name_server: str = "",
) -> etcd3.Etcd3Client:
    """Create an etcd3 client for the member at ``url``. The URL's host is verified against the member's certificate.

    ``options`` are the options of the gRPC channel, and ``timeout`` applies to every call, in seconds.
    ``name_server`` is the ``host:port`` of a DNS server to use instead of the system's resolver.

    Raises Refused for a TLS URL without credentials.
    """
    parts = urlsplit(url)
    tls_arguments = {}
    if is_tls(url):
        if credentials is None:
            raise Refused(f"{url} uses TLS", "set Tls=on")
        tls_arguments = {
            "ca_cert": credentials.authority,
            "cert_key": credentials.key,
            "cert_cert": credentials.certificate,
        }
    # Otherwise, gRPC treats a host named unix or xds as a scheme.
    host = f"dns://{name_server}/{parts.hostname}"
    return _InMemoryTlsClient(
        host=host, port=parts.port, timeout=timeout, grpc_options=options, **tls_arguments
    )


def create_tls_context(credentials: Credentials) -> ssl.SSLContext:
    """Create a client's TLS context. It presents no certificate if the credentials have only a CA."""
    context = ssl.create_default_context(cadata=credentials.authority)
    # A CA that was created outside this stack may predate the strict X.509 rules.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    # Like etcd, trust an intermediate CA without its root.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if not credentials.certificate:
        return context
    # The ssl module can load a key only from a file, so use a file that exists only in memory.
    with os.fdopen(os.memfd_create("client-credentials"), "w") as file:
        file.write(credentials.certificate + credentials.key)
        file.flush()
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
    return context


def fetch_certificate_expiry(url: str, credentials: Credentials) -> float:
    """Return the expiry of the certificate that the member at ``url`` presents, in seconds since the epoch.

    This opens a separate TLS connection, because gRPC does not expose the peer's certificate. Raises OSError on
    failure.
    """
    parts = urlsplit(url)
    with (
        socket.create_connection(
            (parts.hostname or "", parts.port or 0), PROBE_TIMEOUT_SECONDS
        ) as tcp_socket,
        create_tls_context(credentials).wrap_socket(tcp_socket, server_hostname=parts.hostname) as tls_socket,
    ):
        certificate: Any = tls_socket.getpeercert()
    return ssl.cert_time_to_seconds(certificate["notAfter"])


CHANGE_TIMEOUT_SECONDS = 5.0
"""How long etcd may take to commit a membership change."""
LEARNER_PROBE_TIMEOUT_SECONDS = 0.3
"""How long a learner may take to respond. While a learner is joining, its port is open, but requests get no
response."""
CATCH_UP_TIMEOUT_SECONDS, CATCH_UP_POLL_INTERVAL_SECONDS = 1.0, 0.01
"""How long and how often one attempt at a promotion checks whether the learner has caught up."""
SNAPSHOT_TIMEOUT_SECONDS = 600.0
KEYSPACE_SCAN_TIMEOUT_SECONDS = 60.0
KEY_SEARCH_TIMEOUT_SECONDS = 30.0
"""The time for a search of all keys, which must end before the request to the proxy function times out."""
DEFRAGMENT_TIMEOUT_SECONDS = 300.0
"""How long a member may take to defragment its database. It needs a few seconds per gigabyte."""
_ALREADY_COMPACTED_MESSAGE = "required revision has been compacted"
_ALARM_TYPES = {NOSPACE_ALARM: 1, CORRUPT_ALARM: 2}
"""etcd's numeric alarm types. etcd3 does not define the one for CORRUPT."""
WAKE_INTERVAL_SECONDS = 1.0
"""The minimum interval between two attempts to wake unhealthy members."""
TOKEN_PROPAGATION_SECONDS = 0.2
"""How long to wait before retrying with a new token. A member rejects the token until it has applied the login that
another member handled."""
MAX_PAGE_BYTES = 4 * 1024**2
"""The most that is read of a member's HTTP response. The page of metrics has about 160 KB."""
_EMPTY_USER_OPTIONS = b"\x1a\x00"
"""The serialized field ``options`` of AuthUserAddRequest, which etcd3 does not define. Without the field, etcd 3.4.0
to 3.4.3 store no password, and panic when the user logs in."""
DUMMY_USER = User("nobody", "-")
"""A user that does not exist. etcd can reject its login only while the cluster has a quorum."""


def fetch_http_page(url: str, path: str, credentials: Credentials | None) -> str | None:
    """Return the page that a member serves at its client URL, or None if the request does not succeed."""
    host = urlsplit(url).netloc
    connection = (
        HTTPSConnection(host, timeout=PROBE_TIMEOUT_SECONDS, context=create_tls_context(credentials))
        if credentials and is_tls(url)
        else HTTPConnection(host, timeout=PROBE_TIMEOUT_SECONDS)
    )
    with closing(connection), suppress(OSError, HTTPException):
        connection.request("GET", path)
        response = connection.getresponse()
        if response.status == HTTPStatus.OK:
            return response.read(MAX_PAGE_BYTES).decode(errors="replace")
    return None


def _select_urls_rejecting_token(probes: Mapping[str, Probe | str], urls: Iterable[str]) -> list[str]:
    return [url for url in urls if needs_login(get_probe_problem(probes[url]), logged_in=True)]


class EtcdClient:
    """A client for all members of one etcd cluster."""

    def __init__(
        self, endpoints: Sequence[str], credentials: Credentials | None = None, user: User | None = None
    ) -> None:
        """Create a client that discovers the cluster's members through the client URLs in ``endpoints``.

        ``credentials`` are required for members with TLS. The client logs in as ``user`` only when etcd requires
        authentication.
        """
        self._seed_endpoints = tuple(endpoints)
        self._credentials, self._user, self._interceptor = credentials, user, TokenInterceptor()
        self._discovered_endpoints: tuple[str, ...] = ()
        self._connections: dict[str, Connection] = {}
        self._pool = ThreadPoolExecutor(max_workers=8, thread_name_prefix="etcd-probe")
        self._members: tuple[Member, ...] = ()
        self._healthy_voters: tuple[Member, ...] = ()
        self._learner_urls: set[str] = set()
        self._removed_id_by_url: dict[str, int] = {}
        """The IDs of removed members, by client URL."""
        self._member_id_by_url: dict[str, int] = {}
        """The ID of the member that last responded at each endpoint. A DNS name can resolve to several members."""
        self._last_wake_time = float("-inf")

    # --- Observing the cluster ---

    def observe_cluster(self) -> ClusterView:
        """Probe all members, including newly discovered ones, and return the current view of the cluster.

        Raises Retryable if no endpoint responds, and Refused if the endpoints belong to different clusters.
        """
        probes = self._probe_endpoints_and_log_in_if_needed(
            dict.fromkeys((*self._seed_endpoints, *self._discovered_endpoints))
        )
        if self._is_token_blocking_reads(probes):
            self._discard_tokens()
            probes = self._probe_endpoints_and_log_in_if_needed(probes)
        members = select_newest_member_list(probes)
        for url, member_id in ((url, member.id) for member in members for url in member.client_urls):
            # A new member has started at this URL.
            if self._removed_id_by_url.get(url, member_id) != member_id:
                del self._removed_id_by_url[url]
        self._discovered_endpoints = tuple(url for member in members for url in member.client_urls)
        self._learner_urls = {url for member in members if member.is_learner for url in member.client_urls}
        probes |= self._probe_endpoints_and_log_in_if_needed(
            url for url in self._discovered_endpoints if url not in probes
        )
        self._member_id_by_url |= {
            url: probe.member_id for url, probe in probes.items() if isinstance(probe, Probe)
        }
        view = build_cluster_view(members, probes)
        self._members = view.members
        self._healthy_voters = tuple(
            sorted(
                (member for member in view.voters if member.health.serving),
                key=lambda member: member != view.leader,
            )
        )
        if not all(member.health.serving for member in view.members):
            self._send_raft_noop_to_wake_stalled_members()
        return view

    def _send_raft_noop_to_wake_stalled_members(self) -> None:
        """Make stalled members start to serve clients, by sending a harmless request through Raft.

        The request is sent at most once in ``WAKE_INTERVAL_SECONDS``, and errors are ignored.

        A member that has received its data as a snapshot believes that it is 5,000 entries behind, and does not
        serve clients until it applies another entry (etcd 3.6.17 and 3.7.4). If no client writes, that would not
        happen until the next health report.
        """
        if self._healthy_voters and time.monotonic() - self._last_wake_time >= WAKE_INTERVAL_SECONDS:
            self._last_wake_time = time.monotonic()
            with suppress(grpc.RpcError):
                self._get_connection(self._get_member_url(self._healthy_voters[0])).commit_noop_entry()

    def _probe_endpoints_and_log_in_if_needed(self, urls: Iterable[str]) -> dict[str, Probe | str]:
        """Probe the endpoints in parallel, and return the result for each URL.

        If an endpoint requires authentication, the client logs in and probes it again. The URLs of removed members
        are skipped. Raises Refused if etcd rejects the user.
        """
        probes = self._probe_in_parallel(url for url in urls if url not in self._removed_id_by_url)
        if self._user:
            logged_in = bool(self._interceptor.token)
            urls_needing_login = [
                url
                for url, probe in probes.items()
                if needs_login(get_probe_problem(probe), logged_in=logged_in)
            ]
            if urls_needing_login:
                self._keep_tokens_except_at(urls_needing_login)
            if urls_needing_login and (problem := self._try_log_in(self._user, urls_needing_login)):
                probes |= {url: replace_probe_problem(probes[url], problem) for url in urls_needing_login}
            elif urls_needing_login:
                probes |= self._probe_in_parallel(urls_needing_login)
                if lagging_urls := _select_urls_rejecting_token(probes, urls_needing_login):
                    time.sleep(TOKEN_PROPAGATION_SECONDS)
                    probes |= self._probe_in_parallel(lagging_urls)
                for url in _select_urls_rejecting_token(probes, lagging_urls):
                    # The token may be from a member of another version, so this member must issue its own.
                    with suppress(grpc.RpcError):
                        connection = self._get_connection(url)
                        connection.interceptor.token = connection.authenticate(self._user)
                        probes[url] = self._probe_endpoint(url)
        for probe in probes.values():
            if auth_problem := diagnose_auth_error(get_probe_problem(probe), self._user):
                has_quorum = any(self._pool.map(self._try_detect_authentication, probes))
                raise (LockedOut if has_quorum else Refused).from_problem(auth_problem)
        return probes

    def _is_token_blocking_reads(self, probes: Mapping[str, Probe | str]) -> bool:
        """Return whether no member serves the client's token in time, although the cluster has a quorum.

        etcd checks a token only after its log has reached the index in the token. A restore of etcd 3.4 resets the
        index, so calls with an earlier token hang instead of failing.
        """
        problems = {url: get_probe_problem(probe) for url, probe in probes.items()}
        if not (self._interceptor.token and all(problems.values())):
            return False
        hanging_urls = [url for url, problem in problems.items() if problem == TIMEOUT_PROBLEM]
        return any(
            result is not None for result in self._pool.map(self._try_detect_authentication, hanging_urls)
        )

    def _try_detect_authentication(self, url: str) -> bool | None:
        """Return whether authentication is enabled, or None if the member does not tell, as without a quorum."""
        try:
            return self._get_connection(url).detect_authentication()
        except grpc.RpcError:
            return None

    def _probe_in_parallel(self, urls: Iterable[str]) -> dict[str, Probe | str]:
        url_list = list(urls)
        return dict(zip(url_list, self._pool.map(self._probe_endpoint, url_list), strict=True))

    def _probe_endpoint(self, url: str) -> Probe | str:
        """Probe one endpoint. Return the result, or a short reason why the endpoint did not respond."""
        connection = self._get_connection(url)
        is_learner = url in self._learner_urls
        timeout = LEARNER_PROBE_TIMEOUT_SECONDS if is_learner else PROBE_TIMEOUT_SECONDS
        try:
            status = connection.read_status(timeout, may_be_starting=is_learner)
        except grpc.RpcError as status_error:
            # Reconnect without gRPC's backoff, even after the learner's etcd has restarted.
            if is_learner:
                self._connections.pop(url).close()
            return describe_rpc_error(status_error)
        problem, read_seconds = "", 0.0
        if not status.isLearner:
            start_time = time.perf_counter()
            problem = connection.try_linearizable_read()
            read_seconds = time.perf_counter() - start_time
            if self._user is None and "permission denied" in problem:
                problem = ""  # etcd can only deny a permission if it has a quorum.
        try:
            # A member list that is read right after a linearizable read from the same member is as up to date as
            # that read.
            raw_members = connection.call_rpc(
                "Cluster/MemberList", wire.Nothing(), wire.MemberListResponse
            ).members
        except grpc.RpcError as list_error:
            raw_members = []  # A learner cannot list the members.
            problem = problem or ("" if status.isLearner else describe_rpc_error(list_error))
        return build_probe(status, raw_members, problem, read_seconds)

    def _try_log_in(self, user: User, urls: Iterable[str] = ()) -> str:
        """Log in at a voter, and store the token for all connections.

        Return an empty string on success, or otherwise the reason for the failure. Raise LockedOut if the password
        is wrong.

        ``urls`` are tried if no known voter issues a token. A learner does not issue tokens, but accepts them.
        """
        reason = "no voting member is known"
        for url in dict.fromkeys((*map(self._get_member_url, self._healthy_voters), *urls)):
            if url in self._removed_id_by_url:
                continue
            try:
                self._interceptor.token = self._get_connection(url).authenticate(user)
            except grpc.RpcError as problem:
                reason = describe_rpc_error(problem)
                if auth_problem := diagnose_auth_error(reason, user):
                    raise LockedOut.from_problem(auth_problem) from problem
                if AUTH_DISABLED_MESSAGE in reason and self._interceptor.token:
                    self._discard_tokens()  # etcd 3.4 rejects old tokens even while it requires none.
                    return ""
            else:
                return ""
        return f"{user.name} cannot log in, which needs a quorum: {reason}"

    def _keep_tokens_except_at(self, urls: Collection[str]) -> None:
        """Let the next login replace the token only at ``urls``, because other members may reject the new token."""
        for url, connection in self._connections.items():
            interceptor = connection.interceptor
            interceptor.token = "" if url in urls else interceptor.token or self._interceptor.token

    def _discard_tokens(self) -> None:
        self._interceptor.token = ""
        for connection in self._connections.values():
            connection.interceptor.token = ""

    # --- Operations on the cluster ---

    def authorize(self) -> None:
        """Raise Refused unless the user has permission to change members and take snapshots.

        The check changes nothing. It lists the users, which requires the same role in every version of etcd.
        """
        request = etcdrpc.AuthUserListRequest()
        self._call_on_voter(
            "take snapshots or change members",
            lambda voter: etcdrpc.AuthStub(voter.client.channel).UserList(request, CHANGE_TIMEOUT_SECONDS),
        )

    def auth(self, calls: Sequence[tuple[str, Mapping[str, Any]]]) -> list[dict[str, Any]]:
        """Make calls to etcd's Auth service in order, and return their responses.

        A call looks like ``("UserAdd", {"name": "orders"})``. Requests and responses use protobuf's JSON format.
        The first error aborts the remaining calls. Raises Refused before any call if a password cannot be set safely.
        """

        def make_calls(voter: Connection) -> list[dict[str, Any]]:
            stub = etcdrpc.AuthStub(voter.client.channel)
            responses = []
            for name, fields in calls:
                request = getattr(etcdrpc, f"Auth{name.removeprefix('Auth')}Request")()
                if name == "UserAdd":
                    request.MergeFromString(_EMPTY_USER_OPTIONS)
                response = getattr(stub, name)(ParseDict(dict(fields), request), CHANGE_TIMEOUT_SECONDS)
                responses.append(MessageToDict(response))
            return responses

        action = "read or change etcd's users"
        if any("password" in fields for _, fields in calls) and (voter := self._find_voter_for_passwords()):
            connection = self._get_connection(self._get_member_url(voter))
            return self._call_and_log_in_if_refused(action, lambda: make_calls(connection))
        return self._call_on_voter(action, make_calls)

    def _find_voter_for_passwords(self) -> Member | None:
        """Return the voter that must receive a new password, or None if any voter may.

        A member of etcd 3.5 replaces the password with its hash, in a field that 3.4 ignores. Members of 3.4 would
        then accept the empty password for this user. Both versions understand the request of a 3.4 member.

        Raises Refused if a member may run 3.4, but no healthy voter does.
        """
        if not self._healthy_voters or self._are_all_members_newer_than_3_4():
            return None
        if old_voters := [voter for voter in self._healthy_voters if releases.is_3_4(voter.health.version)]:
            return old_voters[0]
        # etcd raises the cluster's version only after it has seen a newer version on every member.
        page = fetch_http_page(self._get_member_url(self._healthy_voters[0]), "/version", self._credentials)
        cluster_version = re.search(r'"etcdcluster":"([^"]*)"', page or "")
        if cluster_version and releases.is_newer_than_3_4(cluster_version[1]):
            return None
        labels = [
            member.label for member in self._members if not releases.is_newer_than_3_4(member.health.version)
        ]
        raise Refused(
            f"{', '.join(labels)} may run etcd 3.4, which would store an empty password for the user",
            "try again when all members are healthy voters",
        )

    def _are_all_members_newer_than_3_4(self) -> bool:
        """Return whether every member, including the learners, has just reported etcd 3.5 or newer."""
        return all(releases.is_newer_than_3_4(member.health.version) for member in self._members)

    def first_keys(self, ranges: Iterable[tuple[str, str]]) -> list[str]:
        """Return the first key in each range, or an empty string for a range without keys.

        Each range includes its start and excludes its end. All keys are in base64.
        """

        def read_first_keys(voter: Connection) -> list[str]:
            requests = (
                etcdrpc.RangeRequest(
                    key=b64decode(start), range_end=b64decode(end), limit=1, keys_only=True, serializable=True
                )
                for start, end in ranges
            )
            responses = (voter.client.kvstub.Range(request, CHANGE_TIMEOUT_SECONDS) for request in requests)
            return [b64encode(response.kvs[0].key).decode() if response.kvs else "" for response in responses]

        return self._call_on_voter("read keys", read_first_keys)

    def read_sibling_keys(self, names: Sequence[str]) -> dict[str, str]:
        """Return the keys ``<prefix>/<name>`` and their values, for each prefix that has a key for every name.

        Keys and values are in base64. This lists all keys, and raises Retryable if that takes too long.
        """
        deadline = time.monotonic() + KEY_SEARCH_TIMEOUT_SECONDS

        def search(voter: Connection) -> dict[bytes, bytes]:
            def read_range(**fields: Any) -> Any:
                request = etcdrpc.RangeRequest(serializable=True, **fields)
                return voter.client.kvstub.Range(request, max(deadline - time.monotonic(), 0.001))

            status = voter.client.maintenancestub.Status(etcdrpc.StatusRequest(), CHANGE_TIMEOUT_SECONDS)
            return key_search.read_sibling_keys(read_range, status.dbSize, names)

        values = self._call_on_voter("search the keys", search)
        return {b64encode(key).decode(): b64encode(value).decode() for key, value in values.items()}

    def call_kv_service(self, action: str, call: Callable[[Any], _T]) -> _T:
        """Pass the gRPC stub of a healthy voter's KV service to ``call``, and return the result."""
        return self._call_on_voter(action, lambda voter: call(voter.client.kvstub))

    def asks_for_users(self) -> bool:
        """Return whether authentication is enabled in etcd."""

        def is_auth_enabled(voter: Connection) -> bool:
            # AuthStatus becomes a Raft entry, on which etcd 3.4 panics, at once and at every later start.
            if not self._are_all_members_newer_than_3_4():
                return voter.detect_authentication()
            status = voter.call_rpc(
                "Auth/AuthStatus", wire.Nothing(), wire.AuthStatusResponse, CHANGE_TIMEOUT_SECONDS
            )
            return bool(status.enabled)

        return self._call_on_voter("read whether authentication is enabled", is_auth_enabled)

    def add_learner(self, peer_url: str) -> None:
        """Add a learner with the given peer URL to the cluster."""
        request = wire.MemberAddRequest(peerURLs=[peer_url], isLearner=True)
        self._call_rpc_on_voter(f"add {peer_url}", "Cluster/MemberAdd", request)

    def promote(
        self, member: Member, required_index: int = 0, check_preconditions: Callable[[], None] = lambda: None
    ) -> None:
        """Promote a learner to a voter, after it has applied a Raft entry that was committed for this check.

        etcd itself requires only 90% of the leader's index, which a learner still has long after it was cut off.
        Comparing the indexes is not enough either, because they stay equal in an idle cluster.

        Raises LearnerBehind if the learner needs more time. Pass the error's ``required_index`` to the next attempt,
        because under heavy writes, a learner may never reach a target that moves with each attempt.
        ``check_preconditions`` is called after the wait, and can raise an error to prevent the promotion.
        """
        self._wait_for_learner(member, required_index)
        check_preconditions()
        request = wire.MemberPromoteRequest(ID=member.id)
        self._call_rpc_on_voter(f"promote {member.label}", "Cluster/MemberPromote", request)

    def _wait_for_learner(self, learner: Member, required_index: int) -> None:
        """Wait until the learner has applied ``required_index``, or a new entry if that is 0.

        The learner's commit index must also advance during the wait. Otherwise, a learner that was cut off after an
        earlier attempt could pass by applying its backlog.
        """
        initial_commit_index = self._read_raft_status(learner).raftIndex
        new_index = self._call_on_voter(
            f"promote {learner.label}", lambda voter: voter.commit_noop_entry(CHANGE_TIMEOUT_SECONDS)
        )
        required_index = required_index or new_index
        deadline = time.monotonic() + CATCH_UP_TIMEOUT_SECONDS
        while True:
            status = self._read_raft_status(learner)
            is_receiving = status.raftIndex > initial_commit_index
            if is_receiving and status.raftAppliedIndex >= required_index:
                return
            if time.monotonic() >= deadline:
                break
            time.sleep(CATCH_UP_POLL_INTERVAL_SECONDS)
        reason, remedy = (
            ("is still catching up with the leader", "use a faster InstanceType, or reduce the write load")
            if is_receiving
            else ("has received no new entry from the leader", "check port 2380 between all members")
        )
        raise LearnerBehind(f"cannot promote {learner.label}: it {reason}", remedy, required_index)

    def _read_raft_status(self, member: Member) -> Any:
        """Return the status response of ``member``. Raise Retryable if it is missing, or from another member."""
        action, url = f"read the status of {member.label}", self._get_member_url(member)
        status = self._call_and_log_in_if_refused(action, self._get_connection(url).read_status)
        if status.header.member_id != member.id:
            raise Retryable(f"cannot {action}: another member answers at {url}")
        return status

    def remove(self, member: Member) -> None:
        """Remove a member from the cluster.

        The request goes to a different voter, because the removed member may exit before it responds.
        """
        request = etcdrpc.MemberRemoveRequest(ID=member.id)
        self._call_on_voter(
            f"remove {member.label}",
            lambda voter: voter.client.clusterstub.MemberRemove(request, CHANGE_TIMEOUT_SECONDS),
            avoid=member,
        )
        # Stop probing the member, so that it can exit by itself. At least up to etcd 3.7.1, a member that was just
        # removed panics on a status request (https://github.com/etcd-io/etcd/issues/21966), and systemd would then
        # restart it.
        urls_of_member = (url for url, member_id in self._member_id_by_url.items() if member_id == member.id)
        self._removed_id_by_url |= dict.fromkeys((*member.client_urls, *urls_of_member), member.id)

    @contextmanager
    def hold_watch_stream(self, member: Member) -> Iterator[Callable[[], bool]]:
        """Keep a watch stream to ``member`` open for the duration of the context.

        The context yields a function that returns whether the member has closed the stream. During a graceful
        shutdown, etcd waits a few seconds for its open streams, and keeps voting in the meantime.
        """
        requests = SimpleQueue[None]()
        stream = etcdrpc.WatchStub(self._get_member_client(member).channel).Watch(iter(requests.get, None))
        try:
            yield stream.done
        finally:
            stream.cancel()
            requests.put(None)

    def is_responding(self, member: Member) -> bool:
        """Return whether ``member`` accepts new requests."""
        return isinstance(self._probe_endpoint(self._get_member_url(member)), Probe)

    def move_leader(self, leader: Member, target: Member) -> None:
        """Transfer the leadership from ``leader`` to ``target``. Only the leader accepts this call."""
        request = etcdrpc.MoveLeaderRequest(targetID=target.id)
        client = self._get_member_client(leader)
        self._call_and_log_in_if_refused(
            f"move the leadership to {target.label}",
            lambda: client.maintenancestub.MoveLeader(request, CHANGE_TIMEOUT_SECONDS),
        )

    def read_revision(self, member: Member) -> int:
        """Return the current revision of ``member``. A snapshot that is taken afterwards contains this revision."""
        client = self._get_member_client(member)
        status = self._call_and_log_in_if_refused(
            f"read the status of {member.label}",
            lambda: client.maintenancestub.Status(etcdrpc.StatusRequest(), PROBE_TIMEOUT_SECONDS),
        )
        return int(status.header.revision)

    def summarize_keyspace(self, member: Member, revision: int) -> KeyspaceSummary:
        """Count and hash the keys of ``member`` at a revision that it has already reached.

        This makes the member read its whole database.
        """
        connection = self._get_connection(self._get_member_url(member))
        all_keys = etcdrpc.RangeRequest(
            key=b"\0", range_end=b"\0", revision=revision, count_only=True, serializable=True
        )
        count_response = self._call_and_log_in_if_refused(
            f"count the keys of {member.label}",
            lambda: connection.client.kvstub.Range(all_keys, KEYSPACE_SCAN_TIMEOUT_SECONDS),
        )
        hash_response = self._call_and_log_in_if_refused(
            f"hash the keys of {member.label}",
            lambda: connection.call_rpc(
                "Maintenance/HashKV",
                wire.HashKVRequest(revision=revision),
                wire.HashKVResponse,
                KEYSPACE_SCAN_TIMEOUT_SECONDS,
            ),
        )
        return KeyspaceSummary(
            revision, count_response.count, hash_response.hash, hash_response.compact_revision
        )

    def stream_snapshot(self, source: Member) -> Iterator[bytes]:
        """Stream a snapshot of the member ``source`` in chunks, in the format that ``etcdctl snapshot save`` writes.

        The format is the database followed by its SHA-256 checksum, which is verified at the end of the stream.
        """
        return verify_stream(self._stream_snapshot_chunks(source))

    def _stream_snapshot_chunks(self, source: Member) -> Iterator[bytes]:
        action, client = f"take a snapshot of {source.label}", self._get_member_client(source)

        def open_stream() -> tuple[Iterator[Any], Any]:
            stream = client.maintenancestub.Snapshot(etcdrpc.SnapshotRequest(), SNAPSHOT_TIMEOUT_SECONDS)
            return stream, next(stream, None)

        stream, response = self._call_and_log_in_if_refused(action, open_stream)
        while response is not None:
            yield response.blob
            response = call_and_translate_errors(action, lambda: next(stream, None), self._user)

    def compact(self) -> int:
        """Discard all history before the current revision, and return that revision. This works under NOSPACE.

        One request compacts all members, but waits only for the one that receives it. It is therefore repeated for
        each healthy voter, which rejects it only when its own compaction has finished.
        """
        action = "compact the history"
        revision = self._call_on_voter(
            action,
            lambda voter: voter.client.maintenancestub.Status(etcdrpc.StatusRequest(), PROBE_TIMEOUT_SECONDS),
        ).header.revision
        request = etcdrpc.CompactionRequest(revision=revision, physical=True)

        def compact_and_wait(member: Member) -> None:
            try:
                self._get_member_client(member).kvstub.Compact(request, DEFRAGMENT_TIMEOUT_SECONDS)
            except grpc.RpcError as error:
                if _ALREADY_COMPACTED_MESSAGE not in describe_rpc_error(error):
                    raise

        for member in self._healthy_voters:
            self._call_and_log_in_if_refused(action, partial(compact_and_wait, member))
        return int(revision)

    def defragment(self, member: Member) -> None:
        """Defragment the database of ``member``. The member does not respond until the defragmentation has finished.

        The call does not affect the other members.
        """
        request, client = etcdrpc.DefragmentRequest(), self._get_member_client(member)
        self._call_and_log_in_if_refused(
            f"defragment {member.label}",
            lambda: client.maintenancestub.Defragment(request, DEFRAGMENT_TIMEOUT_SECONDS),
        )

    def disarm(self, alarm: str = NOSPACE_ALARM) -> None:
        """Disarm every alarm of this kind, including alarms of members that have left.

        etcd disarms one alarm at a time, identified by the ID of the member that raised it.
        """
        kind = _ALARM_TYPES[alarm]

        def disarm_all(voter: Connection) -> None:
            call, request = voter.client.maintenancestub.Alarm, etcdrpc.AlarmRequest
            for active_alarm in call(request(action=request.GET, alarm=kind), CHANGE_TIMEOUT_SECONDS).alarms:
                deactivation = request(action=request.DEACTIVATE, memberID=active_alarm.memberID, alarm=kind)
                call(deactivation, CHANGE_TIMEOUT_SECONDS)

        self._call_on_voter(f"disarm the alarm {alarm}", disarm_all)

    def disarm_nospace_of_member(self, member_id: int) -> None:
        """Disarm the NOSPACE alarm that one member has raised, and no other alarm."""
        request = etcdrpc.AlarmRequest(
            action=etcdrpc.AlarmRequest.DEACTIVATE, memberID=member_id, alarm=_ALARM_TYPES[NOSPACE_ALARM]
        )
        self._call_on_voter(
            f"disarm the alarm {NOSPACE_ALARM}",
            lambda voter: voter.client.maintenancestub.Alarm(request, CHANGE_TIMEOUT_SECONDS),
        )

    def delete_key(self, key: str | bytes) -> None:
        """Delete one etcd key, if it exists."""
        request = etcdrpc.DeleteRangeRequest(key=key.encode() if isinstance(key, str) else key)
        self.call_kv_service("delete a key", lambda stub: stub.DeleteRange(request, CHANGE_TIMEOUT_SECONDS))

    def publish(self, key: str, text: str) -> None:
        """Write ``text`` to the etcd key ``key``, so that the instances can read it."""
        request = etcdrpc.PutRequest(key=key.encode(), value=text.encode())
        self._call_on_voter(
            f"write {key}", lambda voter: voter.client.kvstub.Put(request, CHANGE_TIMEOUT_SECONDS)
        )

    def measure_write_latency(self, member: Member, key: str, value: str) -> float:
        """Write one key through the voter ``member``, and return the duration of the write in seconds."""
        client = self._get_member_client(member)
        start_time = time.perf_counter()
        self._call_and_log_in_if_refused(f"write through {member.label}", lambda: client.put(key, value))
        return time.perf_counter() - start_time

    def exclude_removed_members_from_probes(self, removed: Mapping[str, int]) -> Mapping[str, int]:
        """Stop probing the client URLs of removed members, and return all URLs that are now excluded.

        ``removed`` maps each URL to the ID of the removed member. A URL is probed again once a new member uses it.
        """
        self._removed_id_by_url |= removed
        return dict(self._removed_id_by_url)

    def fetch_certificate_expiry(self, member: Member) -> float | None:
        """Return the expiry of the member's certificate, in seconds since the epoch.

        The result is None if the member does not use TLS, or does not respond.
        """
        url = self._get_member_url(member)
        if self._credentials is None or not is_tls(url):
            return None
        try:
            return fetch_certificate_expiry(url, self._credentials)
        except OSError:
            return None

    def is_serving_v2_api(self, member: Member) -> bool:
        """Return whether ``member`` serves the v2 API.

        The check lists the members, which needs no login and adds nothing to etcd's Raft log.
        """
        return fetch_http_page(self._get_member_url(member), "/v2/members", self._credentials) is not None

    def fetch_activity(self, urls: Iterable[str]) -> list[MemberActivity]:
        """Read the request counters at these client URLs in parallel, and leave out those that cannot be read."""
        pages = self._pool.map(lambda url: fetch_http_page(url, "/metrics", self._credentials), urls)
        return [activity for page in pages if page and (activity := parse_member_activity(page))]

    def fetch_metrics(self, urls: Iterable[str]) -> dict[str, MemberMetrics]:
        """Read the metrics at these client URLs in parallel, and return them by URL.

        A URL whose metrics cannot be read is left out. etcd serves its metrics without a login and without a quorum.
        """
        url_list = list(urls)
        pages = self._pool.map(lambda url: fetch_http_page(url, "/metrics", self._credentials), url_list)
        return {
            url: metrics
            for url, page in zip(url_list, pages, strict=True)
            if page and (metrics := parse_member_metrics(page))
        }

    def close(self) -> None:
        """Close all connections."""
        self._pool.shutdown(wait=True, cancel_futures=True)
        for connection in self._connections.values():
            connection.close()

    def _call_rpc_on_voter(self, action: str, path: str, request: Any) -> Any:
        """Call a gRPC method by its path on a healthy voter. This is for methods that the etcd3 library lacks.

        A failed call is not repeated on another voter.
        """
        return self._call_on_voter(
            action, lambda voter: voter.call_rpc(path, request, wire.Nothing, CHANGE_TIMEOUT_SECONDS)
        )

    def _call_on_voter(
        self, action: str, call: Callable[[Connection], _T], avoid: Member | None = None
    ) -> _T:
        """Run ``call`` on the connection to a healthy voter, preferably the leader, and return its result.

        The voter ``avoid`` is used only if no other voter is healthy. Raise Retryable if no voter is healthy. A
        failed call is not repeated on another voter, so the caller must observe the cluster again before it
        retries.
        """
        voters = [
            member for member in self._healthy_voters if avoid is None or member.id != avoid.id
        ] or self._healthy_voters
        if not voters:
            raise Retryable(f"cannot {action}: no voting member is healthy")
        return self._call_and_log_in_if_refused(
            action, lambda: call(self._get_connection(self._get_member_url(voters[0])))
        )

    def _call_and_log_in_if_refused(self, action: str, call: Callable[[], _T]) -> _T:
        """Make an etcd call, and if etcd refuses it, log in and repeat it once.

        The login happens only if a user is configured and the client has not logged in yet. It is needed if the
        client's certificate grants only read access. gRPC errors are translated into Refused or Retryable.
        """
        try:
            return call_and_translate_errors(action, call, self._user)
        except Refused:
            if self._user is None or self._interceptor.token or self._try_log_in(self._user):
                raise
        return call_and_translate_errors(action, call, self._user)

    def _get_connection(self, url: str) -> Connection:
        if url not in self._connections:
            self._connections[url] = Connection(url, self._credentials, TokenInterceptor(self._interceptor))
        return self._connections[url]

    def _get_member_url(self, member: Member) -> str:
        """Return a client URL at which the member has responded, or otherwise its first client URL.

        The member's other URLs may lead to a different member. A member can respond before the member list has its
        client URLs, because it publishes them through Raft. Raises Retryable if no URL is known yet.
        """
        for url in (*member.client_urls, *self._member_id_by_url):
            if self._member_id_by_url.get(url) == member.id:
                return url
        if not member.client_urls:
            raise Retryable(f"{member.label} has not published a client URL yet")
        return member.client_urls[0]

    def _get_member_client(self, member: Member) -> etcd3.Etcd3Client:
        return self._get_connection(self._get_member_url(member)).client
