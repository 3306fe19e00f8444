"""Writes and reads the name of a snapshot, like ``last-20261220T155503Z-r42-etcd-1``.

The bucket deletes old snapshots whose names begin with the time, so ``last-`` keeps a cluster's last one for ever.
"""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, datetime
from typing import NamedTuple

_LAST, _TIME = "last-", "%Y%m%dT%H%M%SZ"
_TIMESTAMPED = re.compile(rf"({_LAST})?([0-9]{{8}}T[0-9]{{6}}Z)-")
_NAME = re.compile(rf"{_TIMESTAMPED.pattern}r([0-9]+)-")


class SnapshotName(NamedTuple):
    """What a name tells."""

    is_last: bool
    """After it comes another cluster."""
    time: datetime
    revision: int
    """The snapshot contains it."""


def beginning(now: float, *, last: bool) -> str:
    """The part that is known before the member is asked. ``now``: in seconds since the epoch."""
    return (_LAST if last else "") + datetime.fromtimestamp(now, UTC).strftime(_TIME)


def complete(begin: str, revision: int, member: str) -> str:
    """The whole name."""
    return f"{begin}-r{revision}-{member}"


def parse(uri: str) -> SnapshotName | None:
    """The name at the end of a URI or a key; None if a user has named the file."""
    if match := _NAME.match(uri.rpartition("/")[2]):
        with suppress(ValueError):  # no date
            time = datetime.strptime(match[2], _TIME).replace(tzinfo=UTC)
            return SnapshotName(bool(match[1]), time, int(match[3]))
    return None


def extract_timestamp(uri: str) -> str | None:
    """Return the timestamp with which a file's name begins, as text that sorts by time, or None if it has none.

    Unlike ``parse``, this accepts a name without a revision, like ``20261220T155503Z-manual.db``. The stack has not
    written such a file, so only a restore that the user asks for may choose it. A repair must use ``parse``.
    """
    match = _TIMESTAMPED.match(uri.rpartition("/")[2])
    return match[2] if match else None
