"""Format and parse snapshot names, such as ``last-20261220T155503Z-r42-etcd-1``.

The bucket expires old snapshots whose names start with a timestamp. The prefix ``last-`` therefore keeps the final
snapshot of a cluster forever.
"""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, datetime
from typing import NamedTuple

_FINAL_PREFIX, _TIME_FORMAT = "last-", "%Y%m%dT%H%M%SZ"
_SPLIT_PREFIX = f"{_FINAL_PREFIX}split-"
_TIMESTAMP_PATTERN = re.compile(rf"({_FINAL_PREFIX})?([0-9]{{8}}T[0-9]{{6}}Z)-")
_SNAPSHOT_NAME_PATTERN = re.compile(rf"{_TIMESTAMP_PATTERN.pattern}r([0-9]+)-")


class SnapshotName(NamedTuple):
    """The information that is encoded in a snapshot's name."""

    is_final: bool
    """Whether this is the final snapshot of a cluster. Later snapshots belong to a different cluster."""
    time: datetime
    revision: int
    """A revision that the snapshot is known to contain."""


def format_name_prefix(now: float, *, last: bool) -> str:
    """Format the timestamp with which a snapshot's name starts, such as ``20261220T155503Z``.

    ``now`` is in seconds since the epoch. If ``last`` is true, the timestamp gets the prefix ``last-``, which marks
    the final snapshot of a cluster. The rest of the name is added after the member has reported its revision.
    """
    return (_FINAL_PREFIX if last else "") + datetime.fromtimestamp(now, UTC).strftime(_TIME_FORMAT)


def format_split_name_prefix(now: float) -> str:
    """Format the start of the name under which a diverged member's database is saved. Such a file never expires."""
    return _SPLIT_PREFIX + format_name_prefix(now, last=False)


def is_split_snapshot(uri: str) -> bool:
    """Return whether a snapshot has the data of a diverged member, so that it never counts as the newest one."""
    return uri.rpartition("/")[2].startswith(_SPLIT_PREFIX)


def format_name(prefix: str, revision: int, member: str) -> str:
    """Format the full name of a snapshot from its prefix, its revision and the member's name.

    The name of a foreign member can contain any character. A slash would put the snapshot into another folder.
    """
    return f"{prefix}-r{revision}-{re.sub(r'[^A-Za-z0-9_.-]', '_', member)}"


def parse_name(uri: str) -> SnapshotName | None:
    """Parse the snapshot name at the end of an S3 URI or key. Return None if the name has another format."""
    if match := _SNAPSHOT_NAME_PATTERN.match(uri.rpartition("/")[2]):
        with suppress(ValueError):  # The digits are not a valid date.
            time = datetime.strptime(match[2], _TIME_FORMAT).replace(tzinfo=UTC)
            return SnapshotName(bool(match[1]), time, int(match[3]))
    return None


def extract_timestamp(uri: str) -> str | None:
    """Return the timestamp at the start of a snapshot's file name, or None if the name has no timestamp.

    The timestamp is a string that sorts chronologically.

    Unlike ``parse_name``, this function accepts a name without a revision, like ``20261220T155503Z-manual.db``. The
    stack has not written such a file, so only a restore that the user asks for may choose it. A repair must use
    ``parse_name``.
    """
    match = _TIMESTAMP_PATTERN.match(uri.rpartition("/")[2])
    return match[2] if match else None
