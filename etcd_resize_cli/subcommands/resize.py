"""Define the subcommand ``etcd-resize resize``."""

from __future__ import annotations

import argparse

from etcd_resize.planning.health.assessment import Role, assess_cluster
from etcd_resize.planning.rules import find_members_that_block_joins
from etcd_resize_cli.cloud.cloudformation.stack_kinds import StackKind, describe_own_template
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, get_cluster_stack, require_updatable
from etcd_resize_cli.cloud.functions.invocations import fetch_health_report
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.stack_watcher import poll_until
from etcd_resize_cli.diagnosis import observation
from etcd_resize_cli.diagnosis.output import summary
from etcd_resize_cli.errors import CommandError, UpdateError
from etcd_resize_cli.subcommands.stack_changes import (
    build_changer_with_role,
    check_no_data_is_discarded,
)
from etcd_resize_cli.terminal.activity import report_activity


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Change the number of members, and leave all other parameters unchanged."""
    stack = require_updatable(get_cluster_stack(account, name))
    if stack.kind == StackKind.OWN_TEMPLATE and not stack.parameters.has_size:
        raise CommandError(describe_own_template(name, "no parameter ClusterSize"))

    current_size = stack.parameters.size
    if arguments.size > current_size:
        _require_healthy_voters(account, stack)
    changer = build_changer_with_role(account, stack, arguments)
    if arguments.size < current_size:
        check_no_data_is_discarded(changer, stack)
    description = summary.describe_resize(current_size, arguments.size)
    plan = f"{name}: ClusterSize {current_size} → {arguments.size}. {description}"
    changer.update(stack, {"ClusterSize": str(arguments.size)}, plan=plan)
    return 0


def _require_healthy_voters(account: Account, stack: Stack) -> None:
    """Wait briefly for all voting members to be healthy, and raise UpdateError if one is not.

    No new member can join while a voter is unhealthy. The stack refuses in advance only for a member that is
    certainly down, and otherwise only after the new instances have booted. The check is skipped if there is no health
    report.
    """
    down: list[str] = []

    def are_all_voters_healthy() -> bool:
        blocking = find_members_that_block_joins(assess_cluster(fetch_health_report(account, stack)))
        # The update itself deals with a learner, and with a member that has left.
        down[:] = [member.name for member in blocking if member.role == Role.VOTER and member.reported.id]
        return not down

    # The update can proceed without a health report.
    with (
        denials.skip_on_error("check the members' health", CommandError),
        report_activity("checking the members"),
    ):
        poll_until(are_all_voters_healthy, observation.WARM_UP_SECONDS, outage_timeout=0)
    if down:
        raise UpdateError(
            f"no member can join, because these are not healthy: {', '.join(down)}. Run etcd-resize status"
        )
