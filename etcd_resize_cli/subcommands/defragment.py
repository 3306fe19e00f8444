"""Define the subcommand ``etcd-resize defragment``."""

from __future__ import annotations

import argparse
from dataclasses import replace

from etcd_resize.model.maintenance.maintenance_operations import CompactAndDefragment, DefragmentAll
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, get_project_stack
from etcd_resize_cli.cloud.functions.invocations import fetch_health_report, request_snapshot, send_request
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.confirmation.prompt import Prompt
from etcd_resize_cli.diagnosis.actions import COMPACT, DEFRAGMENT
from etcd_resize_cli.diagnosis.output import summary
from etcd_resize_cli.diagnosis.output.next_step import fetch_advice
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.subcommands.inputs import read_global_options
from etcd_resize_cli.subcommands.output import print_function_response
from etcd_resize_cli.terminal.activity import report_activity
from etcd_resize_cli.terminal.output import print_text, print_to_stderr

COMPACTION_NOTICE = (
    "This discards the history of all keys. Their current values and the leases stay.\n"
    "A snapshot saves the history first. Values that are written after it, and then overwritten or deleted, are not"
    " saved. A client that watches from an older revision must read its keys again."
)
UNSAVED_HISTORY_NOTICE = (
    "Without that snapshot, the compaction loses for good each overwritten or deleted value that no earlier snapshot"
    " has."
)


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Defragment the members one at a time, with the leader last. Warn first if their etcd version is risky."""
    stack = get_project_stack(account, name)

    warning = ""
    # The defragmentation does not need a health report.
    with denials.skip_on_error("check the members' version of etcd", CommandError):
        warning = summary.describe_defragmentation_risk(fetch_health_report(account, stack))
    if warning:
        print_to_stderr(f"Warning: {warning}")

    if arguments.compact:
        print_text(COMPACTION_NOTICE)
        prompt = Prompt(account, stack, not arguments.yes, "discard the history")
        prompt.confirm_fixed_terms()
        if not _try_to_save_history(account, stack):
            replace(prompt, action="discard the history without a snapshot").confirm_fixed_terms()

    request = CompactAndDefragment() if arguments.compact else DefragmentAll()
    with report_activity("defragmenting the members, one at a time"):
        response = send_request(account, stack, request)
    if warning:
        response.pop("Warning", None)
    print_function_response(response)

    if _is_database_full(account, stack):
        print_to_stderr("Warning: the alarm NOSPACE remains, so clients still cannot write.")
        advice = fetch_advice(
            account,
            name,
            read_global_options(arguments).format_target(),
            attempted=(COMPACT if arguments.compact else DEFRAGMENT).words,
            default_step="Next: etcd-resize status",
        )
        print_to_stderr(f"\n{advice}")

    return 0  # Even with the alarm, a snapshot that is chained to this command must run.


def _try_to_save_history(account: Account, stack: Stack) -> bool:
    """Take a snapshot, print its URI, and return True. After a failure, say what is at stake, and return False.

    A full database is an outage, so a failure must not keep the user from compacting.
    """
    try:
        with report_activity("taking a snapshot"):
            uri = request_snapshot(account, stack)
    except denials.CALL_ERRORS as error:
        denials.dismiss(error)
        print_to_stderr(f"Warning: no snapshot of the history was taken: {error}")
        print_to_stderr(UNSAVED_HISTORY_NOTICE)
        return False

    print_text(f"Snapshot: {uri}", flush=True)
    return True


def _is_database_full(account: Account, stack: Stack) -> bool:
    """Return whether etcd is known to have the alarm NOSPACE."""
    with denials.skip_on_error("check whether clients can write", CommandError):
        return bool(fetch_health_report(account, stack).select_problems("no-space"))
    return False
