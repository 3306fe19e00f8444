"""Print who has changed what, from the lines that the stack's functions have logged."""

from __future__ import annotations

import json
import time
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, NamedTuple

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.model.change_record import (
    CHANGE_LOG_MARKER,
    LOGGING_FUNCTIONS,
    ROLLBACK_ACTIONS,
    ChangedSetting,
    ChangeRecord,
    parse_change_record,
)
from etcd_resize.model.formats.serialization import to_dict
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
ROLLED_BACK = "rolled back"
"""The outcome that the list shows for an update that a later line has undone."""
_HEADER = ("TIME (UTC)", "ACTION", "SUBJECT", "OUTCOME", "CALLER")


class _LoggedChange(NamedTuple):
    milliseconds: int
    record: ChangeRecord


def print_changes(
    account: Account, stack: Stack, *, since: float, until: float | None, as_json: bool
) -> None:
    """Print the changes between two times, in seconds since the epoch, oldest first. ``until`` is None for now.

    If a log cannot be read, print the changes in the others, and then raise CommandError.
    """
    changes, errors = _fetch_changes(account, stack, max(since, 0), until)
    changes = _mark_rolled_back_updates(changes)
    hours = round((time.time() - since) / 3600, 2)

    if as_json:
        documents = [_build_document(change, stack) for change in changes]
        print_text(json.dumps(documents, indent=2))
    elif changes:
        rows = [_format_row(change, stack) for change in changes]
        print_text(*format_table([_HEADER, *rows]), sep="\n")
    elif not errors:
        period = f"the last {_format_period(hours)}" if until is None else "that period"
        print_to_stderr(f"The logs have no changes from {period}.")

    retention_days = stack.parameters.get("LogRetentionDays", "")
    if retention_days.isdecimal() and (kept_hours := int(retention_days) * HOURS_PER_DAY) < hours:
        print_to_stderr(
            f"Older changes are missing, because LogRetentionDays keeps the logs for {_format_period(kept_hours)}."
        )

    if errors:
        raise CommandError("\n".join(["the list of changes is incomplete:", *errors]))


def _fetch_changes(
    account: Account, stack: Stack, since: float, until: float | None
) -> tuple[list[_LoggedChange], list[str]]:
    """Search all logs at once. Return the changes by time, and a message for each log that cannot be read."""
    reads = {
        name: start_read(_search_log, account, stack, suffix, since, until)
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


def _search_log(
    account: Account, stack: Stack, function: str, since: float, until: float | None
) -> list[_LoggedChange]:
    """Return the changes that one function has logged between two times, in seconds since the epoch."""
    query: dict[str, Any] = {"filterPattern": CHANGE_LOG_MARKER}
    if until is not None:
        query["endTime"] = int(until * 1000)

    changes = []
    for event in fetch_log_events(account, stack, function, since, **query):
        message = LOG_PREFIX_PATTERN.sub("", event["message"])
        if record := parse_change_record(message):
            changes.append(_LoggedChange(event["timestamp"], record))
    return changes


def _mark_rolled_back_updates(changes: list[_LoggedChange]) -> list[_LoggedChange]:
    """Return the changes with the outcome ``ROLLED_BACK`` for each update that a rollback has undone."""
    marked = list(changes)
    last_updates: dict[tuple[str, str], int] = {}

    for index, (_, record) in enumerate(changes):
        if record.action in ROLLBACK_ACTIONS:
            last_updates[record.stack, ROLLBACK_ACTIONS[record.action]] = index
        elif (record.stack, record.action) in last_updates:
            update_index = last_updates.pop((record.stack, record.action))
            milliseconds, update = changes[update_index]
            if update.subject == record.subject:
                marked[update_index] = _LoggedChange(milliseconds, replace(update, outcome=ROLLED_BACK))

    return marked


def _build_document(change: _LoggedChange, stack: Stack) -> dict[str, Any]:
    """Return the JSON object of a change."""
    timestamp = datetime.fromtimestamp(change.milliseconds / 1000, UTC)
    return {
        "time": f"{timestamp:%Y-%m-%dT%H:%M:%SZ}",
        **to_dict(change.record),
        "stack": change.record.stack or stack.name,
    }


def _format_row(change: _LoggedChange, stack: Stack) -> tuple[str, ...]:
    """Return the cells of a change. A name is quoted if it could pass for several cells."""
    record = change.record
    timestamp = datetime.fromtimestamp(change.milliseconds / 1000, UTC)

    settings = ", ".join(map(_format_setting, record.settings))
    subject = settings or format_name(record.subject) or "-"
    if record.stack not in {"", stack.name}:
        subject += f" (stack {format_name(record.stack)})"

    return f"{timestamp:%Y-%m-%d %H:%M:%S}", record.action, subject, record.outcome, record.caller


def _format_setting(setting: ChangedSetting) -> str:
    """Return the name of a setting, followed by its old and new value if the log has them."""
    if setting.old is None or setting.new is None:
        return format_name(setting.name)

    old, new = (format_name(value) or "''" for value in (setting.old, setting.new))
    return f"{format_name(setting.name)} {old} -> {new}"


def _format_period(hours: float) -> str:
    count, unit = (hours, "hour") if hours % HOURS_PER_DAY else (hours / HOURS_PER_DAY, "day")
    return f"{count:g} {unit}{'' if count == 1 else 's'}"
