"""Define the log lines from which ``etcd-resize logs --changes`` lists who has changed what.

Other releases read these lines, so the marker and the JSON keys must never change. Every reader of the account can see
them, so they have no key, prefix or value from etcd, and no password. For that reason, they have no error message
either.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from enum import StrEnum

from etcd_resize.errors import MalformedRecord
from etcd_resize.model.formats.serialization import from_dict, to_json

CHANGE_LOG_MARKER = "etcd_resize_change"
"""The word with which the message of a ``ChangeRecord`` begins, and by which CloudWatch filters the lines."""
LOGGING_FUNCTIONS = {"provider": "resize", "maintenance": "upkeep", "health": "health"}
"""The functions that log their changes. Each maps its entry point to the suffix of its physical name."""
CALLER_KEY = "caller"
"""The key of an event under which the command states the ARN of its IAM identity."""
UNKNOWN_CALLER = "unknown"

UPDATE_SETTINGS = "update settings"
BEGIN_REPLACEMENT = "begin replacement"
ROLLBACK_ACTIONS = {UPDATE_SETTINGS: "roll back settings", BEGIN_REPLACEMENT: "roll back replacement"}
"""The actions with which a stack update begins. Each maps to the action that undoes it."""


class Outcome(StrEnum):
    """How a change has ended."""

    DONE = "done"
    REFUSED = "refused"
    """Nothing was changed."""
    FAILED = "failed"
    """The change is not known to be complete. It may have taken effect, wholly or in part."""


@dataclass(frozen=True)
class ChangedSetting:
    """A property of ``Custom::EtcdSettings`` that an update changes. The values are None if they are not shown."""

    name: str
    old: str | None = None
    new: str | None = None


@dataclass(frozen=True)
class ChangeRecord:
    """One change, or one attempt at it."""

    action: str
    subject: str
    outcome: str
    caller: str
    stack: str = ""
    """The name of the changed stack, if the event has it. Several stacks can share the provider function."""
    settings: tuple[ChangedSetting, ...] = ()
    """The settings that change. The subject repeats their names for release 0.21, which ignores this key."""


def format_change_record(record: ChangeRecord) -> str:
    """Serialize a record to one line of ASCII for the log."""
    return f"{CHANGE_LOG_MARKER} {to_json(record)}"


def parse_change_record(message: str) -> ChangeRecord | None:
    """Deserialize a logged message, or return None unless the whole message is a record.

    Another message can quote a user's text that looks like a record.
    """
    match = re.fullmatch(rf"{CHANGE_LOG_MARKER} (.*)", message.rstrip())
    if not match:
        return None

    try:
        return from_dict(ChangeRecord, json.loads(match[1]))
    except (ValueError, MalformedRecord):
        return None
