"""Delete the members' nested stacks that CloudFormation has failed to delete."""

from __future__ import annotations

from typing import Any

from etcd_resize.aws import paginate
from etcd_resize.aws.queries import list_stack_resources
from etcd_resize.model.aws.stack_description import is_nested_stack, parse_stack_name
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize_cli.cloud.cloudformation.retained_resources import build_retain_option
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, get_stack
from etcd_resize_cli.cloud.ec2.instance_power import is_protection_enabled
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.stack_watcher import StackWatcher
from etcd_resize_cli.diagnosis.members import list_owned_instance_ids


def delete_orphaned_member_stacks(
    account: Account, stack: Stack, *, include_owned: bool = False, include_watch: bool = False
) -> bool:
    """Delete the member stacks that a rollback could not delete, and return whether there were any to delete.

    This also deletes their instances, network interfaces and DNS records. These stacks are no longer resources of
    the parent stack, but they block its deletion. A stack is skipped while its instance has termination protection,
    because its member may still vote. With ``include_owned``, also delete the member stacks that the parent still
    owns and failed to delete. Its stack ``Watch`` also needs ``include_watch``, because a forced deletion of that
    stack can leave log groups behind.
    """
    client = account.client("cloudformation")
    ec2 = account.client("ec2")
    unprotected_stacks = [
        nested
        for nested in _find_member_stacks_that_failed_to_delete(
            client, stack, include_owned=include_owned, include_watch=include_watch
        )
        if not any(
            is_protection_enabled(ec2, instance, "DisableApiTermination")
            for instance in list_owned_instance_ids(account, stack, parse_stack_name(nested))
        )
    ]

    for nested in unprotected_stacks:
        options_by_mode = {"STANDARD": build_retain_option(account, stack, nested), "FORCE_DELETE_STACK": {}}
        for mode, options in options_by_mode.items():
            watcher = StackWatcher(account, get_stack(account, nested))
            client.delete_stack(StackName=nested, DeletionMode=mode, **options)
            if watcher.wait_for_completion() == StackStatus.DELETE_COMPLETE:
                break

    return bool(unprotected_stacks)


def has_member_without_function(account: Account, stack: Stack) -> bool:
    """Return whether the deletion of a member stack would send an event to a function that is gone.

    A parent cannot retain the resources of its nested stacks, so these must be deleted first.
    """
    failed = _find_member_stacks_that_failed_to_delete(
        account.client("cloudformation"), stack, include_owned=True
    )
    return any(build_retain_option(account, stack, nested) for nested in failed)


def _find_member_stacks_that_failed_to_delete(
    client: Any, stack: Stack, *, include_owned: bool, include_watch: bool = False
) -> list[str]:
    """Return the IDs of the stack's nested stacks whose deletion has failed.

    A nested stack that is still a resource of the parent is included only with ``include_owned``, and ``Watch`` also
    needs ``include_watch``. Those that are older than the parent were left by an earlier stack of the same name, and
    are never included.
    """
    summaries = paginate(
        client, "list_stacks", "StackSummaries", StackStatusFilter=[StackStatus.DELETE_FAILED]
    )
    failed = [
        summary["StackId"] for summary in summaries if not stack.was_created_after(summary["CreationTime"])
    ]

    excluded = {
        resource.get("PhysicalResourceId")
        for resource in list_stack_resources(client, stack.id)
        if not include_owned or (resource["LogicalResourceId"] == "Watch" and not include_watch)
    }
    return [nested for nested in failed if is_nested_stack(stack.id, nested) and nested not in excluded]
