"""Implement the proxy function, which talks to etcd and to the instances on behalf of the other functions.

It is the only function in the VPC, and its logical ID is "Inside". The other functions invoke it through
``ProxyClient``, and make all decisions themselves. A snapshot is too large for a Lambda response, so this function
uploads it to the bucket.
"""

from __future__ import annotations

import gc
import logging
import os
import time
import traceback
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import chain
from operator import attrgetter
from typing import Any

from etcd_resize.aws.bucket import Bucket
from etcd_resize.errors import REPORT_BUG_REMEDY, LearnerBehind, LockedOut, Refused, Retryable
from etcd_resize.etcd import key_values, port_probes
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.instance import agent, reachability
from etcd_resize.instance.agent import AgentClient
from etcd_resize.maintenance import patroni_keys
from etcd_resize.model import snapshot_names
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.member_metrics import MemberMetrics
from etcd_resize.model.membership import (
    ClusterExamination,
    ClusterView,
    Credentials,
    Identity,
    Member,
    User,
    VoterCheck,
    format_hex_id,
)
from etcd_resize.model.plan import Clock
from etcd_resize.model.port_probes import PortProbes
from etcd_resize.model.serialization import from_dict, to_dict
from etcd_resize.planning import v2_api
from etcd_resize.planning.health.assessment import assess_view
from etcd_resize.planning.health.links import SILENCE_SECONDS, mark_silent_peers
from etcd_resize.planning.health.load import STARVED_DELAY_SECONDS
from etcd_resize.planning.rules import can_drain_member
from etcd_resize.planning.safety import (
    judge_promotion,
    judge_removal,
)

SnapshotUploader = Callable[..., str]
"""The type of ``SnapshotStore.upload_snapshot``, which returns a URI."""

logger = logging.getLogger(__name__)


def stream_snapshot_to_bucket(
    etcd: EtcdClient, upload: SnapshotUploader, cluster: str, begin: str, source: Member, *, comparable: bool
) -> str:
    """Stream a snapshot of the member ``source`` into the bucket, and return its URI.

    The name consists of the prefix ``begin``, a revision that the snapshot contains, and the member's name. With
    ``comparable``, a summary of the contents is stored too, for which the member reads its whole database.
    """
    revision = etcd.read_revision(source)
    name = snapshot_names.format_name(begin, revision, source.name)
    chunks, contents = etcd.stream_snapshot(source), None
    if comparable:
        # Start the snapshot now, so that a later compaction does not affect it.
        chunks = chain([next(chunks)], chunks)
        try:
            contents = etcd.summarize_keyspace(source, revision)
        except (Refused, Retryable) as error:
            logger.warning("%s can be restored, but not compared: %s", name, error)
    return upload(cluster, name, chunks, source.health.version, contents)


SLOW_READ_THRESHOLD_SECONDS = 0.05
"""After a read that took longer than this, a second read shows whether a volume is slow."""


def read_cluster_status_and_test_voters(
    etcd: EtcdClient, clock: Clock, cluster_id: int, key: str, value: str
) -> ClusterExamination:
    """Read the status of the etcd cluster, and test each serving voter by writing ``key`` through it.

    The result also has the members' metrics, and says whether etcd lets the Lambda functions administer the cluster.
    Nothing is written if ``key`` is empty. No voter is tested if the cluster has an ID other than ``cluster_id``.
    """
    view = etcd.observe_cluster()
    if _get_slowest_read_seconds(view) > SLOW_READ_THRESHOLD_SECONDS:
        # The first read may have begun when a slow volume had almost finished a write. The next read waits for a
        # whole write.
        view = max(view, etcd.observe_cluster(), key=_get_slowest_read_seconds)
    if view.cluster_id != cluster_id:
        return ClusterExamination(view)
    serving_voters = (member for member in view.voters if member.health.serving and member.client_urls)
    with ThreadPoolExecutor(1, thread_name_prefix="metrics") as pool:
        # A member's other client URLs are DNS names, which may lead to a different member.
        urls = [url for member in view.voters for url in member.client_urls[:1]]
        metrics = pool.submit(fetch_metrics_and_watch_suspect_links, etcd, clock, urls, view)
        voter_tests = tuple(
            _probe_voter_write_certificate_and_v2_api(etcd, member, key, value) for member in serving_voters
        )
        permission_problem = _find_etcd_permission_problem(etcd) if view.has_quorum else ""
        store = key_values.EtcdKeyStore(etcd)
        paused = (
            patroni_keys.find_paused_clusters(store, delete_resumed=bool(key)) if view.has_quorum else None
        )
        return ClusterExamination(
            view, voter_tests, permission_problem, tuple(metrics.result().values()), paused_patroni=paused
        )


