"""Define the subcommand ``etcd-resize history``."""

from __future__ import annotations

import argparse
import os
import time

from etcd_resize.planning.recovery.prefix_restore import check_prefix
from etcd_resize_cli.cloud.cloudformation.stacks import get_project_stack, require_operable
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.messages.history_texts import HistoryReport
from etcd_resize_cli.repair.restore.history import HistorySearch
from etcd_resize_cli.subcommands.inputs import read_global_options
from etcd_resize_cli.terminal.console import create_console
from etcd_resize_cli.terminal.output import print_text

MAX_HOURS = 1_000_000


def run(account: Account, name: str, arguments: argparse.Namespace) -> int:
    """Print the recent deletions, each with the command that undoes it."""
    prefix = _parse_prefix(arguments.prefix or [""])
    hours = arguments.hours
    if hours is not None and not 0 < hours <= MAX_HOURS:
        raise CommandError(f"--hours must be more than 0 and at most {MAX_HOURS:,}, like --hours 24")

    stack = get_project_stack(account, name)
    if not stack.was_created:
        require_operable(stack)

    since = time.time() - hours * 3600 if hours else None
    try:
        result = HistorySearch(account, stack, create_console(stderr=True), prefix).search(since)
    except KeyboardInterrupt as interrupt:
        raise CommandError("\ninterrupted: no key was changed") from interrupt

    # Standard output has the names of keys, so no filter adds the user's options to its commands.
    program = f"etcd-resize {read_global_options(arguments).format_target()}".rstrip()
    print_text("\n".join(HistoryReport(result, prefix, hours, program, time.time()).describe()))
    return 0


def _parse_prefix(texts: list[str]) -> bytes:
    """Return the user's prefix, which is empty for all keys."""
    if len(texts) > 1:
        raise CommandError("--prefix can be given only once: run the command for each prefix")

    prefix = os.fsencode(texts[0])
    if prefix:
        check_prefix(prefix)
    return prefix
