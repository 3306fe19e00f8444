"""Delete a cluster's stack: check that it is safe, ask for confirmation, and retry what has failed."""

from __future__ import annotations

from argparse import Namespace

from rich.console import Console

from etcd_resize.aws import parse_tags
from etcd_resize.model.report import HealthReport
from etcd_resize.model.text import format_command
from etcd_resize.planning.health.assessment import assess_cluster
from etcd_resize_cli.cloud import denials, instance_power, networks, snapshots
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stack_watcher import StackWatcher
from etcd_resize_cli.cloud.stacks import Stack, get_cluster_stack, require_deletable
from etcd_resize_cli.deletion import last_snapshot, leftover_records
from etcd_resize_cli.deployment import failure_report, hcl, release_template, replacement, service_roles
from etcd_resize_cli.diagnosis import members, summary
from etcd_resize_cli.errors import CommandError, format_global_options
from etcd_resize_cli.prompt import confirm_with_stack_name
from etcd_resize_cli.repair import cluster_repair, member_stacks, snapshot_copies

PARAMETERS_OMITTED_FROM_RESTORE = snapshot_copies.NON_TRANSFERABLE_PARAMETERS - {
    *networks.VPC_SPECIFIC_PARAMETERS,
    "SnapshotCopyBucket",
}
"""The parameters of a deleted stack that do not apply to a new stack in the same VPC."""


def delete_cluster(account: Account, name: str, arguments: Namespace, console: Console) -> None:
    """Delete the stack after confirmation, and print the command that recreates the cluster from a snapshot.

    The provider Lambda function takes a last snapshot during the deletion. ``--without-snapshot`` forces the
    deletion of a stack that can take no snapshot.
    """
    stack = require_deletable(get_cluster_stack(account, name))
    shares_s3_endpoint = stack.parameters.get("RouteTableIds")
    bucket = stack.outputs.get("SnapshotsBucket", "with the snapshots")
    health, obstacle = last_snapshot.fetch_health_and_final_snapshot_blocker(account, stack)
    _require_safe_deletion(stack, health, "" if arguments.without_snapshot else obstacle)

    def try_snapshot() -> str:
        """Take a trial snapshot. Return the error message, or an empty string on success."""
        with console.status("taking a trial snapshot before the deletion"):
            return last_snapshot.take_trial_snapshot(account, stack)

    can_take_snapshot = health.has_quorum and not obstacle
    if arguments.without_snapshot and can_take_snapshot and not try_snapshot():
        raise CommandError(
            "--without-snapshot is only for a stack that can take no snapshot, or whose deletion has failed: run"
            " etcd-resize delete"
        )
    remaining_voters = ", ".join(summary.list_foreign_voters(health))
    bucket_fate = (
        "stays, but it will have no last snapshot."
        if arguments.without_snapshot
        else summary.describe_whether_deletion_takes_snapshot(health)
    )
    console.print(
        (
            f"This deletes the stack {name}, its members and their data.\nThe bucket {bucket} {bucket_fate}"
            if stack.was_created
            else f"This deletes what is left of {name}, whose first deploy failed."
        )
        + (
            "\nThe last cluster in the VPC deletes the S3 endpoint that clusters share."
            if shares_s3_endpoint
            else ""
        )
        + (f"\nThe cluster keeps running on {remaining_voters}." if remaining_voters else "")
        + (f"\n{hcl.TERRAFORM_DELETE_WARNING}" if stack.parameters.get(hcl.MANAGED_BY_PARAMETER) else ""),
    )
    if not arguments.yes:
        confirm_with_stack_name(name, "delete it", "nothing was deleted")
    if can_take_snapshot and not arguments.without_snapshot:
        _require_safe_deletion(stack, health, try_snapshot())
    _delete_stack(account, stack, console, force=arguments.without_snapshot)
    _print_restore_command(account, stack, format_global_options(arguments))


