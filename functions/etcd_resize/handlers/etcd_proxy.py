"""Implement the proxy function, which talks to etcd and to the instances on behalf of the other functions.

It is the only function in the VPC, and its logical ID is "Inside". The other functions invoke it through
``ProxyClient``, and make all decisions themselves. A snapshot is too large for a Lambda response, so this function
uploads it to the bucket.
"""

from __future__ import annotations

import gc
import logging
import math
import os
import time
import traceback
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import chain
from typing import Any, TypeVar

from etcd_resize.aws.bucket import SnapshotUploadStore
from etcd_resize.aws.retries import limit_retries
from etcd_resize.errors import (
    REPORT_BUG_REMEDY,
    LearnerBehind,
    LockedOut,
    Refused,
    Retryable,
    Unavailable,
    before_disruption,
    describe_bug,
)
from etcd_resize.etcd import key_values, port_probes
from etcd_resize.etcd import proxy_operations as operations
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.instance import agent, reachability
from etcd_resize.instance.agent import AgentClient
from etcd_resize.maintenance import patroni_keys
from etcd_resize.model.formats.operation import Route, index_routes
from etcd_resize.model.formats.serialization import from_dict, to_dict
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.membership import (
    HEALTH_KEY,
    ClusterView,
    Credentials,
    Identity,
    Member,
    ProbeFailure,
    User,
    VoterCheck,
    format_hex_id,
)
from etcd_resize.model.plan import Clock
from etcd_resize.model.probes.member_metrics import MemberMetrics
from etcd_resize.model.probes.port_probes import PortProbes
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.planning import v2_api
from etcd_resize.planning.health.assessment import assess_view
from etcd_resize.planning.health.links import SILENCE_SECONDS, mark_silent_peers
from etcd_resize.planning.health.load import STARVED_DELAY_SECONDS
from etcd_resize.planning.recovery.point_in_time import WRITE_DEADLINE_SECONDS
from etcd_resize.planning.rules import can_drain_member
from etcd_resize.planning.safety import (
    judge_promotion,
    judge_removal,
)

SnapshotUploader = Callable[..., str]
"""The type of ``SnapshotStore.upload_snapshot``, which returns a URI."""
_T = TypeVar("_T")

logger = logging.getLogger(__name__)


def stream_snapshot_to_bucket(
    etcd: EtcdClient, upload: SnapshotUploader, request: operations.StoreSnapshot
) -> str:
    """Stream a snapshot of the member ``source`` into the bucket, and return its URI.

    The name consists of ``name_prefix``, a revision that the snapshot contains, and the member's name. With
    ``comparable``, the member's number of keys is stored too.
    """
    source = request.source
    revision = etcd.read_revision(source)
    name = snapshot_names.format_name(request.name_prefix, revision, source.name)
    chunks = etcd.stream_snapshot(source)

    contents = None
    if request.comparable:
        # Start the snapshot now, so that a later compaction does not affect it.
        chunks = chain([next(chunks)], chunks)
        try:
            contents = etcd.summarize_keyspace(source, revision)
        except (Refused, Retryable) as error:
            logger.warning("%s can be restored, but not compared: %s", name, error)

    return upload(request.cluster, name, chunks, source.health.version, contents)


SLOW_READ_THRESHOLD_SECONDS = 0.05
"""After a read that took longer than this, a second read shows whether a volume is slow."""


def _run_optional_probe(probe: Callable[..., _T], *arguments: object) -> _T | None:
    """Return the result of a probe that only informs, or None if it fails for any reason, including a defect."""
    try:
        return probe(*arguments)
    except Exception as error:  # noqa: BLE001 - its message may contain a secret
        frame = traceback.extract_tb(error.__traceback__)[-1]
        logger.warning("a probe has failed: %s in %s:%s", type(error).__name__, frame.name, frame.lineno)
        return None


