"""Print who has changed what, from the lines that the stack's functions have logged."""

from __future__ import annotations

import time
from datetime import UTC, datetime
from typing import NamedTuple

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.model.change_record import (
    CHANGE_LOG_MARKER,
    LOGGING_FUNCTIONS,
    ChangeRecord,
    parse_change_record,
)
from etcd_resize.model.formats.text import format_name
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.functions.function_logs import LOG_PREFIX_PATTERN, fetch_log_events
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.background import start_read
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.terminal.formatting import format_table
from etcd_resize_cli.terminal.output import print_text, print_to_stderr

HOURS_PER_DAY = 24
DEFAULT_HOURS = 30 * HOURS_PER_DAY
_HEADER = ("TIME (UTC)", "ACTION", "SUBJECT", "OUTCOME", "CALLER")


class _LoggedChange(NamedTuple):
    milliseconds: int
    record: ChangeRecord


def print_changes(account: Account, stack: Stack, hours: float) -> None:
    """Print the changes of the last ``hours``, oldest first.

    If a log cannot be read, print the changes in the others, and then raise CommandError.
    """
    changes, errors = _fetch_changes(account, stack, max(time.time() - hours * 3600, 0))
    if changes:
        rows = [_format_row(change, stack) for change in changes]
        print_text(*format_table([_HEADER, *rows]), sep="\n")
    elif not errors:
        print_to_stderr(f"The logs have no changes from the last {_format_period(hours)}.")

    retention_days = stack.parameters.get("LogRetentionDays", "")
    if retention_days.isdecimal() and (kept_hours := int(retention_days) * HOURS_PER_DAY) < hours:
        print_to_stderr(
            f"Older changes are missing, because LogRetentionDays keeps the logs for {_format_period(kept_hours)}."
        )

    if errors:
        raise CommandError("\n".join(["the list of changes is incomplete:", *errors]))


def _fetch_changes(account: Account, stack: Stack, since: float) -> tuple[list[_LoggedChange], list[str]]:
    """Search all logs at once. Return the changes by time, and a message for each log that cannot be read."""
    reads = {
        name: start_read(_search_log, account, stack, suffix, since)
        for name, suffix in LOGGING_FUNCTIONS.items()
    }

    changes = []
    errors = []
    for name, get_changes in reads.items():
        try:
            changes += get_changes()
        except (BotoCoreError, ClientError) as error:
            denials.dismiss(error)
            errors.append(f"cannot read the log of the {name} function: {error}")

    return sorted(changes, key=lambda change: change.milliseconds), errors


def _search_log(account: Account, stack: Stack, function: str, since: float) -> list[_LoggedChange]:
    """Return the changes that one function has logged since a time, in seconds since the epoch."""
    changes = []
    for event in fetch_log_events(account, stack, function, since, filterPattern=CHANGE_LOG_MARKER):
        message = LOG_PREFIX_PATTERN.sub("", event["message"])
        if record := parse_change_record(message):
            changes.append(_LoggedChange(event["timestamp"], record))
    return changes


def _format_row(change: _LoggedChange, stack: Stack) -> tuple[str, ...]:
    """Return the cells of a change. A name is quoted if it could pass for several cells."""
    record = change.record
    timestamp = datetime.fromtimestamp(change.milliseconds / 1000, UTC)

    subject = format_name(record.subject) or "-"
    if record.stack not in {"", stack.name}:
        subject += f" (stack {format_name(record.stack)})"

    return f"{timestamp:%Y-%m-%d %H:%M:%S}", record.action, subject, record.outcome, record.caller


def _format_period(hours: float) -> str:
    count, unit = (hours, "hour") if hours % HOURS_PER_DAY else (hours / HOURS_PER_DAY, "day")
    return f"{count:g} {unit}{'' if count == 1 else 's'}"
