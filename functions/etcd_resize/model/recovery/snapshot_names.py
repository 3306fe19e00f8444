"""Format and parse snapshot names, such as ``last-20261220T155503Z-r42-etcd-1``.

The bucket expires old snapshots whose names start with a timestamp. The prefix ``last-`` therefore keeps the final
snapshot of a cluster forever. Data that was saved without a quorum has the prefix ``last-partial-``. It may lack writes
from before the time in its name, so ``parse_name`` rejects it.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from itertools import takewhile
from typing import NamedTuple

from etcd_resize.model.formats.s3_uris import get_file_name

_FINAL_PREFIX = "last-"
_TIME_FORMAT = "%Y%m%dT%H%M%SZ"
_SPLIT_PREFIX = f"{_FINAL_PREFIX}split-"
_PARTIAL_PREFIX = f"{_FINAL_PREFIX}partial-"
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
    return get_file_name(uri).startswith(_SPLIT_PREFIX)


def format_partial_name_prefix(now: float) -> str:
    """Format the start of the name under which a member's data is saved without a quorum."""
    return _PARTIAL_PREFIX + format_name_prefix(now, last=False)


def is_partial(uri: str) -> bool:
    """Return whether a snapshot may lack writes that the cluster had acknowledged at the time in its name."""
    return get_file_name(uri).startswith(_PARTIAL_PREFIX)


def is_permanent(uri: str) -> bool:
    """Return whether a snapshot has one of the names that the stack uses to keep it from expiring."""
    return get_file_name(uri).startswith(_FINAL_PREFIX)


def format_copy_name(uri: str, revision: int, deleted_at: float) -> str:
    """Format the name of the permanent copy of a snapshot, for a deletion that has begun at ``deleted_at``.

    The copy keeps the original's time. Unless that is known to be earlier, it could pass for the deletion's own final
    snapshot, and is therefore marked as partial. An unknown time becomes the epoch.
    """
    name = parse_name(uri)
    stem = get_file_name(uri).removesuffix(".db").removeprefix(_FINAL_PREFIX)
    if name:
        return (_FINAL_PREFIX if name.time.timestamp() < int(deleted_at) else _PARTIAL_PREFIX) + stem
    return format_name(format_partial_name_prefix(extract_time(uri)), revision, "copy")


def is_same_or_copy(uri: str, original: str) -> bool:
    """Return whether a snapshot has the file name of another one, or the name that a deletion gives to its copy."""
    copy_names = (
        format_copy_name(original, extract_revision(uri), deleted_at) for deleted_at in (0, sys.maxsize)
    )
    return get_file_name(uri) in {get_file_name(original), *(f"{name}.db" for name in copy_names)}


def format_name(prefix: str, revision: int, member: str) -> str:
    """Format the full name of a snapshot from its prefix, its revision and the member's name.

    The name of a foreign member can contain any character. A slash would put the snapshot into another folder.
    """
    return f"{prefix}-r{revision}-{re.sub(r'[^A-Za-z0-9_.-]', '_', member)}"


def parse_name(uri: str) -> SnapshotName | None:
    """Parse the snapshot name at the end of an S3 URI or key. Return None if the name has another format."""
    if match := _SNAPSHOT_NAME_PATTERN.match(get_file_name(uri)):
        with suppress(ValueError):  # The digits are not a valid date.
            return SnapshotName(bool(match[1]), _parse_time(match[2]), int(match[3]))
    return None


def _parse_time(timestamp: str) -> datetime:
    return datetime.strptime(timestamp, _TIME_FORMAT).replace(tzinfo=UTC)


def extract_timestamp(uri: str) -> str | None:
    """Return the timestamp at the start of a snapshot's file name, or None if the name has no timestamp.

    The timestamp is a string that sorts chronologically.

    Unlike ``parse_name``, this function accepts a partial snapshot, and a name without a revision, like
    ``20261220T155503Z-manual.db``. Their times prove nothing, so a repair must use ``parse_name``.
    """
    match = _TIMESTAMP_PATTERN.match(get_file_name(uri).removeprefix(_PARTIAL_PREFIX))
    return match[2] if match else None


def extract_time(uri: str) -> float:
    """Return the result of ``extract_timestamp`` in seconds since the epoch, or 0 if that is no valid date."""
    with suppress(ValueError):
        return _parse_time(extract_timestamp(uri) or "").timestamp()
    return 0.0


def extract_revision(uri: str) -> int:
    """Return the revision in the name of a complete or a partial snapshot, or 0 if it has none."""
    name = parse_name(get_file_name(uri).removeprefix(_PARTIAL_PREFIX))
    return name.revision if name else 0


def choose_newest(uris: Sequence[str]) -> str:
    """Return the snapshot with the newest data. ``uris`` has at least one, in the order in which they were saved.

    That is the last one, unless it is partial. Its member may have been behind, so the revisions then decide.
    """
    partial = list(takewhile(is_partial, reversed(uris)))
    complete = uris[: len(uris) - len(partial)][-1:]
    later = [uri for uri in partial if not complete or extract_time(uri) > extract_time(complete[0])]
    # A snapshot that a user has saved from a healthy member has no revision in its name.
    rivals = partial if any(map(extract_revision, complete)) else later
    return max([*rivals, *complete], key=extract_revision)


def get_time_taken(uri: str, uploaded_at: datetime) -> datetime:
    """Return when a snapshot was taken. For a last snapshot, which can be a copy, only its name tells that."""
    has_time = is_permanent(uri) and extract_revision(uri)
    return datetime.fromtimestamp(extract_time(uri), UTC) if has_time else uploaded_at
