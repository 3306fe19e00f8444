"""Collect the evidence for the health report from etcd, from the agents on the instances, and from earlier checks."""

from __future__ import annotations

import logging
import math
from collections.abc import Collection
from dataclasses import replace
from functools import partial

from etcd_resize.engine.comparison import compare_and_confirm
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.engine.startup import read_snapshot_size_if_needed
from etcd_resize.errors import (
    EtcdResizeError,
    Forbidden,
    LockedOut,
    MalformedRecord,
    Problem,
    Refused,
    Retryable,
    Unreached,
)
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.etcd.tuning import estimate_page_cache_bytes
from etcd_resize.maintenance.report.results import DAY_SECONDS, Observations, Topic
from etcd_resize.model.certificates.certificate_fields import parse_certificate_expiry
from etcd_resize.model.health.history import HealthHistory
from etcd_resize.model.membership import ClusterView, format_hex_id
from etcd_resize.planning.health.comparison import ComparisonInput
from etcd_resize.planning.health.evidence import list_instances_with_deleted_files
from etcd_resize.planning.health.links import (
    add_agent_reports,
    build_links_from_metrics,
    build_peer_links,
    map_metrics_to_hosts,
)
from etcd_resize.planning.health.trends import select_recent_restarts, update_history
from etcd_resize.planning.maintenance.housekeeping import NEARLY_FULL_FRACTION

logger = logging.getLogger(__name__)


def observe_members(stack: ManagedStack, observed: Observations, key: str) -> Observations:
    """Test the etcd members and ask their agents, and return a copy of the observations with the results.

    Each serving voter is tested with a write of ``key``, unless ``key`` is empty. If the cluster cannot be
    examined, the copy holds the reason instead. Raises Unreached if the proxy function could not be invoked.
    """
    observed = _examine_cluster(stack.connect(observed.state), observed, key)
    if not observed.instance_statuses:
        identities = [managed.identity for managed in observed.state.members]
        observed = replace(observed, instance_statuses=stack.services.proxy.get_instance_statuses(identities))
    observed = _add_expiry_of_unprobed_certificates(observed)
    observed = replace(observed, snapshot_size=read_snapshot_size_if_needed(stack, observed.view))
    if observed.links is None:
        return observed
    links = add_agent_reports(observed.links, observed.metrics, observed.instance_statuses, observed.now)
    return replace(observed, links=links, view=observed.view and replace(observed.view, links=links))


def _add_expiry_of_unprobed_certificates(observed: Observations) -> Observations:
    """Return a copy of the observations with the expiry of each certificate that only the member's agent has shown.

    The probe of a member cannot report an expired certificate, because its handshake fails.
    """
    statuses = dict(observed.instance_statuses)
    for identity, status in observed.instance_statuses.items():
        member = observed.view.find_member_by_url(identity.peer_url) if observed.view else None
        voter_test = observed.voter_tests.get(member.id) if member else None
        is_probed = voter_test and voter_test.certificate_expiry is not None
        if not is_probed and (expiry := parse_certificate_expiry(status.certificate)):
            statuses[identity] = replace(status, certificate_days=(expiry - observed.now) / DAY_SECONDS)
    return replace(observed, instance_statuses=statuses)


def _examine_cluster(gateway: ProxyGateway, observed: Observations, key: str) -> Observations:
    """Return a copy of the observations with the examination of the cluster, or with the reason why it failed."""
    state = observed.state
    identities = [managed.identity for managed in state.members]
    try:
        result, statuses = gateway.examine_with_statuses(
            state.cluster_id, key, f"{observed.now:.0f}", identities
        )
    except (Forbidden, Unreached):
        raise
    except EtcdResizeError as error:
        if isinstance(error, Retryable) and error.problem.kind == Retryable.kind:
            # No member responds. The error's remedy is a guess, whereas the report has evidence for each member.
            problem = replace(error.problem, remedy="")
            return _add_metrics_without_view(
                gateway, replace(observed, problem=problem, no_member_responds=True)
            )
        return replace(observed, problem=error.problem, locked_out=isinstance(error, LockedOut))

    view = result.view
    observed = replace(observed, instance_statuses=statuses)
    if state.cluster_id != view.cluster_id:
        own_id = format_hex_id(state.cluster_id)
        other_id = format_hex_id(view.cluster_id)
        difference = f"the cluster {other_id} answers, but the stored ID of {observed.cluster} is {own_id}"
        return replace(observed, problem=Problem("foreign", difference), foreign_view=view)

    return replace(
        observed,
        view=view,
        voter_tests={voter_test.member_id: voter_test for voter_test in result.voter_checks},
        paused_patroni=result.paused_patroni,
        has_authentication=result.has_authentication,
        links=build_peer_links(result),
        metrics=map_metrics_to_hosts(result),
        problem=Problem("login", result.permission_error) if result.permission_error else None,
    )


