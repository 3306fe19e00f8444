"""Delay the changes of Route 53 and cache DNS responses, as AWS does, while the control file `slow-dns` exists.

The file contains the number of seconds for which a change is pending. AWS documents up to 60. The playground assumes
the worst case, in which the name server sees nothing of a change until the change is in sync. Deleting the file
completes all changes at once, and writing it again empties the cache.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

CONTROL_FILE_NAME = "slow-dns"
DEFAULT_PENDING_SECONDS = 60.0
"""How long a change is pending if the control file is empty."""

Records = list[dict[str, Any]]


@dataclass(frozen=True)
class Answer:
    """The result of looking up one name and record type."""

    values: tuple[str, ...]
    ttl_seconds: int
    """How long the answer may be cached. If there are no values, the zone's SOA record determines it."""
    name_exists: bool = True


class Propagation:
    """The changes of hosted zones that have not reached the name server yet."""

    def __init__(self, control_dir: Path, clock: Callable[[], float] = time.monotonic) -> None:
        self._control_file, self._clock = control_dir / CONTROL_FILE_NAME, clock
        self._changes: dict[str, list[tuple[float, Records]]] = {}
        """The deadline of each change and the records before that change, by zone ID, with the oldest first."""

    def compute_deadline(self) -> float:
        """Return the time at which a change that is submitted now will be in sync."""
        try:
            text = self._control_file.read_text(encoding="utf-8")
        except FileNotFoundError:
            return self._clock()
        return self._clock() + float(text.strip() or DEFAULT_PENDING_SECONDS)

    def is_pending(self, deadline: float) -> bool:
        """Return whether the change with this deadline is still pending."""
        return self._clock() < deadline and self._control_file.exists()

    def begin_change(self, zone: str, previous_records: Records) -> float:
        """Keep serving a zone's previous records while its next change is pending, and return the deadline."""
        deadline = self.compute_deadline()
        self._changes[zone] = [*self._list_pending_changes(zone), (deadline, [*previous_records])]
        return deadline

    def get_served_records(self, zone: str, latest_records: Records) -> Records:
        """Return the records of a zone without its pending changes."""
        return next((records for _, records in self._list_pending_changes(zone)), latest_records)

    def _list_pending_changes(self, zone: str) -> list[tuple[float, Records]]:
        return [change for change in self._changes.get(zone, []) if self.is_pending(change[0])]


class AnswerCache:
    """The cache of the VPC's resolver, which keeps both records and misses (RFC 2308) until their TTL expires."""

    def __init__(
        self,
        look_up: Callable[[str, str], Answer | None],
        control_dir: Path,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._look_up, self._control_file, self._clock = look_up, control_dir / CONTROL_FILE_NAME, clock
        self._lock = threading.Lock()
        self._entries: dict[tuple[str, str], tuple[float, Answer]] = {}
        """The expiry time and the answer, by name and record type."""
        self._control_file_time = 0

    def look_up(self, name: str, record_type: str) -> Answer | None:
        """Return the cached answer with its remaining TTL, or a new one. Return None if no zone has the name."""
        try:
            control_file_time = self._control_file.stat().st_mtime_ns
        except FileNotFoundError:
            return self._look_up(name, record_type)
        with self._lock:
            if control_file_time != self._control_file_time:
                self._entries, self._control_file_time = {}, control_file_time
            now = self._clock()
            expiry, answer = self._entries.get((name, record_type), (now, None))
            if answer and now < expiry:
                return replace(answer, ttl_seconds=math.floor(expiry - now))
            if answer := self._look_up(name, record_type):
                self._entries[name, record_type] = (now + answer.ttl_seconds, answer)
            return answer
