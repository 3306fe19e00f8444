"""Asks the functions, EC2 and CloudFormation about a cluster, side by side. It changes nothing."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from etcd_resize import errors
from etcd_resize.model.serialization import to_dict
from etcd_resize_cli import files
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.reasons import Failure, last_failure
from etcd_resize_cli.cloud.stacks import Stack, health_report
from etcd_resize_cli.cloud.watching import patiently
from etcd_resize_cli.deployment import service_roles
from etcd_resize_cli.diagnosis import findings, members, summary
from etcd_resize_cli.diagnosis.advice import advice
from etcd_resize_cli.diagnosis.findings import Situation
from etcd_resize_cli.problem import Failed
from etcd_resize_cli.repair import parts

STARTING_SECONDS = 10.0
"""How long a member may answer late after a start or an election."""


def of_stack(account: Account, stack: Stack, *, brief: bool = False) -> tuple[Situation, list[Failure]]:
    """The situation, also of a stack without a cluster, and why its last change has failed, if it has."""

    def look() -> Situation:
        return (
            of_cluster(account, stack, brief=brief)
            if stack.has_cluster
            else Situation({}, status=stack.status)
        )

    if not summary.has_failed(stack.status):
        return look(), []
    with ThreadPoolExecutor() as pool:
        failures = pool.submit(last_failure, account.client("cloudformation"), stack.id)
        situation, failed, page = look(), [*failures.result()], files.error_messages()
    commands = (advice(failure.message, page).command for failure in failed)
    return replace(situation, first=next(filter(None, commands), "")), failed


def as_data(account: Account, stack: Stack) -> findings.Report:
    """The health report for ``status --json``. The deleted parts are in ``missing``, and among its problems."""
    with ThreadPoolExecutor() as pool:
        report = pool.submit(health_report, account, stack, test_write=True)
        role = pool.submit(service_roles.find_outdated_role, account, stack)
        deleted = parts.inventory(account, stack).problems(stack.status)
    health = {} if deleted and report.exception() else report.result()
    if texts := [*map(str, deleted)]:
        health |= {name: [*health.get(name, ()), *texts] for name in ("text", "problems")}
        health |= {"state": "degraded"} if summary.is_fine(health) else {}
    if outdated := role.result():
        health |= {name: [*health.get(name, ()), str(outdated)] for name in ("text", "warnings")}
    return {**health, "missing": [*map(to_dict, deleted)]}


def of_cluster(account: Account, stack: Stack, *, brief: bool = False) -> Situation:
    """What they say of the cluster now.

    ``brief``: look for deleted parts only if something is wrong. That takes some fifty calls, and AWS throttles them.
    """
    health: findings.Report = {}
    looks: list[bool] = []
    unreported = None

    def is_steady() -> bool:
        nonlocal health
        health = health_report(account, stack)
        looks.append(not (findings.slow_leader(health) or findings.slow_members(health)))
        return all(looks[-2:])  # a member with a slow volume sometimes answers soon

    with ThreadPoolExecutor() as pool:
        tagged = pool.submit(members.instances, account, stack)
        alarms = pool.submit(members.alarms, account, stack)
        idle = pool.submit(members.idle_schedules, account, stack)
        role = pool.submit(service_roles.find_outdated_role, account, stack)
        early = None if brief else pool.submit(parts.inventory, account, stack)
        try:
            patiently(is_steady, STARTING_SECONDS)
        except Failed as problem:
            health, unreported = {}, errors.Problem(problem.kind, str(problem), command=problem.command)
    instances, managed = tagged.result(), health.get("managed", ())
    if len(looks) > 1 or {own["instance"] for own in managed} - {instance.id for instance in instances}:
        instances = members.instances(account, stack, managed=managed)  # the first is old, or lacks one
    inventory = early.result() if early else parts.Inventory()
    if brief and not summary.is_fine(health):
        inventory = parts.inventory(account, stack)
    if deleted := inventory.problems(stack.status):
        health = {**health, "state": "degraded"} if summary.is_fine(health) else health
        unreported = None if unreported and unreported.kind == "stack" else unreported  # no such function
    return Situation(
        summary.while_changing(health) if stack.changes else health,
        instances,
        stack.status,
        stack.parameters,
        alarms.result(),
        idle.result(),
        errors.Problem("stack", health["text"][0]) if health and "state" not in health else unreported,
        deleted=deleted,
        outdated_role=role.result(),
    )