def read_cluster_status_and_test_voters(
    etcd: EtcdClient, clock: Clock, cluster_id: int, key: str, value: str, not_after: float = math.inf
) -> operations.ExaminationWithStatuses:
    """Read the status of the etcd cluster, and test each serving voter by writing ``key`` through it.

    The result also has the members' metrics, and says whether etcd lets the Lambda functions administer the cluster.
    Nothing is written if ``key`` is empty, or after the time ``not_after``. No voter is tested if the cluster has an ID
    other than ``cluster_id``.
    """
    view = etcd.observe_cluster(cluster_id)
    if _get_slowest_read_seconds(view) > SLOW_READ_THRESHOLD_SECONDS:
        # The first read may have begun when a slow volume had almost finished a write. The next read waits for a
        # whole write.
        view = max(view, etcd.observe_cluster(cluster_id), key=_get_slowest_read_seconds)
    if view.cluster_id != cluster_id:
        return operations.ExaminationWithStatuses(view)

    serving_voters = (member for member in view.voters if member.health.serving and member.client_urls)
    with ThreadPoolExecutor(1, thread_name_prefix="metrics") as pool:
        # A member's other client URLs are DNS names, which may lead to a different member.
        urls = [
            url
            for member in view.members
            if member.health.failure is not ProbeFailure.SPLIT
            for url in member.client_urls[:1]
        ]
        metrics = pool.submit(
            _run_optional_probe, fetch_metrics_and_watch_suspect_links, etcd, clock, urls, view
        )

        voter_tests = tuple(
            _probe_voter_write_certificate_and_v2_api(
                etcd, member, key if clock.time() <= not_after else "", value
            )
            for member in serving_voters
        )
        permission_problem = _find_etcd_permission_problem(etcd) if view.has_quorum else ""
        store = key_values.EtcdKeyStore(etcd)
        find_paused = partial(patroni_keys.find_paused_clusters, store, delete_resumed=bool(key))
        paused = _run_optional_probe(find_paused) if view.has_quorum else None

        metrics_by_url = metrics.result() or {}
        return operations.ExaminationWithStatuses(
            view, voter_tests, permission_problem, tuple(metrics_by_url.values()), paused_patroni=paused
        )


