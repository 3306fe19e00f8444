"""Reach etcd and the instances through the proxy function, which is the only function inside the VPC.

The other functions and the command invoke the proxy function once for each whole operation. A change is never
requested twice: if its response is lost, the caller reads the cluster again.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from etcd_resize.errors import LearnerBehind, LockedOut, Problem, Refused, Retryable, Unanswered, Unreached
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.key_values import KeyPage, LiveKey, RejectedWrites, decode_key, encode_key
from etcd_resize.model.load import LiveData
from etcd_resize.model.member_activity import MemberActivity
from etcd_resize.model.member_metrics import MemberMetrics
from etcd_resize.model.membership import (
    NOSPACE_ALARM,
    ClusterExamination,
    ClusterView,
    Credentials,
    Identity,
    Member,
    User,
)
from etcd_resize.model.plan import Clock
from etcd_resize.model.port_probes import PortProbes
from etcd_resize.model.serialization import from_dict

REQUEST_TIMEOUT_SECONDS = 40.0
"""How long the proxy function may take to respond. Only a snapshot and a defragmentation take longer."""
SNAPSHOT_TIMEOUT_SECONDS = 660.0
DEFRAGMENT_TIMEOUT_SECONDS = 330.0
BUSY_TIMEOUT_SECONDS = 10.0
"""How long to retry while the proxy function is busy. A new AWS account runs only ten functions at a time."""
BUSY_RETRY_INTERVAL_SECONDS = 0.3
CHANGE_START_TIMEOUT_SECONDS = 5.0
"""A change that has not started within this time is dropped, because a later event may have begun by then. A
function in a VPC can take three seconds to start."""


Invoke = Callable[[Mapping[str, Any], float], Mapping[str, Any]]
"""A callable that sends an event to the proxy function, and waits the given number of seconds for the response. It
raises Refused, Unreached or Unanswered."""


@dataclass
class ProxyClient:
    """The client of the proxy function, through which the members, their instances and their subnets are reached.

    The methods raise only Refused or Retryable.
    """

    invoke: Invoke
    clock: Clock
    _clock_offset: float = field(default=0.0, init=False)
    """The number of seconds by which the proxy function's clock is ahead of the local monotonic clock."""

    def __post_init__(self) -> None:
        self._clock_offset = self.clock.time() - self.clock.monotonic()

    def connect(
        self,
        endpoints: Sequence[str],
        credentials: Credentials | None,
        user: User | None,
        reload_user: Callable[[], User | None] = lambda: None,
    ) -> Gateway:
        """Return a ``Gateway`` for the etcd cluster that has these client URLs. No request is sent yet.

        ``credentials`` are for TLS, and ``user`` is the etcd user to log in as. ``reload_user`` reads the user
        again, because the password may change while the gateway is in use.
        """
        return Gateway(self, endpoints, {"credentials": credentials, "user": user}, reload_user)

    def get_instance_statuses(self, identities: Iterable[Identity]) -> dict[Identity, InstanceStatus]:
        """Ask the agent on each member's instance for its status, and return the statuses by member.

        An instance that does not respond has the state ``UNREACHABLE``.
        """
        targets = tuple(identities)
        return _parse_statuses(
            targets, unwrap_response(self.send_request("ask", {"identities": targets})) if targets else ()
        )

    def send_command(self, identity: Identity, text: str) -> None:
        """Send a command to the agent of an instance. With TLS, ``Stack.sign_agent_command`` must have signed it."""
        unwrap_response(self.send_request("order", {"identity": identity, "text": text}, changes=True))

    def request_challenge(self, identity: Identity) -> str:
        """Return a single-use challenge from the agent of an instance, or an empty string if it knows no signatures."""
        return str(unwrap_response(self.send_request("challenge", {"identity": identity})))

    def upload_log(self, identity: Identity, url: str, hours: int, credentials: Credentials | None) -> None:
        """Make an instance upload etcd's log of the last ``hours`` to a presigned URL, and wait until it has.

        The object is gzipped text. With TLS, ``credentials`` are those of the functions, whose key signs the command.
        Raises Refused if the agent is too old for this command, and Retryable if the upload fails.
        """
        arguments = {"identity": identity, "url": url, "hours": hours, "credentials": credentials}
        unwrap_response(self.send_request("upload_log", arguments, changes=True))

    def check_urls_reachable(self, urls: Iterable[str]) -> None:
        """Raise Refused if new instances cannot reach these URLs. The error says what the subnets need."""
        unwrap_response(self.send_request("reach", {"urls": [*urls]}))

    def can_resolve(self, name: str) -> bool:
        """Return whether a DNS name resolves in the VPC."""
        return bool(unwrap_response(self.send_request("resolves", {"name": name})))

    def send_request(
        self,
        operation: str,
        arguments: Mapping[str, Any],
        extra_fields: Mapping[str, Any] | None = None,
        *,
        seconds: float = REQUEST_TIMEOUT_SECONDS,
        changes: bool = False,
    ) -> Mapping[str, Any]:
        """Invoke the proxy function, and return its raw response.

        The request is retried while the function is unreachable. A change (``changes``) gets a deadline, and is not
        retried after a lost response. ``seconds`` is the timeout for each invocation.
        """
        started_at = self.clock.monotonic()
        event = {"do": operation, "told": arguments, **(extra_fields or {})}
        if changes:
            event["not_after"] = self._clock_offset + started_at + CHANGE_START_TIMEOUT_SECONDS
        while True:
            try:
                response = self.invoke(event, seconds)
            except Unreached as error:
                may_have_run = changes and isinstance(error, Unanswered)
                retry_timeout = CHANGE_START_TIMEOUT_SECONDS if changes else BUSY_TIMEOUT_SECONDS
                if may_have_run or self.clock.monotonic() - started_at >= retry_timeout:
                    raise
                self.clock.sleep(BUSY_RETRY_INTERVAL_SECONDS)
            else:
                self._clock_offset = response["now"] - self.clock.monotonic()
                return response