def _delete_stack(account: Account, stack: Stack, console: Console, *, force: bool) -> None:
    """Delete the stack, or raise CommandError. With ``force``, the instances go even if the functions refuse."""
    client = account.client("cloudformation")
    if force:
        instance_power.disable_instance_protection(
            account.client("ec2"), members.list_owned_instance_ids(account, stack)
        )
    role_option = service_roles.choose_role_argument_for_stack_deletion(account, stack, console)

    def try_delete(mode: str = "STANDARD") -> bool:
        watcher = StackWatcher(account, stack, console)
        client.delete_stack(StackName=stack.id, DeletionMode=mode, **role_option)
        is_complete = watcher.wait_for_completion() == "DELETE_COMPLETE"
        if not is_complete and members.list_owned_instance_ids(account, stack):
            return False
        had_records = leftover_records.delete_leftover_records(account, stack, console)
        # The records have kept the hosted zone from being deleted, and a forced deletion would leave it behind.
        return is_complete or (had_records and try_delete(mode))

    deleted = try_delete() or (member_stacks.delete_orphaned_member_stacks(account, stack) and try_delete())
    remaining = [] if deleted else members.list_owned_instance_ids(account, stack)
    if remaining and (force or _has_stack_accepted_deletion(account, stack)):
        # CloudFormation forgets an instance that it could not delete after a rollback.
        with console.status(f"terminating {', '.join(remaining)}, which CloudFormation has left running"):
            cluster_repair.delete_orphaned_instances_and_their_stacks(account, stack, remaining)
        leftover_records.delete_leftover_records(account, stack, console)
        deleted = try_delete()
    if not deleted and force:
        member_stacks.delete_orphaned_member_stacks(account, stack, include_owned=True)
        deleted = try_delete("FORCE_DELETE_STACK")
    if not deleted:
        raise CommandError(failure_report.explain_last_failure(account, stack.id))


def _has_stack_accepted_deletion(account: Account, stack: Stack) -> bool:
    """Return whether the provider function has agreed to the deletion, and so has taken the last snapshot."""
    state = replacement.try_read_state(account, stack)
    return bool(state and state.deleting and state.stack_id == stack.id)


def _require_safe_deletion(stack: Stack, health: HealthReport, obstacle: str) -> None:
    """Raise CommandError if the stack cannot be deleted safely.

    A deletion is unsafe if members of other stacks would lose their quorum, or if no last snapshot can be taken.

    ``obstacle`` is the reason why the last snapshot cannot be taken, or empty. An unsafe deletion would fail
    halfway, after CloudFormation has deleted the Lambda functions that a retry needs.
    """
    foreign_members = summary.list_foreign_voters(health)
    has_own_voters = any(voter.is_own for voter in assess_cluster(health).voters)
    if foreign_members and has_own_voters and not stack.parameters.get("ExistingEndpoints"):
        raise CommandError(
            f"nothing was deleted, because {', '.join(foreign_members)} would lose the quorum: first delete the"
            " stack of these members, or run etcdctl member remove for each of them. To leave the cluster to them"
            " instead, see docs/guides/migrating.md#move-a-cluster-out-of-a-stack"
        )
    if obstacle:
        raise CommandError(
            f"nothing was deleted, because the functions cannot take a last snapshot: {obstacle}. To delete the stack"
            " all the same, add --without-snapshot"
        )


def _list_restore_options(stack: Stack) -> list[str]:
    """Return the options that give a new stack the tags and the SNS topics of this one.

    ``--tag`` has no notation for a name with an equals sign, so such a tag is left out.
    """
    tags = [f"--tag={name}={value}" for name, value in parse_tags(stack.options).items() if "=" not in name]
    return [*tags, *(f"--notification-arn={topic}" for topic in stack.options.get("NotificationARNs", ()))]


def _print_restore_command(account: Account, stack: Stack, options: str) -> None:
    """Print the command that recreates a deleted stack from its newest snapshot.

    After the deletion, ``etcd-resize snapshot --list`` can no longer find the snapshots.
    """
    with denials.skip_on_error("find the newest snapshot", CommandError):
        if uris := [*snapshots.list_snapshots(account, stack)]:
            restore_arguments = format_command(
                uris[-1],
                *release_template.list_non_default_parameters(
                    stack.parameters, PARAMETERS_OMITTED_FROM_RESTORE
                ),
                *_list_restore_options(stack),
            )
            command = " ".join(filter(None, ("etcd-resize", options, "restore", restore_arguments)))
            print(f"This creates the cluster again from its newest snapshot:\n{command}")