def fetch_metrics_and_watch_suspect_links(
    etcd: EtcdClient, clock: Clock, urls: Iterable[str], view: ClusterView | None
) -> dict[str, MemberMetrics]:
    """Read the metrics at these client URLs, and return them by URL. ``view`` is None if there is none.

    If a link looks broken, or a learner or an unhealthy voter responds, the metrics are read again a moment later. That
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
    seconds = None
    problem = ""
    try:
        seconds = etcd.measure_write_latency(member, key, value) if key else None
    except Retryable as error:
        problem = str(error)
    except Refused:
        # The member is healthy. Either the database is full, which etcd's alarm reports, or the permission for the
        # key is missing.
        pass

    serves_v2 = v2_api.is_supported_by(member.health.version) and _run_optional_probe(
        etcd.is_serving_v2_api, member
    )
    expiry = _run_optional_probe(etcd.fetch_certificate_expiry, member)
    return VoterCheck(member.id, seconds, problem, expiry, serves_v2)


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


def _probe_encryption(folder: str) -> str:
    return SnapshotUploadStore(os.environ["BUCKET"]).probe_encryption(folder)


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
    resolve_name: Callable[[str], list[str]] = reachability.resolve_name
    probe_encryption: Callable[[str], str] = _probe_encryption
    _etcd: EtcdClient | None = None
    _access: operations.EtcdAccess | None = None
    _last_used_at: float = 0.0
    _last_view_at: float = 0.0
    _last_view: ClusterView | None = None

    def handle_request(self, event: Mapping[str, Any]) -> dict[str, Any]:
        """Execute the etcd or instance operation that another Lambda function requests, and return JSON data.

        Errors are returned as part of the response, and are not raised.
        """
        response: dict[str, Any]
        try:
            response = {"answer": _Invocation(self, from_dict(operations.ProxyEvent, event)).execute()}
        except (Refused, Retryable) as error:
            response = _serialize_error(error)
        except Exception as bug:  # noqa: BLE001 - its message may contain a secret
            frames = [f"{frame.name}:{frame.lineno}" for frame in traceback.extract_tb(bug.__traceback__)]
            logger.error("a bug: %s in %s", type(bug).__name__, " < ".join(frames))  # noqa: TRY400
            text = f"a defect of the function inside the VPC, {describe_bug(bug)}"
            response = _serialize_error(Refused(text, REPORT_BUG_REMEDY))
        if self._etcd:
            response["left"] = self._etcd.exclude_removed_members_from_probes({})
        return to_dict({**response, "now": self.clock.time()})

    def get_etcd_client(self, access: operations.EtcdAccess) -> EtcdClient:
        """Return the cached etcd client, and reconnect first if its settings changed or it was idle too long."""
        now = self.clock.time()
        if (
            self._etcd is None
            or access != self._access
            or now - self._last_used_at > MAX_CONNECTION_IDLE_SECONDS
        ):
            if self._etcd:
                self._etcd.close()
            self.expire_view()
            self._etcd = self.connect(access.endpoints, access.credentials, access.user)
            self._access = access
        self._last_used_at = now
        return self._etcd

    def read_view(self, etcd: EtcdClient, max_age: float = 0.0) -> ClusterView:
        """Read and cache the view of the cluster, unless the cached view is less than ``max_age`` seconds old."""
        if not (max_age and self._last_view and self.clock.time() - self._last_view_at < max_age):
            self._last_view = etcd.observe_cluster()
            self._last_view_at = self.clock.time()
        return self._last_view

    def expire_view(self) -> None:
        """Make the next operation read a new view of the cluster."""
        self._last_view_at = 0.0


class _Invocation:
    """One event, and the handlers of the operations that take several steps.

    ``access`` and ``etcd`` exist only while an ``EtcdOperation`` is executed.
    """

    access: operations.EtcdAccess
    etcd: EtcdClient

    def __init__(self, proxy: EtcdProxy, event: operations.ProxyEvent) -> None:
        self.proxy = proxy
        self._event = event
        self.agents = proxy.agent_client
        self.clock = proxy.clock

    def execute(self) -> object:
        """Execute the operation that the event names, and return its result.

        Raises Refused if the operation or one of its arguments is unknown, because a later release has sent it.
        """
        event = self._event
        route = ROUTES.get(self._event.operation)
        if not (route and route.operation.accepts_arguments(event.arguments)):
            call = f"{event.operation}({', '.join(event.arguments)})"
            raise Refused(f"the function inside the VPC does not know {call}", "run etcd-resize deploy first")

        if event.access:
            self.access = event.access
            self.etcd = self.proxy.get_etcd_client(event.access)
            self.etcd.own_addresses = event.own_addresses
            self.etcd.exclude_removed_members_from_probes(event.removed_members or {})
        else:
            with before_disruption():
                self._check_deadline()

        return route.handler(self, from_dict(route.operation, event.arguments))

    def prepare_etcd(self) -> EtcdClient:
        """Return the etcd client, after making sure that it knows the healthy voters and that there is time left."""
        self._read_view_before_change(MAX_VIEW_AGE_SECONDS)
        return self.etcd

    @before_disruption()
    def _read_view_before_change(self, max_age: float = 0.0) -> ClusterView:
        view = self.proxy.read_view(self.etcd, max_age)
        self.proxy.expire_view()
        self._check_deadline()
        return view

    def _check_deadline(self) -> None:
        """Raise Retryable if the deadline for starting the requested change has passed."""
        if self._event.not_after is not None and self.clock.time() > self._event.not_after:
            action = self._event.operation.replace("_", " ")
            raise Retryable(f"it is too late to {action}, so nothing was changed")

    def read_statuses(self, identities: Sequence[Identity]) -> list[InstanceStatus]:
        """Ask the agents of these instances for their statuses, and return them in the same order."""
        statuses = self.agents.get_statuses(identities)
        return [statuses[identity] for identity in identities]

    def upload_log(self, request: operations.UploadLog) -> None:
        """Make an instance upload etcd's log. Raises Refused if its agent is too old for that."""
        identity = request.identity
        credentials = request.credentials
        challenge = self.agents.request_challenge(identity)
        if not challenge:
            raise Refused(
                f"the instance of {identity.name} was created by an earlier release, and cannot upload its log",
                "replace this member",
            )
        certificate = credentials.certificate if credentials else ""
        command = agent.build_log_upload_command(request.hours, request.url, certificate)
        if credentials:
            command = agent.sign_command(command, identity, challenge, _create_signer(credentials))
        self.agents.send_log_upload_command(identity, command)

    def read_view_and_statuses(
        self, request: operations.ReadViewAndStatuses
    ) -> tuple[ClusterView, list[InstanceStatus]]:
        """Read the cluster view and the instance statuses concurrently, because instances respond slowly."""
        with ThreadPoolExecutor(1, thread_name_prefix="instances") as pool:
            statuses = pool.submit(self.read_statuses, request.identities)
            return self.proxy.read_view(self.etcd), statuses.result()

    def examine_cluster(self, request: operations.Examine) -> operations.ExaminationWithStatuses:
        """Examine the cluster, and add the statuses of the event's instances, which are read at the same time."""
        identities = self._event.instances or ()

        def read_and_time_statuses() -> tuple[list[InstanceStatus], float]:
            started_at = self.clock.monotonic()
            return self.read_statuses(identities), self.clock.monotonic() - started_at

        pool = ThreadPoolExecutor(1, thread_name_prefix="instances")
        statuses_future = pool.submit(read_and_time_statuses)
        # If the examination fails, its error must not wait for instances that hang.
        pool.shutdown(wait=False)

        # This function outlives the health function's timeout, and `restore --before` relies on the written time.
        is_time = request.key == HEALTH_KEY and request.value.isdecimal()
        not_after = int(request.value) + WRITE_DEADLINE_SECONDS if is_time else math.inf
        examination = read_cluster_status_and_test_voters(
            self.etcd, self.clock, request.cluster_id, request.key, request.value, not_after
        )
        statuses, seconds = statuses_future.result()
        is_slow = (
            seconds > SLOW_STATUS_SECONDS
            or _get_slowest_read_seconds(examination.view) >= STARVED_DELAY_SECONDS
        )
        if statuses and is_slow:
            with ThreadPoolExecutor(len(statuses), thread_name_prefix="cpu") as samplers:
                statuses = list(samplers.map(self._add_cpu_sample, identities, statuses))
        return replace(examination, statuses=statuses)

    def _add_cpu_sample(self, identity: Identity, status: InstanceStatus) -> InstanceStatus:
        """Return the status with a CPU sample. Only an agent that has just reported a running etcd is asked."""
        if status.etcd_uptime_seconds is None:
            return status
        return replace(status, cpu=_run_optional_probe(self.agents.sample_cpu, identity))

    def probe_ports(self, request: operations.ProbePorts) -> PortProbes:
        """Probe the members' ports with the credentials and the user of the event."""
        credentials = self.access.credentials
        user = self.access.user
        return self.proxy.probe_ports(
            request.client_urls, request.peer_urls, credentials, request.peer_credentials, user
        )

    def promote_learner(self, request: operations.PromoteLearner) -> None:
        """Promote a learner. The deadline and the quorum are checked both before and after the wait for it."""

        def check_preconditions() -> None:
            view = self.proxy.read_view(self.etcd, MAX_VIEW_AGE_SECONDS)
            self._check_deadline()
            _check_change_would_keep_quorum(view, "promote", request.member)

        try:
            check_preconditions()
            self.etcd.promote(request.member, request.required_index, check_preconditions)
        finally:
            self.proxy.expire_view()

    def remove_member(self, request: operations.Remove) -> None:
        """Remove a member from the cluster, after a graceful shutdown of its etcd if that is requested and safe.

        A removed member fails its pending requests, and a client must not retry a write that may have been applied.
        An etcd that is shutting down finishes its pending requests instead, and accepts no new ones.
        """
        member = request.member
        view = self._read_view_before_change()
        _check_change_would_keep_quorum(view, "remove", member)
        if not (request.drain and can_drain_member(view, member)):
            self.etcd.remove(member)
            return
        with self.etcd.hold_watch_stream(member) as has_ended:
            self._shut_down_gracefully(member, request.drain)
            _check_change_would_keep_quorum(self.etcd.observe_cluster(), "remove", member)
            self._check_deadline()
            self.etcd.remove(member)
            # If etcd exits before it learns of its removal, the instance restarts it.
            self._wait_until_true_or_timeout(has_ended)

    def drain_member(self, request: operations.DrainMember) -> None:
        """Shut a member's etcd down gracefully. Raises Retryable if that is not safe now."""
        member = request.member
        with before_disruption():
            if not can_drain_member(self._read_view_before_change(), member):
                raise Retryable(f"{member.label} cannot restart now: it is the leader, or a member is down")
        self._shut_down_gracefully(member, request.identity)

    def _shut_down_gracefully(self, member: Member, identity: Identity) -> None:
        """Tell the member's instance to shut etcd down gracefully, and wait until etcd stops responding.

        The wait has a short timeout. If the instance does not accept the command, the failure is logged and is not
        raised.
        """
        try:
            self.agents.send_command(identity, self._build_drain_command(identity))
        except Retryable as reason:
            logger.warning(
                "%s could not be drained, so its clients may stay connected: %s", member.label, reason
            )
        else:
            self._wait_until_true_or_timeout(lambda: not self.etcd.is_responding(member))
            self.clock.sleep(DRAIN_GRACE_SECONDS)

    def _build_drain_command(self, identity: Identity) -> str:
        """Build the command to drain a member. With TLS, it is signed with the functions' key."""
        if not (credentials := self.access.credentials):
            return agent.build_graceful_shutdown_command()
        return agent.sign_command(
            agent.build_graceful_shutdown_command(credentials.certificate),
            identity,
            self.agents.request_challenge(identity),
            _create_signer(credentials),
        )

    def _wait_until_true_or_timeout(self, condition: Callable[[], bool]) -> None:
        """Poll until ``condition`` is true, for at most ``SHUTDOWN_TIMEOUT_SECONDS``. A timeout is not an error."""
        deadline = self.clock.monotonic() + SHUTDOWN_TIMEOUT_SECONDS
        while not condition() and self.clock.monotonic() < deadline:
            self.clock.sleep(POLL_INTERVAL_SECONDS)


