"""Discover and probe the members of a cluster, log in when etcd requires it, and route calls to healthy voters."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from typing import Any, TypeVar

import etcd3
import grpc

from etcd_resize import membership_pb2 as wire
from etcd_resize.errors import LockedOut, Refused, Retryable
from etcd_resize.etcd.client.connection import (
    CHANGE_TIMEOUT_SECONDS,
    PROBE_TIMEOUT_SECONDS,
    Connection,
    TokenInterceptor,
)
from etcd_resize.etcd.client.rpc_errors import (
    AUTH_DISABLED_MESSAGE,
    call_and_translate_errors,
    describe_rpc_error,
    diagnose_auth_error,
    needs_login,
)
from etcd_resize.model.credentials import Credentials, User
from etcd_resize.model.health.split_brain import choose_reference_probe, list_outsiders, mask_other_clusters
from etcd_resize.model.membership import TIMEOUT_PROBLEM, ClusterView, Member, ProbeFailure
from etcd_resize.model.probes.endpoints import (
    Probe,
    build_cluster_view,
    build_probe,
    get_probe_failure,
    get_probe_problem,
    omit_advertised_name,
    replace_probe_problem,
    select_newest_member_list,
)

_T = TypeVar("_T")
LEARNER_PROBE_TIMEOUT_SECONDS = 0.3
"""How long a learner may take to respond. This is shorter than a restart of its etcd, so no crash goes unnoticed."""
LOADING_PROBE_TIMEOUT_SECONDS = 1.0
"""How long to wait for a learner's first response. While it loads its data, its port is open, and it answers a waiting
request as soon as it is ready. One long request therefore costs less than several short ones, and is no slower."""
WAKE_INTERVAL_SECONDS = 1.0
"""The minimum interval between two attempts to wake unhealthy members."""
TOKEN_PROPAGATION_SECONDS = 0.2
"""How long to wait before retrying with a new token. A member rejects the token until it has applied the login that
another member handled."""


def _select_urls_rejecting_token(probes: Mapping[str, Probe | str], urls: Iterable[str]) -> list[str]:
    return [url for url in urls if needs_login(get_probe_problem(probes[url]), logged_in=True)]


class ClusterSession:
    """The connections to all members of one etcd cluster, their tokens, and the last view of the cluster."""

    def __init__(
        self, endpoints: Sequence[str], credentials: Credentials | None = None, user: User | None = None
    ) -> None:
        """Create a client that discovers the cluster's members through the client URLs in ``endpoints``.

        ``credentials`` are required for members with TLS. The client logs in as ``user`` only when etcd requires
        authentication.
        """
        self._seed_endpoints = tuple(endpoints)
        self._credentials = credentials
        self._user = user
        self._interceptor = TokenInterceptor()

        self.own_addresses: Collection[str] | None = None
        """The addresses of the stack's members, whose DNS names are neither probed nor listed in a view."""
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

    def observe_cluster(self, cluster_id: int = 0) -> ClusterView:
        """Probe all members, including newly discovered ones, and return the current view of the cluster.

        Raises Retryable if no endpoint responds. If the client's endpoints belong to different clusters, the view
        prefers the one with the expected ``cluster_id``, and without that ID, this raises Refused. A discovered member
        that belongs to another cluster counts as unhealthy.
        """
        probes = self._probe_endpoints_and_log_in_if_needed(
            dict.fromkeys((*self._seed_endpoints, *self._discovered_endpoints))
        )
        if self._is_token_blocking_reads(probes):
            self._discard_tokens()
            probes = self._probe_endpoints_and_log_in_if_needed(probes)
        if cluster_id:
            probes |= self._probe_hanging_endpoints_with_own_tokens(probes)

        reference = choose_reference_probe(probes, self._seed_endpoints, cluster_id)
        members = tuple(
            omit_advertised_name(member, self.own_addresses)
            for member in select_newest_member_list(mask_other_clusters(probes, reference))
        )

        for url, member_id in ((url, member.id) for member in members for url in member.client_urls):
            # A new member has started at this URL.
            if self._removed_id_by_url.get(url, member_id) != member_id:
                del self._removed_id_by_url[url]
        self._discovered_endpoints = tuple(url for member in members for url in member.client_urls)
        self._learner_urls = {url for member in members if member.is_learner for url in member.client_urls}

        probes |= self._probe_endpoints_and_log_in_if_needed(
            url for url in self._discovered_endpoints if url not in probes
        )
        outsiders = list_outsiders(probes, reference, members)
        probes = mask_other_clusters(probes, reference)
        self._member_id_by_url |= {
            url: probe.member_id for url, probe in probes.items() if isinstance(probe, Probe)
        }

        view = replace(build_cluster_view(members, probes), outsiders=outsiders)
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
        failures = {url: get_probe_failure(probe) for url, probe in probes.items()}
        if not (self._interceptor.token and all(failures.values())):
            return False
        hanging_urls = [url for url, failure in failures.items() if failure is ProbeFailure.TIMEOUT]
        return any(
            result is not None for result in self._pool.map(self._try_detect_authentication, hanging_urls)
        )

    def _probe_hanging_endpoints_with_own_tokens(
        self, probes: Mapping[str, Probe | str]
    ) -> dict[str, Probe | str]:
        """Log in at each endpoint that has timed out, and probe it again if that succeeds.

        A member that was restored by hand has a short log, so it lets the tokens of the other members hang.
        """
        user = self._user
        if not (user and self._interceptor.token):
            return {}

        def log_in_and_probe(url: str) -> Probe | str:
            connection = self._get_connection(url)
            try:
                connection.interceptor.token = connection.authenticate(user)
            except grpc.RpcError:
                return TIMEOUT_PROBLEM
            return self._probe_endpoint(url)

        urls = [
            url
            for url, probe in probes.items()
            if not isinstance(probe, Probe) and get_probe_failure(probe) is ProbeFailure.TIMEOUT
        ]
        return dict(zip(urls, self._pool.map(log_in_and_probe, urls), strict=True))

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
        timeout = PROBE_TIMEOUT_SECONDS
        if is_learner:
            has_responded = url in self._member_id_by_url
            timeout = LEARNER_PROBE_TIMEOUT_SECONDS if has_responded else LOADING_PROBE_TIMEOUT_SECONDS

        try:
            status = connection.read_status(timeout, may_be_starting=is_learner)
        except grpc.RpcError as status_error:
            # Reconnect without gRPC's backoff, even after the learner's etcd has restarted.
            if is_learner:
                self._connections.pop(url).close()
            return describe_rpc_error(status_error)

        problem = ""
        read_seconds = 0.0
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

    def is_responding(self, member: Member) -> bool:
        """Return whether ``member`` accepts new requests."""
        return isinstance(self._probe_endpoint(self._get_member_url(member)), Probe)

    def exclude_removed_members_from_probes(self, removed: Mapping[str, int]) -> Mapping[str, int]:
        """Stop probing the client URLs of removed members, and return all URLs that are now excluded.

        ``removed`` maps each URL to the ID of the removed member. A URL is probed again once a new member uses it.
        """
        self._removed_id_by_url |= removed
        return dict(self._removed_id_by_url)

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