def _add_metrics_without_view(gateway: ProxyGateway, observed: Observations) -> Observations:
    """Return a copy of the observations with the metrics and links of members that refuse to report their status.

    With authentication, etcd reports its status only after a login, which needs a quorum. Its metrics need neither.
    """
    try:
        metrics_by_url = gateway.fetch_metrics()
    except EtcdResizeError as error:
        logger.warning("cannot read the metrics of the members: %s", error)
        return observed

    identities = [managed.identity for managed in observed.state.members]
    metrics = {
        identity.address: metrics_by_url[identity.client_url]
        for identity in identities
        if identity.client_url in metrics_by_url
    }
    if not metrics:
        return observed

    # The ID of a member that does not respond is unknown, so its name stands in for the ID.
    names = {
        metrics[identity.address].member_id if identity.address in metrics else identity.name: identity.name
        for identity in identities
    }
    responding = [figures.member_id for figures in metrics.values()]
    return replace(
        observed, metrics=metrics, links=build_links_from_metrics(names, responding, metrics.values())
    )


def _is_database_too_large(observed: Observations, view: ClusterView) -> bool:
    """Return whether a database is nearly full, or has outgrown the memory with which a member was launched."""
    quota = min(observed.state.quotas.values(), default=observed.quota)
    launch_types = (managed.launch_settings.get("InstanceType", "") for managed in observed.state.members)
    capacity = min(filter(None, map(estimate_page_cache_bytes, launch_types)), default=math.inf)
    return any(
        member.health.db_size >= NEARLY_FULL_FRACTION * quota or member.health.db_in_use > capacity
        for member in view.members
    )


def add_live_data(stack: ManagedStack, observed: Observations) -> Observations:
    """Return a copy of the observations with the size of the current keys, if a database is too large.

    The report does not depend on the measurement, so an error only makes it unknown.
    """
    view = observed.view
    if not (view and view.has_quorum and _is_database_too_large(observed, view)):
        return observed
    try:
        live_data = stack.connect(observed.state).measure_live_data()
    except EtcdResizeError as error:
        return observed.with_unknown(Topic.LIVE_DATA, error.problem.text)
    revisions = next((metrics.retained_revisions for metrics in observed.metrics.values()), None)
    return replace(observed, live_data=replace(live_data, revisions=revisions))


def add_scheduled_stops(stack: ManagedStack, observed: Observations) -> Observations:
    """Return a copy of the observations with the stops that AWS has scheduled for the members that respond.

    A silent member's instance may no longer exist, which would fail the lookup for all. An error is only logged.
    """
    responding = {member.name for member in observed.evidence if member.is_responding}
    instances = [managed.desired.instance for managed in observed.state.members if managed.name in responding]
    try:
        return replace(observed, scheduled_stops=stack.services.instances.list_scheduled_stops(instances))
    except (Refused, Retryable) as error:
        logger.warning("the scheduled events are unknown: %s", error)
        return observed


def add_comparison_and_history(stack: ManagedStack, observed: Observations, *, store: bool) -> Observations:
    """Return a copy of the observations with the comparison of the members, and the history including this check.

    A changed history is stored if asked. The report does not depend on the history, so an error of S3 is only logged.
    There is no history during a repair, which stops members on purpose, or while the functions cannot see whether the
    members are up.
    """
    state = observed.state
    view = observed.view or observed.foreign_view
    if state.recovery.unfinished or not (view or observed.no_member_responds):
        return observed

    state_store = stack.services.state_store
    try:
        previous = state_store.read_health_history(stack.prefix)
    except Refused as error:
        logger.warning("the history of the health checks is unknown: %s", error)
        # Only the stored history remembers that a stopped member has diverged, so an intact one must not be replaced.
        store = store and isinstance(error, MalformedRecord)
        previous = HealthHistory()
        observed = observed.with_unknown(Topic.HISTORY, error.problem.text)

    links = observed.links if observed.view else None
    build_history = partial(
        update_history, previous, observed.now, observed.state.cluster_id, links, observed.metrics.values()
    )
    history = build_history()
    # Most checks find all members healthy and no dropout, and need not read the planned restarts.
    has_dropout = any(observed.now in member.dropouts for member in history.members.values())
    has_unhealthy_voter = view and not all(voter.health.serving for voter in view.voters)
    if has_dropout or has_unhealthy_voter:
        observed = replace(observed, planned_restarts=frozenset(_list_restarted_members(stack, observed.now)))
        history = build_history(restarted=observed.planned_restarts)

    comparison = compare_and_confirm(
        stack,
        ComparisonInput(
            state,
            view,
            observed.instance_statuses,
            previous.get_divergences(state.cluster_id),
            newest_snapshot=observed.snapshot,
        ),
    )
    history = replace(
        history,
        divergences=comparison.divergences,
        names=previous.names,
        instances_with_deleted_files=list_instances_with_deleted_files(
            observed.evidence_by_instance, previous
        ),
    )

    if store and history != previous:
        try:
            if not state_store.write_health_history(stack.prefix, history):
                logger.info("the stored history of the health checks has changed, so it is kept")
        except Refused as error:
            logger.warning("cannot store the history of the health checks: %s", error)
    return replace(observed, history=history, comparison=comparison)


def _list_restarted_members(stack: ManagedStack, now: float) -> Collection[str]:
    """Return the IDs of the members that the stack has just restarted, or none if the record cannot be read."""
    try:
        return select_recent_restarts(stack.services.state_store.read_planned_restarts(stack.prefix), now)
    except Refused as error:
        logger.warning("cannot read the planned restarts: %s", error)
        return ()