ROUTES: Mapping[str, Route[_Invocation]] = index_routes(
    operations.ReadStatuses.route_to(lambda call, request: call.read_statuses(request.identities)),
    operations.SendCommand.route_to(lambda call, request: call.agents.send_command(request.identity, request.text)),
    operations.RequestChallenge.route_to(lambda call, request: call.agents.request_challenge(request.identity)),
    operations.UploadLog.route_to(_Invocation.upload_log),
    operations.CheckUrlsReachable.route_to(lambda call, request: call.proxy.check_urls_reachable(request.urls)),
    operations.ProbeEncryption.route_to(
        lambda call, request: call.proxy.probe_encryption(f"{request.cluster}/snapshots/")
    ),
    operations.CanResolve.route_to(lambda call, request: call.proxy.can_resolve(request.name)),
    operations.ResolveNames.route_to(
        lambda call, request: reachability.look_up_names(request.names, call.proxy.resolve_name, call.clock.sleep)
    ),
    operations.ReadView.route_to(lambda call, _: call.proxy.read_view(call.etcd)),
    operations.ReadViewAndStatuses.route_to(_Invocation.read_view_and_statuses),
    operations.Examine.route_to(_Invocation.examine_cluster),
    operations.FetchActivity.route_to(lambda call, request: call.etcd.fetch_activity(request.urls)),
    operations.FetchMetrics.route_to(
        lambda call, _: fetch_metrics_and_watch_suspect_links(call.etcd, call.clock, call.access.endpoints, None)
    ),
    operations.ProbePorts.route_to(_Invocation.probe_ports),
    operations.Authorize.route_to(lambda call, _: call.prepare_etcd().authorize()),
    operations.IsAuthEnabled.route_to(lambda call, _: call.prepare_etcd().asks_for_users()),
    operations.CallAuthService.route_to(lambda call, request: call.prepare_etcd().auth(request.calls)),
    operations.ReadFirstKeys.route_to(lambda call, request: call.prepare_etcd().first_keys(request.ranges)),
    operations.ReadSiblingKeys.route_to(lambda call, request: call.prepare_etcd().read_sibling_keys(request.names)),
    operations.FindPatroniPrefixes.route_to(
        lambda call, request: patroni_keys.find_live_prefixes(
            key_values.EtcdKeyStore(call.prepare_etcd()), request.keys
        )
    ),
    operations.ReadKeyPage.route_to(
        lambda call, request: key_values.read_key_page(call.prepare_etcd(), request.start, request.end)
    ),
    operations.MeasureLiveData.route_to(lambda call, _: key_values.measure_live_data(call.prepare_etcd())),
    operations.WriteBatch.route_to(
        lambda call, request: key_values.write_batch(call.prepare_etcd(), request.url, request.sha256)
    ),
    operations.DeleteKey.route_to(lambda call, request: call.prepare_etcd().delete_key(request.key)),
    operations.Publish.route_to(lambda call, request: call.prepare_etcd().publish(request.key, request.text)),
    operations.AddMemberAsLearner.route_to(lambda call, request: call.prepare_etcd().add_learner(request.peer_url)),
    operations.PromoteLearner.route_to(_Invocation.promote_learner),
    operations.Remove.route_to(_Invocation.remove_member),
    operations.DrainMember.route_to(_Invocation.drain_member),
    operations.TransferLeadership.route_to(
        lambda call, request: call.prepare_etcd().move_leader(request.leader, request.target)
    ),
    operations.Disarm.route_to(lambda call, request: call.prepare_etcd().disarm(request.alarm)),
    operations.DisarmNospaceOfMember.route_to(
        lambda call, request: call.prepare_etcd().disarm_nospace_of_member(request.member_id)
    ),
    operations.Compact.route_to(lambda call, _: call.prepare_etcd().compact()),
    operations.DefragmentMember.route_to(lambda call, request: call.prepare_etcd().defragment(request.member)),
    operations.StoreSnapshot.route_to(
        lambda call, request: stream_snapshot_to_bucket(call.prepare_etcd(), call.proxy.upload_snapshot, request)
    ),
)  # fmt: skip