def fetch_metrics_and_watch_suspect_links(
    etcd: EtcdClient, clock: Clock, urls: Iterable[str], view: ClusterView | None
) -> dict[str, MemberMetrics]:
    """Read the metrics at these client URLs, and return them by URL. ``view`` is None if there is none.

    If a link looks broken, or a member responds but does not serve, the metrics are read again a moment later. That
    shows whether messages still arrive, and gives a member that has just started the time to connect to its peers.
    """
    first = etcd.fetch_metrics(urls)
    measured = {figures.member_id for figures in first.values()}
    serving = {format_hex_id(member.id) for member in view.voters if member.health.serving} if view else set()
    are_all_connected = all(
        measured <= {figures.member_id, *figures.connected_peers} for figures in first.values()
    )
    if len(measured) <= 1 or (are_all_connected and measured <= serving):
        return first
    clock.sleep(SILENCE_SECONDS)
    return {
        url: mark_silent_peers(first[url], later, view) for url, later in etcd.fetch_metrics(first).items()
    }


def _get_slowest_read_seconds(view: ClusterView) -> float:
    return max((member.health.read_seconds for member in view.members), default=0.0)


def _find_etcd_permission_problem(etcd: EtcdClient) -> str:
    """Return why etcd denies the Lambda functions administrative access, or an empty string.

    The result is also empty if etcd is temporarily unavailable.
    """
    try:
        etcd.authorize()
    except Refused as reason:
        return str(reason)
    except Retryable:
        pass  # The test of the voters reports what is wrong.
    return ""


def _probe_voter_write_certificate_and_v2_api(
    etcd: EtcdClient, member: Member, key: str, value: str
) -> VoterCheck:
    """Time a test write through one voter, read its certificate expiry, and probe it for the v2 API.

    The write is skipped if ``key`` is empty.
    """
    seconds, problem = None, ""
    try:
        seconds = etcd.measure_write_latency(member, key, value) if key else None
    except Retryable as error:
        problem = str(error)
    except Refused:
        # The member is healthy. Either the database is full, which etcd's alarm reports, or the permission for the
        # key is missing.
        pass
    serves_v2 = v2_api.is_supported_by(member.health.version) and etcd.is_serving_v2_api(member)
    return VoterCheck(member.id, seconds, problem, etcd.fetch_certificate_expiry(member), serves_v2)


SLOW_STATUS_SECONDS = 0.5
"""If an agent needs longer than this for its status, the CPUs of the instances are sampled."""

MAX_CONNECTION_IDLE_SECONDS = 30.0
"""Lambda freezes a function between events, so a connection that was idle for this long may be dead."""

MAX_VIEW_AGE_SECONDS = 0.5
"""How long a view of the cluster is recent enough for a change. Usually, the function that requests the change has
just read the view. A removal always reads a new view."""

DRAIN_GRACE_SECONDS = 0.3
"""How long a member that accepts no new requests may finish its pending ones, before it is removed."""
SHUTDOWN_TIMEOUT_SECONDS = 2.0
"""How long a drained etcd may take to begin its shutdown, and to exit after its removal."""
POLL_INTERVAL_SECONDS = 0.05

Event = Mapping[str, Any]


