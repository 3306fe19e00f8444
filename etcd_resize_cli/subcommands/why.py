"""Define the subcommand ``etcd-resize why``."""

from __future__ import annotations

import argparse

from etcd_resize.model.aws.stack_status import Phase, StackStatus, WayOut
from etcd_resize_cli.cloud.cloudformation.releases import describe_old_stack
from etcd_resize_cli.cloud.cloudformation.stack_failures import (
    find_recent_failures,
    has_operation_after_failures,
)
from etcd_resize_cli.cloud.cloudformation.stack_kinds import StackKind
from etcd_resize_cli.cloud.cloudformation.stacks import (
    Stack,
    describe_foreign_stack,
    describe_missing_stack,
    find_stack,
    get_identified_stack,
    identify_stack,
)
from etcd_resize_cli.cloud.cloudformation.ways_out import describe_disabled_rollback
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.background import start_read
from etcd_resize_cli.deployment.messages import failure_report
from etcd_resize_cli.deployment.unknown_parameters import warn_about_unknown_parameters
from etcd_resize_cli.diagnosis.checks.stack_status import FINDINGS_BY_WAY_OUT
from etcd_resize_cli.diagnosis.leftovers import list_leftovers_of_deleted_cluster
from etcd_resize_cli.diagnosis.output.member_logs import describe_logs_of_failure
from etcd_resize_cli.diagnosis.output.next_step import fetch_advice
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.manual.topics import format_reading_hints
from etcd_resize_cli.subcommands.inputs import read_global_options
from etcd_resize_cli.terminal.output import print_text

MAX_SEARCHED_OPERATIONS = 10
"""How many successful operations end the search for a failure. Each page of a stack's history takes a request."""


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Print the error messages of the stack's last failed operation, and what to do about them."""
    options = read_global_options(arguments)
    if (stack := find_stack(account, name)) is None:
        warn_about_unknown_parameters(options, name, account.region, None)
        raise CommandError(
            f"{describe_missing_stack(account, name)}\nIf sam has refused to create the stack, look its message up in"
            " docs/reference/errors.md"
        )

    client = account.client("cloudformation")
    max_operations = None if stack.status.has_failed else MAX_SEARCHED_OPERATIONS
    get_failures = start_read(find_recent_failures, client, name, max_operations)
    with denials.skip_on_error("check whose template the stack has"):
        stack = identify_stack(account, stack)
    warn_about_unknown_parameters(options, stack.name, account.region, stack)

    failures = get_failures()
    no_failure_text = "Nothing has failed."
    if failures is None:
        failures = []
        no_failure_text = f"Nothing has failed in the last {MAX_SEARCHED_OPERATIONS} changes."

    if stack.status.phase == Phase.SUCCEEDED and has_operation_after_failures(client, name, failures):
        print_text("A later change has succeeded, so this failure is resolved:")
    report = (
        failure_report.explain_failures(account, failures, stack.status, kind=stack.kind) or no_failure_text
    )
    details = (
        failure_report.explain_cancelled_update(account, stack, failures),
        describe_logs_of_failure(account, stack, failures),
        _describe_way_out(account, stack),
    )
    report = "\n".join([report, *filter(None, details)])
    if failures and stack.kind in {StackKind.PARENT, StackKind.OWN_TEMPLATE}:
        report += f"\n\nNote that {describe_foreign_stack(stack)}"
    # CloudFormation can reject the update of such a stack before any function runs, and even without an event.
    for old_name in _list_old_stacks(account, stack):
        report += f"\n\nNote that {describe_old_stack(old_name)}"
    print_text(report, *format_reading_hints(report), sep="\n")
    if failures and (boundary_notice := failure_report.describe_missing_boundary(stack)):
        print_text(boundary_notice)
    if stack.status.is_creation_rolled_back:
        _print_retained_data(account, stack)

    known_stack = stack if _can_be_diagnosed(stack) else None
    if advice := fetch_advice(account, name, options.format_target(), printed=report, stack=known_stack):
        print_text(f"\n{advice}")
    return 0


def _print_retained_data(account: Account, stack: Stack) -> None:
    """Print what the rollback of a creation has left, which is an empty bucket or a last snapshot."""
    if bucket_notice := failure_report.describe_leftover_bucket(account, stack.id):
        print_text(bucket_notice)
    if snapshot_notice := failure_report.describe_last_snapshot(account, stack.id):
        print_text(snapshot_notice)


def _can_be_diagnosed(stack: Stack) -> bool:
    """Return whether the stack is known to have the template of a release that this command can diagnose."""
    is_project = stack.kind in {StackKind.PROJECT, StackKind.NESTED}
    return is_project and stack.has_readable_report and stack.status != StackStatus.REVIEW_IN_PROGRESS


def _list_old_stacks(account: Account, stack: Stack) -> list[str]:
    """Return the names of those among a stack and its nested clusters that are older than the previous release."""
    nested = (get_identified_stack(account, name) for name in stack.nested_clusters)
    return [cluster.name for cluster in (stack, *nested) if cluster and cluster.needs_previous_command]


def _describe_way_out(account: Account, stack: Stack) -> str:
    """Return the way out of the stack's status if the reasons of the failure do not name it, or an empty string."""
    way_out = stack.status.way_out
    if way_out == WayOut.ROLL_BACK:
        return f"Note that {describe_disabled_rollback(stack.root_name, is_express=stack.is_express)}"

    # The reason may advise a command that needs the functions, which the deletion has removed since.
    is_unfinished_deletion = way_out == WayOut.FINISH_DELETION and not stack.kind.is_foreign
    if is_unfinished_deletion and not list_leftovers_of_deleted_cluster(account, stack):
        return f"Now {FINDINGS_BY_WAY_OUT[WayOut.FINISH_DELETION]}"
    return ""