def _create_signer(credentials: Credentials) -> agent.Signer:
    """Return a function that signs an agent's commands with the key in the functions' TLS credentials."""
    from etcd_resize.certificates import pki  # noqa: PLC0415 - The import is slow, and few requests need it.

    return partial(pki.sign_message, credentials.key)


def _serialize_error(error: Refused | Retryable) -> dict[str, Any]:
    """Convert an error into the JSON response that the calling Lambda function receives.

    The response also has the error as text, because during an upgrade the caller can be a function of release 0.5,
    which does not know the key ``problem``.
    """
    outcome = "refused" if isinstance(error, Refused) else "retry"
    response = {outcome: str(error), "locked_out": isinstance(error, LockedOut), "problem": error.problem}
    if isinstance(error, Retryable) and not error.may_have_disrupted:
        response["may_have_disrupted"] = False
    if isinstance(error, Unavailable):
        response["unavailable"] = True
    if isinstance(error, LearnerBehind):
        response["required_index"] = error.required_index
    return response


def _check_change_would_keep_quorum(view: ClusterView, action: str, member: Member) -> None:
    """Raise Retryable if too few voters would be healthy for a quorum after this promotion or removal.

    etcd's own check is not enough, because etcd reports a hanging member as connected for five seconds.
    """
    assessment = assess_view(view)
    judge = judge_promotion if action == "promote" else judge_removal
    if (verdict := judge(assessment, assessment.select(member))).is_unsafe:
        raise Retryable(f"cannot {action} a member: {verdict.reason}", verdict.remedy)


def _upload_snapshot(*arguments: Any) -> str:
    """Upload a snapshot with a new S3 client, because an earlier one's connections may have died during a freeze."""
    return SnapshotUploadStore(os.environ["BUCKET"]).upload_snapshot(*arguments)


@cache
def _get_proxy() -> EtcdProxy:
    """Return the shared ``EtcdProxy``, so that warm Lambda invocations reuse its connections."""
    gc.freeze()  # Keep the garbage collector from scanning the imported modules.
    return EtcdProxy(EtcdClient, AgentClient(), _upload_snapshot, time)


@limit_retries()
def handler(event: dict[str, Any], context: Any) -> dict[str, Any]:
    """Execute the etcd or instance operation that another Lambda function requests.

    This is the entry point of the proxy function. Errors are returned as part of the response.
    """
    del context
    return _get_proxy().handle_request(event)