@dataclass
class EtcdProxy:
    """Executes the requests of the other functions, and keeps its connection to etcd between invocations.

    ``connect`` takes the client URLs, the TLS credentials and the etcd user. The last two may be None.
    """

    connect: Callable[[Sequence[str], Credentials | None, User | None], EtcdClient]
    agent_client: AgentClient
    upload_snapshot: SnapshotUploader
    clock: Clock
    check_urls_reachable: Callable[[Iterable[str]], None] = reachability.check_urls_reachable
    can_resolve: Callable[[str], bool] = reachability.can_resolve
    probe_ports: Callable[..., PortProbes] = port_probes.probe_ports
    _etcd: EtcdClient | None = None
    _access: Any = None
    _last_used_at: float = 0.0
    _last_view_at: float = 0.0
    _last_view: ClusterView | None = None

    def handle_request(self, event: Event) -> dict[str, Any]:
        """Execute the etcd or instance operation that another Lambda function requests, and return JSON data.

        Errors are returned as part of the response, and are not raised.
        """
        response: dict[str, Any]
        try:
            response = {"answer": self._dispatch_operation(event)}
        except (Refused, Retryable) as error:
            response = _serialize_error(error)
        except Exception as bug:  # noqa: BLE001 - its message may contain a secret
            frames = [f"{frame.name}:{frame.lineno}" for frame in traceback.extract_tb(bug.__traceback__)]
            logger.error("a bug: %s in %s", type(bug).__name__, " < ".join(frames))  # noqa: TRY400
            text = f"a defect of the function inside the VPC, {type(bug).__name__} in {frames[-1]}"
            response = _serialize_error(Refused(text, f"{REPORT_BUG_REMEDY} inside"))
        if self._etcd:
            response["left"] = self._etcd.exclude_removed_members_from_probes({})
        return to_dict({**response, "now": self.clock.time()})

    def _dispatch_operation(self, event: Event) -> Any:
        """Execute the etcd, instance or network operation that the event names, and return its result."""
        action, arguments = event["do"], event["told"]
        if "access" in event:
            return self._execute_etcd_operation(self._get_etcd_client(event["access"], event["left"]), event)
        self._check_deadline(event)
        return self._execute_instance_operation(action, arguments)

    def _execute_instance_operation(self, action: str, arguments: Event) -> Any:
        """Execute an operation that talks to the instances or tests their network, and return its result."""
        if action == "ask":
            return self._get_instance_statuses(arguments["identities"])
        if action == "order":
            return self.agent_client.send_command(
                from_dict(Identity, arguments["identity"]), arguments["text"]
            )
        if action == "challenge":
            return self.agent_client.request_challenge(from_dict(Identity, arguments["identity"]))
        if action == "upload_log":
            return self._upload_log(arguments)
        if action == "reach":
            return self.check_urls_reachable(arguments["urls"])
        return self.can_resolve(arguments["name"])

    def _get_instance_statuses(self, identities: Iterable[Event]) -> list[InstanceStatus]:
        parsed = [from_dict(Identity, identity) for identity in identities]
        statuses = self.agent_client.get_statuses(parsed)
        return [statuses[identity] for identity in parsed]

    def _upload_log(self, arguments: Event) -> None:
        """Make an instance upload etcd's log. Raises Refused if its agent is too old for that."""
        identity, credentials = from_dict(Identity, arguments["identity"]), arguments["credentials"]
        challenge = self.agent_client.request_challenge(identity)
        if not challenge:
            raise Refused(
                f"the instance of {identity.name} was created by an earlier release, and cannot upload its log",
                "replace this member",
            )
        certificate = credentials["certificate"] if credentials else ""
        command = agent.build_log_upload_command(arguments["hours"], arguments["url"], certificate)
        if credentials:
            command = agent.sign_command(command, identity, challenge, _create_signer(credentials))
        self.agent_client.send_log_upload_command(identity, command)

    def _build_drain_command(self, identity: Identity, credentials: Event | None) -> str:
        """Build the command to drain a member. With TLS, it is signed with the functions' key."""
        if not credentials:
            return agent.build_graceful_shutdown_command()
        return agent.sign_command(
            agent.build_graceful_shutdown_command(credentials["certificate"]),
            identity,
            self.agent_client.request_challenge(identity),
            _create_signer(credentials),
        )

    def _read_view_and_statuses(
        self, etcd: EtcdClient, identities: Iterable[Event]
    ) -> tuple[ClusterView, list[InstanceStatus]]:
        """Read the cluster view and the instance statuses concurrently, because instances respond slowly."""
        with ThreadPoolExecutor(1, thread_name_prefix="instances") as pool:
            statuses = pool.submit(self._get_instance_statuses, identities)
            return self._read_and_cache_cluster_view(etcd), statuses.result()

    def _examine_cluster_and_instances(
        self, etcd: EtcdClient, arguments: Event, identities: Sequence[Event]
    ) -> dict[str, Any]:
        """Examine the cluster, and add the statuses of these instances, which are read at the same time."""

        def read_and_time_statuses() -> tuple[list[InstanceStatus], float]:
            started_at = self.clock.monotonic()
            return self._get_instance_statuses(identities), self.clock.monotonic() - started_at

        pool = ThreadPoolExecutor(1, thread_name_prefix="instances")
        statuses_future = pool.submit(read_and_time_statuses)
        # If the examination fails, its error must not wait for instances that hang.
        pool.shutdown(wait=False)
        examination = read_cluster_status_and_test_voters(etcd, self.clock, **arguments)
        statuses, seconds = statuses_future.result()
        is_slow = (
            seconds > SLOW_STATUS_SECONDS
            or _get_slowest_read_seconds(examination.view) >= STARVED_DELAY_SECONDS
        )
        if statuses and is_slow:
            with ThreadPoolExecutor(len(statuses), thread_name_prefix="cpu") as samplers:
                statuses = [*samplers.map(self._add_cpu_sample, identities, statuses)]
        return {**to_dict(examination), "statuses": statuses}

    def _add_cpu_sample(self, identity: Event, status: InstanceStatus) -> InstanceStatus:
        """Return the status with a CPU sample. Only an agent that has just reported a running etcd is asked."""
        if status.etcd_uptime_seconds is None:
            return status
        return replace(status, cpu=self.agent_client.sample_cpu(from_dict(Identity, identity)))

    def _probe_member_ports(self, access: Event, arguments: Event) -> PortProbes:
        credentials, peer_credentials = (
            from_dict(Credentials, data) if data else None
            for data in (access["credentials"], arguments["peer_credentials"])
        )
        user = from_dict(User, access["user"]) if access["user"] else None
        return self.probe_ports(
            arguments["client_urls"], arguments["peer_urls"], credentials, peer_credentials, user
        )

    def _read_and_cache_cluster_view(self, etcd: EtcdClient) -> ClusterView:
        """Read the members and their health from etcd, and cache the result for the next operation."""
        self._last_view = view = etcd.observe_cluster()
        self._last_view_at = self.clock.time()
        return view

    def _get_recent_view(self, etcd: EtcdClient) -> ClusterView:
        """Return the cached view of the cluster if it is recent enough for a change, or otherwise read a new one."""
        if self._last_view and self.clock.time() - self._last_view_at < MAX_VIEW_AGE_SECONDS:
            return self._last_view
        return self._read_and_cache_cluster_view(etcd)

    def _execute_etcd_operation(self, etcd: EtcdClient, event: Event) -> Any:
        """Execute the etcd operation that the event names, and return its result.

        Before a change, this makes sure that the view of the cluster is recent. Raises Retryable if the event's
        deadline has passed, if a promotion or removal would cost the quorum, or if a member cannot be drained now.
        """
        action, arguments = event["do"], event["told"]
        queries: dict[str, Callable[[], Any]] = {
            "view": lambda: self._read_and_cache_cluster_view(etcd),
            "look": lambda: self._read_view_and_statuses(etcd, arguments["identities"]),
            "examine": lambda: self._examine_cluster_and_instances(
                etcd, arguments, event.get("instances", ())
            ),
            "probe_ports": lambda: self._probe_member_ports(event["access"], arguments),
            "activity": lambda: etcd.fetch_activity(arguments["urls"]),
            "metrics": lambda: fetch_metrics_and_watch_suspect_links(
                etcd, self.clock, event["access"]["endpoints"], None
            ),
        }
        if action in queries:
            return queries[action]()
        if action == "promote":
            return self._promote_learner(etcd, event)
        read_view = (
            self._read_and_cache_cluster_view if action in {"remove", "drain"} else self._get_recent_view
        )
        view = read_view(etcd)
        self._last_view_at = 0.0
        self._check_deadline(event)
        parsed: dict[str, Any] = {
            name: from_dict(Member, argument) if name in _MEMBER_ARGUMENTS else argument
            for name, argument in arguments.items()
        }
        if action == "remove":
            _check_change_would_keep_quorum(view, action, parsed["member"])
        if (drain := parsed.pop("drain", None)) and can_drain_member(view, parsed["member"]):
            change = self._drain_member if action == "drain" else self._drain_and_remove_member
            return change(etcd, event, parsed["member"], from_dict(Identity, drain))
        if action == "drain":
            raise Retryable(
                f"{parsed['member'].label} cannot restart now: it is the leader, or a member is down"
            )
        if action == "copy":
            return stream_snapshot_to_bucket(etcd, self.upload_snapshot, **parsed)
        operation = _KEY_OPERATIONS.get(action)
        return operation(etcd, **parsed) if operation else _ALLOWED_ETCD_METHODS[action](etcd)(**parsed)

    def _promote_learner(self, etcd: EtcdClient, event: Event) -> None:
        """Promote a learner. The deadline and the quorum are checked both before and after the wait for it."""
        learner = from_dict(Member, event["told"]["member"])
        required_index = event["told"].get("required_index", 0)

        def check_preconditions() -> None:
            view = self._get_recent_view(etcd)
            self._check_deadline(event)
            _check_change_would_keep_quorum(view, "promote", learner)

        try:
            check_preconditions()
            etcd.promote(learner, required_index, check_preconditions)
        finally:
            self._last_view_at = 0.0

    def _drain_member(self, etcd: EtcdClient, event: Event, member: Member, identity: Identity) -> None:
        """Tell the member's instance to shut etcd down gracefully, and wait until etcd stops responding.

        The wait has a short timeout. If the instance does not accept the command, the failure is logged and is not
        raised.
        """
        credentials = event["access"]["credentials"]
        try:
            self.agent_client.send_command(identity, self._build_drain_command(identity, credentials))
        except Retryable as reason:
            logger.warning(
                "%s could not be drained, so its clients may stay connected: %s", member.label, reason
            )
        else:
            self._wait_until_true_or_timeout(lambda: not etcd.is_responding(member))
            self.clock.sleep(DRAIN_GRACE_SECONDS)

    def _drain_and_remove_member(
        self, etcd: EtcdClient, event: Event, member: Member, identity: Identity
    ) -> None:
        """Shut a member's etcd down gracefully, and then remove the member from the cluster.

        A removed member fails its pending requests, and a client must not retry a write that may have been applied.
        An etcd that is shutting down finishes its pending requests instead, and accepts no new ones.
        """
        with etcd.hold_watch_stream(member) as has_ended:
            self._drain_member(etcd, event, member, identity)
            _check_change_would_keep_quorum(etcd.observe_cluster(), "remove", member)
            self._check_deadline(event)
            etcd.remove(member=member)
            # If etcd exits before it learns of its removal, the instance restarts it.
            self._wait_until_true_or_timeout(has_ended)

    def _wait_until_true_or_timeout(self, condition: Callable[[], bool]) -> None:
        """Poll until ``condition`` is true, for at most ``SHUTDOWN_TIMEOUT_SECONDS``. A timeout is not an error."""
        deadline = self.clock.monotonic() + SHUTDOWN_TIMEOUT_SECONDS
        while not condition() and self.clock.monotonic() < deadline:
            self.clock.sleep(POLL_INTERVAL_SECONDS)

    def _check_deadline(self, event: Event) -> None:
        """Raise Retryable if the deadline for starting the requested change has passed."""
        if self.clock.time() > event.get("not_after", float("inf")):
            raise Retryable(f"it is too late to {event['do'].replace('_', ' ')}, so nothing was changed")

    def _get_etcd_client(self, access: Event, removed: Mapping[str, int]) -> EtcdClient:
        """Return the cached etcd client, and reconnect first if its settings changed or it was idle too long.

        The client is told to exclude the members in ``removed``.
        """
        now = self.clock.time()
        if (
            self._etcd is None
            or access != self._access
            or now - self._last_used_at > MAX_CONNECTION_IDLE_SECONDS
        ):
            if self._etcd:
                self._etcd.close()
            self._last_view_at = 0.0
            credentials, user = access["credentials"], access["user"]
            self._etcd = self.connect(
                access["endpoints"],
                from_dict(Credentials, credentials) if credentials else None,
                from_dict(User, user) if user else None,
            )
            self._access = access
        self._last_used_at = now
        self._etcd.exclude_removed_members_from_probes(removed)
        return self._etcd


