"""Define the subcommand ``etcd-resize status``."""

from __future__ import annotations

import argparse
import json
from concurrent.futures import ThreadPoolExecutor

from etcd_resize.model.plan import CHECK_STATUS_REMEDY
from etcd_resize_cli.cloud import config_folder, stacks
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import (
    get_cluster_stack,
)
from etcd_resize_cli.deployment import (
    failure_report,
    release_template,
)
from etcd_resize_cli.diagnosis import (
    findings,
    prefixes,
    situations,
    summary,
)
from etcd_resize_cli.diagnosis.command_history import CommandHistory
from etcd_resize_cli.diagnosis.findings import Situation
from etcd_resize_cli.diagnosis.zones.findings import format_with_command
from etcd_resize_cli.errors import format_global_options


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``etcd-resize status``."""
    parser.add_argument("--json", action="store_true", help="print the health report as JSON")
    parser.add_argument(
        "--parameters", action="store_true", help="print the parameters that differ from their defaults"
    )
    parser.add_argument(
        "--by-prefix",
        action="store_true",
        help="show the space that each key prefix uses, the largest first",
    )


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Print the cluster's health, its members and the command to run next. Return 1 unless it is healthy.

    The options ``--json``, ``--parameters`` and ``--by-prefix`` print other views instead.
    """
    if arguments.parameters:
        changed = release_template.list_non_default_parameters(
            get_cluster_stack(account, name).parameters, ()
        )
        print(
            json.dumps(dict(word.split("=", 1) for word in changed)) if arguments.json else "\n".join(changed)
        )
        return 0
    if arguments.by_prefix:
        prefixes.print_prefix_usage(account, get_cluster_stack(account, name), as_json=arguments.json)
        return 0
    if arguments.json:
        health = situations.fetch_json_status_report(account, get_cluster_stack(account, name))
        print(json.dumps(health, indent=2))
        return 0 if summary.is_cluster_healthy(health) else 1
    stack = stacks.get_stack(account, name)
    with ThreadPoolExecutor() as pool:
        type_check = pool.submit(stacks.require_cluster_stack, account, stack)
        try:
            situation, failures = situations.observe_stack(account, stack)
        finally:
            type_check.result()  # If the stack is not a cluster, that explains any other error.
    print(
        summary.format_health_headline(name, situation.report)
        if stack.has_cluster
        else f"{name} has no cluster now."
    )
    if change := summary.describe_running_or_failed_stack_operation(stack.status):
        print(change)
    if summary.is_failed_status(stack.status):
        print(failure_report.format_failures(failures).removesuffix(f": {CHECK_STATUS_REMEDY}"))
    if stack.has_cluster:
        print("", *summary.format_member_table(situation.report, situation.instances), sep="\n")
        notes = (
            summary.format_snapshot_copy_age(situation.report),
            summary.format_patch_release_notice(situation.report),
        )
        for text in filter(None, (*notes, summary.format_outdated_members_notice(stack.outputs))):
            print(f"\n{text}")
    return print_problems_and_advice(account, name, situation, arguments)


def print_problems_and_advice(
    account: Account, name: str, situation: Situation, arguments: argparse.Namespace
) -> int:
    """Print the cluster's problems and the command to run next. Return 0 if the cluster is healthy, or else 1.

    If the suggested command was run recently and did not help, print its outcome instead of suggesting it again.
    """
    problems = findings.diagnose_problems(situation)
    for problem in problems:
        print(f"\n{problem}")
    if warning := situation.layout_warning:
        fix = findings.choose_next_command([warning], format_global_options(arguments))
        print(f"\nWarning: {format_with_command(warning, fix)}")
    if failed_attempt := CommandHistory(
        config_folder.get_config_folder(account, name)
    ).record_problems_and_describe_failed_fix(problems):
        print(f"\n{failed_attempt}")
    elif command := findings.choose_next_command(problems, format_global_options(arguments)):
        print(f"\nNext: {command}")
    return 0 if summary.is_cluster_healthy(situation.report) else 1
