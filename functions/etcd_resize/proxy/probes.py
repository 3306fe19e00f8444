"""Examine the cluster, its voters and their ports for the health report."""

from __future__ import annotations

import logging
import math
import traceback
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from typing import TypeVar

from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd import key_values
from etcd_resize.etcd import proxy_operations as operations
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.maintenance import patroni_keys
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.membership import ClusterView, Member, ProbeFailure, format_hex_id
from etcd_resize.model.plan import Clock
from etcd_resize.model.probes.endpoints import VoterCheck
from etcd_resize.model.probes.key_values import HEALTH_KEY
from etcd_resize.model.probes.member_metrics import MemberMetrics
from etcd_resize.model.probes.port_probes import PortProbes
from etcd_resize.planning import v2_api
from etcd_resize.planning.health.links import SILENCE_SECONDS, mark_silent_peers
from etcd_resize.planning.health.load import STARVED_DELAY_SECONDS
from etcd_resize.planning.recovery.point_in_time import WRITE_DEADLINE_SECONDS
from etcd_resize.proxy.instances import read_statuses
from etcd_resize.proxy.invocation import Invocation

SLOW_READ_THRESHOLD_SECONDS = 0.05
"""After a read that took longer than this, a second read shows whether a volume is slow."""
SLOW_STATUS_SECONDS = 0.5
"""If an agent needs longer than this for its status, the CPUs of the instances are sampled."""

_T = TypeVar("_T")

logger = logging.getLogger(__name__)


def examine_cluster(
    invocation: Invocation, request: operations.Examine
) -> operations.ExaminationWithStatuses:
    """Examine the cluster, and add the statuses of the event's instances, which are read at the same time."""
    identities = invocation.event.instances or ()

    def read_and_time_statuses() -> tuple[list[InstanceStatus], float]:
        started_at = invocation.clock.monotonic()
        return read_statuses(invocation, identities), invocation.clock.monotonic() - started_at

    pool = ThreadPoolExecutor(1, thread_name_prefix="instances")
    statuses_future = pool.submit(read_and_time_statuses)
    # If the examination fails, its error must not wait for instances that hang.
    pool.shutdown(wait=False)

    # This function outlives the health function's timeout, and `restore --before` relies on the written time.
    is_time = request.key == HEALTH_KEY and request.value.isdecimal()
    not_after = int(request.value) + WRITE_DEADLINE_SECONDS if is_time else math.inf
    examination = read_cluster_status_and_test_voters(
        invocation.etcd, invocation.clock, request.cluster_id, request.key, request.value, not_after
    )
    statuses, seconds = statuses_future.result()
    is_slow = (
        seconds > SLOW_STATUS_SECONDS or _get_slowest_read_seconds(examination.view) >= STARVED_DELAY_SECONDS
    )
    if statuses and is_slow:
        with ThreadPoolExecutor(len(statuses), thread_name_prefix="cpu") as samplers:
            statuses = list(samplers.map(partial(_add_cpu_sample, invocation), identities, statuses))
    return replace(examination, statuses=statuses)


def _add_cpu_sample(invocation: Invocation, identity: Identity, status: InstanceStatus) -> InstanceStatus:
    """Return the status with a CPU sample. Only an agent that has just reported a running etcd is asked."""
    if status.etcd_uptime_seconds is None:
        return status
    return replace(status, cpu=_run_optional_probe(invocation.agents.sample_cpu, identity))


def probe_ports(invocation: Invocation, request: operations.ProbePorts) -> PortProbes:
    """Probe the members' ports with the credentials and the user of the event."""
    credentials = invocation.access.credentials
    user = invocation.access.user
    return invocation.proxy.probe_ports(
        request.client_urls, request.peer_urls, credentials, request.peer_credentials, user
    )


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
        has_authentication = _run_optional_probe(etcd.probe_authentication) if view.has_quorum else None

        metrics_by_url = metrics.result() or {}
        return operations.ExaminationWithStatuses(
            view,
            voter_tests,
            permission_problem,
            tuple(metrics_by_url.values()),
            paused_patroni=paused,
            has_authentication=has_authentication,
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


def _run_optional_probe(probe: Callable[..., _T], *arguments: object) -> _T | None:
    """Return the result of a probe that only informs, or None if it fails for any reason, including a defect."""
    try:
        return probe(*arguments)
    except Exception as error:  # noqa: BLE001 - its message may contain a secret
        frame = traceback.extract_tb(error.__traceback__)[-1]
        logger.warning("a probe has failed: %s in %s:%s", type(error).__name__, frame.name, frame.lineno)
        return None