def unwrap_response(response: Mapping[str, Any]) -> Any:
    """Return the result in a response of the proxy function, or raise the error that the response contains."""
    if (text := response.get("refused", response.get("retry"))) is None:
        return response["answer"]
    error_type = Retryable if "retry" in response else LockedOut if response.get("locked_out") else Refused
    problem = from_dict(Problem, response.get("problem", {"kind": error_type.kind, "text": text}))
    if "required_index" in response:
        raise LearnerBehind(problem.text, problem.remedy, response["required_index"])
    raise error_type.from_problem(problem)


def _parse_statuses(
    identities: Sequence[Identity], responses: Iterable[Any]
) -> dict[Identity, InstanceStatus]:
    return {
        identity: from_dict(InstanceStatus, status)
        for identity, status in zip(identities, responses, strict=True)
    }


class Gateway:
    """A connection to one etcd cluster through the proxy function.

    The gateway remembers the removed members, which must not be queried any more.
    """

    def __init__(
        self,
        proxy: ProxyClient,
        endpoints: Sequence[str],
        access: Mapping[str, Any],
        reload_user: Callable[[], User | None],
    ) -> None:
        self._proxy, self._endpoints, self._access = proxy, tuple(endpoints), access
        self._reload_user = reload_user
        self._removed_members: Mapping[str, int] = {}
        self._required_index_by_learner: dict[int, int] = {}
        """The Raft index that each learner must apply before its promotion, by member ID."""
        self._last_client_urls: tuple[str, ...] = ()
        """The client URLs of the members in the last view."""

    def view(self) -> ClusterView:
        """Return the current view of the cluster.

        Raises Retryable if no endpoint responds, and Refused if the endpoints belong to different clusters.
        """
        return self._parse_view_and_remember_client_urls(
            self._call_operation_and_retry_with_new_password("view")
        )

    def _parse_view_and_remember_client_urls(self, data: Any) -> ClusterView:
        """Deserialize a cluster view, and remember the client URLs of its members."""
        view: ClusterView = from_dict(ClusterView, data)
        self._last_client_urls = tuple(url for member in view.members for url in member.client_urls)
        return view

    def view_with_statuses(
        self, identities: Iterable[Identity]
    ) -> tuple[ClusterView, dict[Identity, InstanceStatus]]:
        """Return the current view of the cluster, and the status of each of these instances.

        The cluster and the instances are queried concurrently.
        """
        targets = tuple(identities)
        if not targets:
            return self.view(), {}
        view, statuses = self._call_operation_and_retry_with_new_password("look", identities=targets)
        return self._parse_view_and_remember_client_urls(view), _parse_statuses(targets, statuses)

    def examine(self, cluster_id: int, key: str, value: str) -> ClusterExamination:
        """Observe the cluster, and measure how long a test write of ``key`` takes through each healthy voter.

        Nothing is written if ``key`` is empty, or if the cluster has an ID other than ``cluster_id``.
        """
        return self.examine_with_statuses(cluster_id, key, value, ())[0]

    def examine_with_statuses(
        self, cluster_id: int, key: str, value: str, identities: Sequence[Identity]
    ) -> tuple[ClusterExamination, dict[Identity, InstanceStatus]]:
        """Examine the cluster as ``examine`` does, and read the statuses of these instances at the same time.

        There are no statuses if the proxy function belongs to release 0.6, as it can during a rollback.
        """
        # That release would reject an unknown argument, but it ignores an unknown field of the event.
        response = self._call_operation_and_retry_with_new_password(
            "examine", extra_fields={"instances": identities}, cluster_id=cluster_id, key=key, value=value
        )
        statuses = _parse_statuses(identities, response["statuses"]) if "statuses" in response else {}
        return from_dict(ClusterExamination, response), statuses

    def fetch_activity(self, urls: Sequence[str]) -> list[MemberActivity]:
        """Return the request counters of the members at these client URLs. Reading them does not change them."""
        return [from_dict(MemberActivity, data) for data in self._send_operation("activity", urls=urls)]

    def fetch_metrics(self) -> dict[str, MemberMetrics]:
        """Return the metrics of each endpoint that serves them, by URL. This needs neither a login nor a quorum."""
        return {url: from_dict(MemberMetrics, data) for url, data in self._send_operation("metrics").items()}

    def probe_ports(
        self, client_urls: Sequence[str], peer_urls: Sequence[str], peer_credentials: Credentials | None
    ) -> PortProbes:
        """Find out how the members at these URLs are configured. This works even if etcd rejects the login."""
        response = self._send_operation(
            "probe_ports", client_urls=client_urls, peer_urls=peer_urls, peer_credentials=peer_credentials
        )
        return from_dict(PortProbes, response)

    def authorize(self) -> None:
        """Raise Refused if etcd requires authentication, and the Lambda functions' user lacks the root role."""
        self._call_mutating_operation("authorize")

    def auth(self, *calls: tuple[str, Mapping[str, Any]], changes: bool = True) -> list[Mapping[str, Any]]:
        """Call methods of etcd's Auth service, and return their responses. See ``EtcdClient.auth``."""
        return list(self._call_operation_and_retry_with_new_password("auth", changes=changes, calls=calls))

    def first_keys(self, ranges: Iterable[tuple[str, str]]) -> list[str]:
        """Return the first etcd key in each range, or an empty string for a range without keys.

        Each range includes its start and excludes its end. All keys are in base64.
        """
        return list(self._call_operation_and_retry_with_new_password("first_keys", ranges=[*ranges]))

    def read_sibling_keys(self, names: Iterable[str]) -> dict[bytes, bytes]:
        """Return the keys ``<prefix>/<name>`` and their values, for each prefix that has a key for every name."""
        values = self._call_operation_and_retry_with_new_password("read_sibling_keys", names=[*names])
        return {b64decode(key): b64decode(value) for key, value in values.items()}

    def find_patroni_prefixes(self, keys: Iterable[bytes]) -> set[bytes]:
        """Return the prefixes of the Patroni clusters whose marker keys are among these keys."""
        prefixes = self._call_operation_and_retry_with_new_password(
            "find_patroni_prefixes", keys=[*map(encode_key, keys)]
        )
        return {*map(decode_key, prefixes)}

    def read_key_page(self, start: bytes, end: bytes) -> KeyPage:
        """Read the first keys of a range, without their values. The range includes its start and excludes its end."""
        page = self._call_operation_and_retry_with_new_password(
            "read_key_page", start=encode_key(start), end=encode_key(end)
        )
        keys = {decode_key(key): LiveKey(*fields) for key, *fields in page["keys"]}
        return KeyPage(keys, decode_key(page["next_key"]), page["revision"])

    def write_batch(self, url: str, sha256: str) -> RejectedWrites:
        """Apply the guarded writes that are stored at a presigned URL. This may be repeated after a lost response."""
        return from_dict(RejectedWrites, self._call_mutating_operation("write_batch", url=url, sha256=sha256))

    def asks_for_users(self) -> bool:
        """Return whether etcd's authentication is enabled."""
        return bool(self._call_operation_and_retry_with_new_password("asks_for_users"))

    def add_learner(self, peer_url: str) -> None:
        """Add a learner with this peer URL to the cluster."""
        self._call_mutating_operation("add_learner", peer_url=peer_url)

    def promote(self, member: Member) -> None:
        """Promote a learner to a voter. Raises Retryable until the learner is in sync with the leader."""
        # The proxy function of release 0.7 rejects this argument, but never returns an index either.
        index = self._required_index_by_learner.get(member.id)
        arguments: dict[str, Any] = {"required_index": index} if index else {}
        try:
            self._call_mutating_operation("promote", member=member, **arguments)
        except LearnerBehind as error:
            self._required_index_by_learner[member.id] = error.required_index
            raise

    def remove(self, member: Member, drain: Identity | None = None) -> None:
        """Remove a member from the cluster.

        If ``drain`` names the member's instance, the member first sends its clients to the other members, provided
        that this is safe.

        The etcd of a removed member panics when it is queried. So from now on, the member is queried only if the
        others still list it, even if the response to this request is lost. All initial endpoints may belong to
        members that have left, so the members of the last view become endpoints, too.
        """
        known_urls = dict.fromkeys((*self._endpoints, *self._last_client_urls))
        self._endpoints = tuple(url for url in known_urls if url not in member.client_urls) or self._endpoints
        # Release 0.5 does not know this argument.
        drain_argument: dict[str, Any] = {"drain": drain} if drain else {}
        self._call_mutating_operation("remove", member=member, **drain_argument)

    def drain(self, member: Member, identity: Identity) -> None:
        """Shut a member's etcd down gracefully, so that its clients move to other members.

        This waits until the member stops responding. Its instance then restarts etcd.
        """
        self._call_mutating_operation("drain", member=member, drain=identity)

    def move_leader(self, leader: Member, target: Member) -> None:
        """Transfer the leadership from ``leader`` to ``target``."""
        self._call_mutating_operation("move_leader", leader=leader, target=target)

    def disarm(self, alarm: str = NOSPACE_ALARM) -> None:
        """Disarm every alarm of this kind, including the alarms of members that have left."""
        # Release 0.4 knows only NOSPACE.
        alarm_argument: dict[str, Any] = {} if alarm == NOSPACE_ALARM else {"alarm": alarm}
        self._call_mutating_operation("disarm", **alarm_argument)

    def disarm_nospace_of_member(self, member_id: int) -> None:
        """Disarm the NOSPACE alarm that one member has raised, and no other alarm."""
        self._call_mutating_operation("disarm_nospace_of_member", member_id=member_id)

    def delete_key(self, key: str) -> None:
        """Delete one etcd key, if it exists."""
        self._call_mutating_operation("delete_key", key=key)

    def publish(self, key: str, text: str) -> None:
        """Write ``text`` to the etcd key ``key``, so that the members' instances can read it."""
        self._call_mutating_operation("publish", key=key, text=text)

    def measure_live_data(self) -> LiveData:
        """Measure the current keys and values. This reads them, for up to two seconds."""
        return from_dict(LiveData, self._call_operation_and_retry_with_new_password("measure_live_data"))

    def compact(self) -> int:
        """Discard all history before the current revision, and return that revision."""
        return int(self._call_mutating_operation("compact", seconds=DEFRAGMENT_TIMEOUT_SECONDS))

    def defragment(self, member: Member) -> None:
        """Defragment the database of a member. The member does not respond until that has finished."""
        self._call_mutating_operation("defragment", seconds=DEFRAGMENT_TIMEOUT_SECONDS, member=member)

    def copy(self, cluster: str, begin: str, source: Member, *, comparable: bool) -> str:
        """Stream a snapshot of ``source`` into the bucket, and return its URI.

        ``begin`` is the prefix of the snapshot's name. With ``comparable``, the member also hashes its keys, so
        that the snapshot check can compare them.
        """
        arguments = {"cluster": cluster, "begin": begin, "source": source, "comparable": comparable}
        return str(self._call_mutating_operation("copy", seconds=SNAPSHOT_TIMEOUT_SECONDS, **arguments))

    def _call_mutating_operation(
        self, operation: str, *, seconds: float = REQUEST_TIMEOUT_SECONDS, **arguments: Any
    ) -> Any:
        """Run an operation of the proxy function that may change the cluster, and return its result.

        The request has a deadline, and is not retried after a lost response.
        """
        return self._call_operation_and_retry_with_new_password(
            operation, seconds=seconds, changes=True, **arguments
        )

    def _call_operation_and_retry_with_new_password(self, operation: str, **arguments: Any) -> Any:
        """Run an operation of the proxy function, and return its result.

        If etcd rejects the login and the password has changed, retry once with the new password.
        """
        try:
            return self._send_operation(operation, **arguments)
        except LockedOut:
            user = self._reload_user()
            if user is None or user == self._access["user"]:
                raise
            self._access = {**self._access, "user": user}
            return self._send_operation(operation, **arguments)

    def _send_operation(
        self,
        operation: str,
        *,
        seconds: float = REQUEST_TIMEOUT_SECONDS,
        changes: bool = False,
        extra_fields: Mapping[str, Any] | None = None,
        **arguments: Any,
    ) -> Any:
        """Send an operation to the proxy function with the cluster's endpoints and credentials. Return its result.

        The gateway also remembers the removed members that the response lists.
        """
        connection = {"access": {**self._access, "endpoints": self._endpoints}, "left": self._removed_members}
        response = self._proxy.send_request(
            operation, arguments, {**connection, **(extra_fields or {})}, seconds=seconds, changes=changes
        )
        self._removed_members = response.get("left", self._removed_members)
        return unwrap_response(response)
