"""Check that the running cluster can take the new settings, before any instance is created."""

from __future__ import annotations

from dataclasses import replace
from functools import cache, partial

from etcd_resize.cloudformation.member_spec import (
    choose_etcd_source,
    collect_user_configuration,
)
from etcd_resize.cloudformation.stored_settings import changes_settings, parse_setting
from etcd_resize.engine.adoption import existing_cluster, ownership
from etcd_resize.engine.comparison import find_divergences
from etcd_resize.engine.control_loop import ControlLoop
from etcd_resize.engine.stack import (
    ManagedStack,
    with_published_etcd_releases,
)
from etcd_resize.engine.startup import explain_pending_start
from etcd_resize.errors import GaveUp, Refused, Retryable
from etcd_resize.model.aws.stack_description import parse_stack_name
from etcd_resize.model.formats.text import add_stack_option
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.plan import Plan
from etcd_resize.model.records import (
    State,
    StoredSettings,
)
from etcd_resize.planning import v2_api
from etcd_resize.planning.health.comparison import check_diverged_data_is_saved
from etcd_resize.planning.network.advertised_urls import collect_dns_names
from etcd_resize.planning.rules import (
    HEALTH_TIMEOUT_SECONDS,
    Progress,
    RequestedChange,
    describe_members_that_stay_full,
    preflight_check,
)
from etcd_resize.resources.settings.markers import replaces_all_members
from etcd_resize.resources.settings.staying_members import check_staying_members


def check_running_cluster(
    stack: ManagedStack, state: State, record: StoredSettings, budget: float
) -> tuple[ClusterView, list[str]]:
    """Raise Refused if the running cluster cannot take the new settings. Otherwise, return its view and warnings."""
    settings = stack.settings
    had_existing_endpoints = bool(parse_setting(dict(record.previous_properties), "ExistingEndpoints"))
    replaces_members = record.markers.current != record.previous_markers.current
    changes_members = replaces_members or settings.size != len(state.members)
    becomes_standalone = had_existing_endpoints and not settings.endpoints

    with existing_cluster.add_join_obstacles_to_refusal(stack, state):
        view = _run_preflight_check(
            stack,
            state,
            record,
            budget,
            becomes_standalone=becomes_standalone,
            replaces_members=replaces_members,
        )

    existing_cluster.check_upgrade_keeps_login(stack, state, view)
    return view, [
        ownership.format_disowned_cluster_warning(stack, state, view),
        *existing_cluster.examine_existing_members(stack, state, view),
        _check_upgrade_keeps_v2_api(stack, state, record, view, changes_members=changes_members),
        _warn_if_database_stays_full(stack, state, record, view),
    ]


def _warn_if_database_stays_full(
    stack: ManagedStack, state: State, record: StoredSettings, view: ClusterView
) -> str:
    """Return a warning if the update raises the quota of a full database without replacing the members."""
    settings = stack.settings
    markers = zip(record.markers.current[: settings.size], record.previous_markers.current, strict=False)
    replaced = {number for number, (new, old) in enumerate(markers, 1) if new != old}
    staying_names = {
        f"{settings.cluster}-{number}" for number in range(1, settings.size + 1) if number not in replaced
    }

    warning = describe_members_that_stay_full(view, state.quotas, staying_names)
    return add_stack_option(warning, parse_stack_name(record.stack_id))


def _check_upgrade_keeps_v2_api(
    stack: ManagedStack, state: State, record: StoredSettings, view: ClusterView, *, changes_members: bool
) -> str:
    """Raise Refused if an etcd upgrade would remove the v2 API while a member still serves that API.

    Otherwise, return a warning about the v2 API, or an empty string. Replacing single members, as healing does, is
    not an upgrade unless the same update also selects a different etcd.
    """
    settings = stack.settings
    selects_other_etcd = changes_settings(record, "EtcdVersion", "EtcdRelease", "EtcdImage")
    may_upgrade = changes_members or selects_other_etcd
    if not v2_api.is_supported_by(view.version) or not may_upgrade:
        return ""

    new_version = choose_etcd_source(
        with_published_etcd_releases(settings, record.published_releases), view.version
    ).version
    loses_v2_api = v2_api.is_removed_by_upgrade(view.version, new_version) and (
        selects_other_etcd
        or settings.size > len(state.members)
        or replaces_all_members(record, settings.size)
    )

    try:
        serving_members = stack.connect(state).examine(view.cluster_id).v2_member_names
    except Retryable as reason:
        if loses_v2_api:
            raise Refused.from_problem(reason.problem) from reason
        return ""

    if serving_members and loses_v2_api:
        raise v2_api.build_upgrade_error(serving_members)
    return v2_api.build_v2_api_loss_warning(
        serving_members, new_version, collect_user_configuration(settings)
    )


def _run_preflight_check(
    stack: ManagedStack,
    state: State,
    record: StoredSettings,
    budget: float,
    *,
    becomes_standalone: bool,
    replaces_members: bool,
) -> ClusterView:
    """Check that the cluster can be changed now, and return its members and their health.

    Raises Refused if the cluster cannot be changed, so that no instance is created in vain. ``replaces_members``
    says whether the update replaces any member. ``becomes_standalone`` says whether it removes ExistingEndpoints.
    """
    services = stack.services
    settings = stack.settings
    change = RequestedChange(
        settings.size, settings.quota, state.addresses, becomes_standalone, replaces_members
    )
    # The functions need etcd's role root only if members join or leave.
    changes_members = replaces_members or settings.size != len(state.members)
    # A name that occurs in BaseUserData counts as resolvable, because the document may add it to /etc/hosts.
    user_data = settings.base_user_data.decode(errors="replace")
    resolves = cache(lambda name: name in user_data or services.proxy.can_resolve(name))

    def plan_preflight(view: ClusterView, _: Progress) -> Plan:
        names = () if change.managed_addresses else collect_dns_names(view)
        plan = preflight_check(view, change, {name for name in names if not resolves(name)})
        blocker = None if plan.steps else check_staying_members(stack, state, record, view)
        return replace(plan, steps=(blocker,)) if blocker else plan

    timeout = min(budget, HEALTH_TIMEOUT_SECONDS, settings.timeout)
    gateway = stack.connect(state, renew=True)

    def observe() -> ClusterView:
        view = gateway.view()
        if changes_members and view.has_quorum:
            gateway.authorize()
        return view

    loop = ControlLoop(
        {},
        services.clock,
        services.clock.monotonic() + timeout,
        explain_start=partial(explain_pending_start, stack),
    )
    try:
        view = loop.run(observe, plan_preflight)
    except GaveUp as reason:
        raise Refused.from_problem(reason.problem) from reason
    # Any other update leaves the members as they are.
    if changes_members or not state.settled or state.external_endpoints or settings.endpoints:
        check_diverged_data_is_saved(find_divergences(stack, state, view))
    return view
