"""Collect the state of a cluster from the Lambda functions, EC2 and CloudFormation, concurrently and read-only."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from etcd_resize import errors
from etcd_resize.model.serialization import to_dict
from etcd_resize_cli.cloud import monitoring, resource_inventory
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stack_failures import StackFailure, find_last_failures
from etcd_resize_cli.cloud.stack_watcher import poll_until
from etcd_resize_cli.cloud.stacks import Stack, fetch_health_report
from etcd_resize_cli.diagnosis import findings, members, outdated_role, slow_members, summary
from etcd_resize_cli.diagnosis.advice import look_up_remedy
from etcd_resize_cli.diagnosis.findings import Situation
from etcd_resize_cli.diagnosis.zones import survey
from etcd_resize_cli.errors import CommandError

WARM_UP_SECONDS = 10.0
"""How long a member may respond slowly after a start or an election."""


def observe_stack(
    account: Account, stack: Stack, *, brief: bool = False
) -> tuple[Situation, list[StackFailure]]:
    """Collect the data for diagnosing a stack, and return it with the failures of the stack's last operation.

    The list of failures is empty unless the stack's status shows a failure. For a stack without a cluster, the data
    consist of that status alone. See ``observe_cluster`` for ``brief``.
    """

    def observe(get_failures: Callable[[], list[StackFailure]] = list) -> Situation:
        return (
            observe_cluster(account, stack, brief=brief, get_failures=get_failures)
            if stack.has_cluster
            else Situation({}, status=stack.status)
        )

    if not summary.is_failed_status(stack.status):
        return observe(), []
    with ThreadPoolExecutor() as pool:
        failures_future = pool.submit(find_last_failures, account.client("cloudformation"), stack.id)
        situation, last_failures = observe(failures_future.result), failures_future.result()
    commands = (look_up_remedy(failure.message).command for failure in last_failures)
    return replace(situation, prerequisite_command=next(filter(None, commands), "")), last_failures


def fetch_json_status_report(account: Account, stack: Stack) -> findings.HealthReport:
    """Fetch the cluster's health report, and return the document that ``etcd-resize status --json`` prints.

    Deleted stack resources are added under ``missing`` and ``problems``. An outdated service role and the
    findings about zones are added under ``warnings``, and each member gets its ``zone``.
    """
    with ThreadPoolExecutor() as pool:
        report_future = pool.submit(fetch_health_report, account, stack, test_write=True)
        placement_future = pool.submit(survey.try_fetch_instances_and_layout, account, stack)
        role_future = pool.submit(outdated_role.find_outdated_role_problem, account, stack)
        resource_problems = resource_inventory.take_inventory(account, stack).list_problems(stack.status)
    health = {} if resource_problems and report_future.exception() else report_future.result()
    if texts := [*map(str, resource_problems)]:
        health |= {name: [*health.get(name, ()), *texts] for name in ("text", "problems")}
        health |= {"state": "degraded"} if summary.is_cluster_healthy(health) else {}
    if outdated := role_future.result():
        health |= {name: [*health.get(name, ()), str(outdated)] for name in ("text", "warnings")}
    health = survey.add_zones_to_json_report(account, stack, health, *placement_future.result())
    return {**health, "missing": [*map(to_dict, resource_problems)]}


def observe_cluster(
    account: Account,
    stack: Stack,
    *,
    brief: bool = False,
    get_failures: Callable[[], list[StackFailure]] = list,
) -> Situation:
    """Collect the health report, instances, alarms, schedules and deleted resources of a cluster.

    With ``brief``, search for deleted resources only if the cluster is unhealthy. The search takes about fifty API
    calls, which AWS throttles. ``get_failures`` returns the failures of the stack's last operation.
    """
    health: findings.HealthReport = {}
    poll_results: list[bool] = []
    report_error = None

    def fetch_health_and_check_no_slow_members() -> bool:
        """Fetch the health report, and return whether the last two reports show no slow member."""
        nonlocal health
        health = fetch_health_report(account, stack)
        poll_results.append(
            not (slow_members.find_slow_leader_id(health) or slow_members.find_delayed_members(health))
        )
        return all(poll_results[-2:])  # A member with a slow volume sometimes responds quickly.

    with ThreadPoolExecutor() as pool:
        instances_future = pool.submit(members.list_instances, account, stack)
        layout_future = pool.submit(lambda: survey.prefetch_layout(account, stack, instances_future.result()))
        alarms_future = pool.submit(monitoring.list_firing_alarms, account, stack)
        schedules_future = pool.submit(monitoring.list_disabled_schedules, account, stack)
        role_future = pool.submit(outdated_role.find_outdated_role_problem, account, stack)
        inventory_future = None if brief else pool.submit(resource_inventory.take_inventory, account, stack)
        try:
            poll_until(fetch_health_and_check_no_slow_members, WARM_UP_SECONDS)
        except CommandError as error:
            health, report_error = {}, errors.Problem(error.kind, str(error), command=error.command)
    instances, managed = instances_future.result(), health.get("managed", ())
    if len(poll_results) > 1 or {managed_member["instance"] for managed_member in managed} - {
        instance.id for instance in instances
    }:
        # The first list is stale or incomplete.
        instances = members.list_instances(account, stack, managed=managed)
    inventory = inventory_future.result() if inventory_future else resource_inventory.Inventory()
    if brief and not summary.is_cluster_healthy(health):
        inventory = resource_inventory.take_inventory(account, stack)
    if resource_problems := inventory.list_problems(stack.status):
        health = {**health, "state": "degraded"} if summary.is_cluster_healthy(health) else health
        # The function is deleted.
        report_error = None if report_error and report_error.kind == "stack" else report_error
    situation = Situation(
        summary.drop_transient_problems(health) if stack.is_changing else health,
        instances,
        stack.status,
        stack.parameters,
        alarms_future.result(),
        schedules_future.result(),
        errors.Problem("stack", health["text"][0]) if health and "state" not in health else report_error,
        resource_problems=resource_problems,
        outdated_role=role_future.result(),
    )
    return survey.add_zone_findings(account, stack, situation, layout_future.result(), get_failures())
