"""Read and write the journal, a chronological log of the playground with one JSON object per line.

The local AWS writes the journal and masks all secrets. The tests and the demo read it.
"""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

SECRET_MASK = "****"  # noqa: S105 - not a secret
"""The text that CloudFormation shows in place of a secret."""
POLL_INTERVAL_SECONDS = 0.1
"""How often `Journal.follow` polls the file for new lines."""


class Journal:
    """An append-only log in a JSON Lines file, such as a playground's `journal.jsonl`."""

    def __init__(self, path: Path, clock: Callable[[], float] = time.time) -> None:
        self.path = path
        self._clock = clock
        self._lock = threading.Lock()
        self._secrets: set[str] = set()
        self._cached_records: list[dict[str, Any]] = []
        self._position = 0

    def clear(self) -> None:
        """Delete all records."""
        with self._lock:
            self.path.write_text("", encoding="utf-8")
            self._cached_records, self._position = [], 0

    def register_secrets_to_mask(self, secrets: Iterable[str]) -> None:
        """Register secret values to mask in all future records. Each one is replaced by SECRET_MASK."""
        with self._lock:
            self._secrets.update(filter(None, secrets))

    def write(self, kind: str, **fields: object) -> None:
        """Append a record that consists of `at` (seconds since the epoch), `kind` and the given fields."""
        with self._lock, self.path.open("a", encoding="utf-8") as file:
            record = {"at": round(self._clock(), 4), "kind": kind, **fields}
            line = json.dumps(record, default=str)
            for secret in self._secrets:
                line = line.replace(json.dumps(secret)[1:-1], SECRET_MASK)
            file.write(f"{line}\n")

    def read_records(self) -> list[dict[str, Any]]:
        """Return all records, oldest first.

        Only new lines are read from the file, because some callers poll ten times a second.
        """
        with self._lock:
            new_records, self._position = self._read_from_offset(self._position)
            self._cached_records += new_records
            return list(self._cached_records)

    def follow(self, *, should_stop: Callable[[], bool] = lambda: False) -> Iterator[dict[str, Any]]:
        """Yield all existing records and then each new record, until `should_stop` returns True."""
        position = 0
        while True:
            is_last_poll = should_stop()
            records, position = self._read_from_offset(position)
            yield from records
            if is_last_poll:
                return
            time.sleep(POLL_INTERVAL_SECONDS)

    def _read_from_offset(self, position: int) -> tuple[list[dict[str, Any]], int]:
        """Return the complete records after the byte offset `position`, and the offset at which they end."""
        if not self.path.exists():
            return [], position
        with self.path.open("rb") as file:
            file.seek(position)
            complete, newline, _ = file.read().rpartition(b"\n")
        return [json.loads(line) for line in complete.splitlines()], position + len(complete + newline)
