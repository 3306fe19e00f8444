"""Finish the rollback of a failed update, so that the stack accepts updates again.

A resource that CloudFormation skips keeps the properties of the failed update. The rollback therefore skips only what
is known to be deleted.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from itertools import dropwhile

from rich.console import Console

from etcd_resize.aws import paginate
from etcd_resize.aws.queries import iter_stack_events
from etcd_resize.model.aws.stack_description import parse_stack_name
from etcd_resize.model.aws.stack_status import StackStatus, WayOut
from etcd_resize.model.formats.text import format_command
from etcd_resize_cli.cloud.cloudformation import events
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.ec2 import instance_power
from etcd_resize_cli.cloud.resource_inventory import FUNCTION_TYPE, Inventory, StackResource, list_resources
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.stack_watcher import StackWatcher
from etcd_resize_cli.deployment.messages import failure_report
from etcd_resize_cli.errors import CommandError

INSTANCE_TYPE = "AWS::EC2::Instance"
INTERFACE_TYPE = "AWS::EC2::NetworkInterface"
MISSING_CODE_PATTERN = re.compile("NoSuchKey|NoSuchBucket|Layer version .* does not exist")


def start_rollback(account: Account, stack: Stack, console: Console) -> None:
    """Roll back an update that has failed with its rollback disabled, and wait until that has succeeded or failed."""
    watcher = StackWatcher(account, stack, console)
    account.client("cloudformation").rollback_stack(StackName=stack.id)
    watcher.wait_for_completion()


def continue_rollback(
    account: Account, stack: Stack, take_inventory: Callable[[], Inventory], console: Console
) -> None:
    """Continue a failed rollback without the deleted resources. Raise CommandError if it fails for another reason.

    CloudFormation skips a resource only after its rollback has failed, so each attempt can reveal another one.
    """
    skipped = find_resources_to_skip(account, take_inventory(), stack)
    if stack.root_id:
        option = ("--resources-to-skip", *skipped) if skipped else ()
        command = format_command(
            "aws", "cloudformation", "continue-update-rollback", "--stack-name", stack.root_name, *option
        )
        raise CommandError(f"a nested stack rolls back only with its root stack: run {command}")

    already_skipped = set[str]()
    while True:
        note = f", skipping the resources that cannot be rolled back: {', '.join(skipped)}" if skipped else ""
        console.print(f"The rollback of the last update continues{note}.")

        watcher = StackWatcher(account, stack, console)
        skip_option = {"ResourcesToSkip": skipped} if skipped else {}
        account.client("cloudformation").continue_update_rollback(StackName=stack.id, **skip_option)
        if (status := watcher.wait_for_completion()) == StackStatus.UPDATE_ROLLBACK_COMPLETE:
            return

        already_skipped.update(skipped)
        skipped = find_resources_to_skip(account, take_inventory(), stack)
        if status.way_out != WayOut.CONTINUE_ROLLBACK or already_skipped.issuperset(skipped):
            raise CommandError(failure_report.explain_last_failure(account, stack.id))


def find_resources_to_skip(account: Account, inventory: Inventory, stack: Stack) -> list[str]:
    """Return the argument ``ResourcesToSkip`` of ContinueUpdateRollback.

    It names the failed resources that were deleted, and the failed Lambda functions whose previous code was deleted.
    """
    skipped = []
    for resource in inventory.resources:
        is_missing = resource in inventory.missing
        if resource.has_failed_update and (is_missing or _is_code_missing(account, resource)):
            skipped.append(resource)
        elif resource.is_member_stack and not is_missing:
            skipped += _find_vanished_member_resources(account, resource.physical_id)
    return [
        resource.logical_id
        if resource.stack_id == stack.id and not stack.root_id
        else f"{parse_stack_name(resource.stack_id)}.{resource.logical_id}"
        for resource in skipped
    ]


def _is_code_missing(account: Account, resource: StackResource) -> bool:
    """Return whether the resource is a function that has failed because its code is deleted.

    Only Lambda's error message shows that, because the stack may still have the template of the failed update.
    """
    if resource.type != FUNCTION_TYPE:
        return False
    history = iter_stack_events(account.client("cloudformation"), resource.stack_id)
    last = next(event for event in history if event["LogicalResourceId"] == resource.logical_id)
    return bool(MISSING_CODE_PATTERN.search(last.get("ResourceStatusReason", "")))


def _find_vanished_member_resources(account: Account, member_stack_id: str) -> Iterator[StackResource]:
    """Yield a member's instance and network interface if they are gone, and their rollback has failed."""
    for resource in list_resources(account, member_stack_id):
        if (
            resource.has_failed_update
            and _is_gone(account, resource)
            and _has_failed_in_rollback(account, resource)
        ):
            yield resource


def _is_gone(account: Account, resource: StackResource) -> bool:
    """Return whether EC2 confirms that an instance is terminated, or that a network interface is deleted."""
    ec2 = account.client("ec2")
    ids = [resource.physical_id]
    with denials.skip_on_error("check whether a member's instance and network interface still exist"):
        if resource.type == INSTANCE_TYPE:
            return instance_power.are_terminated(ec2, ids)
        if resource.type == INTERFACE_TYPE:
            filters = [{"Name": "network-interface-id", "Values": ids}]
            return not any(paginate(ec2, "describe_network_interfaces", "NetworkInterfaces", Filters=filters))
    return False


def _has_failed_in_rollback(account: Account, resource: StackResource) -> bool:
    """Return whether a failed resource has last failed in a rollback. AWS refuses to skip any other resource."""
    history = iter_stack_events(account.client("cloudformation"), resource.stack_id)
    earlier = dropwhile(lambda event: event["LogicalResourceId"] != resource.logical_id, history)
    stack_event = next(filter(events.is_stack_event, earlier), None)
    return stack_event is not None and StackStatus(stack_event["ResourceStatus"]).is_in_rollback
