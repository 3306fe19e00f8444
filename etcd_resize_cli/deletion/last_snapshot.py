"""Check whether a last snapshot can be taken when the stack is deleted.

This must be known before the deletion starts, because CloudFormation deletes the Lambda functions and their KMS key
even if the snapshot fails.
"""

from __future__ import annotations

from etcd_resize.errors import REPAIR_COMMAND
from etcd_resize.model.maintenance_operations import TakeSnapshot
from etcd_resize.model.records import AUTOMATIC_REPLACEMENT_PARAMETER
from etcd_resize.model.report import UNAVAILABLE, HealthReport
from etcd_resize_cli.cloud import resource_inventory
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.resource_inventory import Inventory
from etcd_resize_cli.cloud.stacks import Stack, fetch_health_report, send_request
from etcd_resize_cli.diagnosis import members, summary
from etcd_resize_cli.errors import CommandError

RESOURCES_NEEDED_FOR_DELETION = {
    "Provider",
    "ProviderRole",
    "Inside",
    "InsideRole",
    "NetworkProvider",
    "NetworkRole",
}
"""The logical IDs of the resources without which a deletion fails."""


def fetch_health_and_final_snapshot_blocker(account: Account, stack: Stack) -> tuple[HealthReport, str]:
    """Fetch the cluster's health report, and check whether a last snapshot can be taken when the stack is deleted.

    Return the report, and the reason why the snapshot cannot be taken. The report is empty if it is unavailable.
    The reason is empty if no obstacle is known.
    """
    inventory = resource_inventory.take_inventory(account, stack)
    if RESOURCES_NEEDED_FOR_DELETION & {resource.logical_id for resource in inventory.missing}:
        return HealthReport(), _format_deleted_resources_message(inventory)
    try:
        health = fetch_health_report(account, stack)
    except CommandError as problem:
        if inventory.damages:
            return HealthReport(), f"{inventory.damages[0].problem.text}. Run etcd-resize status"
        if inventory.missing:
            return HealthReport(), _format_deleted_resources_message(inventory)
        if problem.kind == "stack" and _must_have_health_function(stack):
            return HealthReport(), "the health function does not exist. Run etcd-resize status"
        # A stack has no health function if it is from an early release, or if its creation failed.
        is_report_expected = stack.was_created and stack.status != "CREATE_FAILED" and problem.kind != "stack"
        return HealthReport(), str(problem) if is_report_expected or problem.kind == "missing" else ""
    instances = (
        members.list_instances(account, stack) if stack.was_created and health.state == UNAVAILABLE else ()
    )
    stopped = [instance.member for instance in instances if instance.is_stopped]
    return health, summary.find_reason_final_snapshot_would_fail(health, stopped)


def _must_have_health_function(stack: Stack) -> bool:
    """Return whether the stack has been created, and runs a release whose health function the command can invoke."""
    is_created = stack.status.startswith(("CREATE_COMPLETE", "UPDATE_", "IMPORT_"))
    return is_created and AUTOMATIC_REPLACEMENT_PARAMETER in stack.parameters


def list_remaining_resources(account: Account, stack: Stack) -> set[str]:
    """Return the logical IDs of the resources that a failed deletion has left. The set is empty if they are unknown."""
    inventory = resource_inventory.take_inventory(account, stack)
    return {resource.logical_id for resource in {*inventory.resources} - {*inventory.missing}}


def _format_deleted_resources_message(inventory: Inventory) -> str:
    return f"somebody has deleted {resource_inventory.format_resource_list(inventory.missing)}. Run {REPAIR_COMMAND}"


def take_trial_snapshot(account: Account, stack: Stack) -> str:
    """Take a snapshot now, to test whether the snapshot during the stack's deletion will work.

    Return the error message, or an empty string on success.
    """
    try:
        send_request(account, stack, TakeSnapshot())
    except CommandError as error:
        return f"{error}. Run etcd-resize status"
    return ""