def _create_signer(credentials: Event) -> agent.Signer:
    """Return a function that signs an agent's commands with the key in the functions' TLS credentials."""
    from etcd_resize.certificates import pki  # noqa: PLC0415 - The import is slow, and few requests need it.

    return partial(pki.sign_message, credentials["key"])


def _serialize_error(error: Refused | Retryable) -> dict[str, Any]:
    """Convert an error into the JSON response that the calling Lambda function receives.

    The response also has the error as text, because during an upgrade the caller can be a function of release 0.5,
    which does not know the key ``problem``.
    """
    outcome = "refused" if isinstance(error, Refused) else "retry"
    response = {outcome: str(error), "locked_out": isinstance(error, LockedOut), "problem": error.problem}
    if isinstance(error, LearnerBehind):
        response["required_index"] = error.required_index
    return response


def _check_change_would_keep_quorum(view: ClusterView, action: str, member: Member) -> None:
    """Raise Retryable if too few voters would be healthy for a quorum after this promotion or removal.

    etcd's own check is not enough, because etcd reports a hanging member as connected for five seconds.
    """
    assessment, judge = assess_view(view), judge_promotion if action == "promote" else judge_removal
    if (verdict := judge(assessment, assessment.select(member))).is_unsafe:
        raise Retryable(f"cannot {action} a member: {verdict.reason}", verdict.remedy)


_MEMBER_ARGUMENTS = frozenset({"member", "leader", "target", "source"})
"""The names of the request arguments that hold a serialized member."""
_ALLOWED_ETCD_METHODS = {name: attrgetter(name) for name in (
    "authorize", "auth", "first_keys", "asks_for_users", "add_learner",
    "remove", "move_leader", "disarm", "publish", "defragment", "read_sibling_keys",
    "disarm_nospace_of_member", "delete_key", "compact",
)}  # fmt: skip
"""The methods of ``EtcdClient`` that other functions may call."""
_KEY_OPERATIONS: Mapping[str, Callable[..., Any]] = {
    "read_key_page": key_values.read_key_page,
    "measure_live_data": key_values.measure_live_data,
    "find_patroni_prefixes": lambda etcd, keys: patroni_keys.find_live_prefixes(
        key_values.EtcdKeyStore(etcd), keys
    ),
    "write_batch": key_values.write_batch,
}
"""The operations on the keys of clients."""


@cache
def _get_proxy() -> EtcdProxy:
    """Return the shared ``EtcdProxy``, so that warm Lambda invocations reuse its connections."""
    gc.freeze()  # Keep the garbage collector from scanning the imported modules.
    return EtcdProxy(EtcdClient, AgentClient(), Bucket(os.environ["BUCKET"]).upload_snapshot, time)


def handler(event: dict[str, Any], context: Any) -> dict[str, Any]:
    """Execute the etcd or instance operation that another Lambda function requests.

    This is the entry point of the proxy function. Errors are returned as part of the response.
    """
    del context
    return _get_proxy().handle_request(event)
