"""The commands of the last hour and how they ended, so that ``status`` names none again that has not helped."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from etcd_resize.errors import Problem

SECONDS = 3600.0
"""After that, the same problem may be a new one."""
_OPTIONS = re.compile(r" --(?:stack|region|profile)[ =]\S+| --yes\b")


class Attempts:
    """A file in the user's folder of a stack. If it cannot be read or written, nothing is remembered."""

    def __init__(self, folder: Path) -> None:
        self._file = folder / "attempts.json"
        self._advised: list[str] = []
        """The kinds of the problems for which ``status`` has last named a command."""
        self._runs: dict[str, Any] = {}
        with suppress(OSError, ValueError, TypeError):
            self._advised, runs = json.loads(self._file.read_text(encoding="utf-8"))
            self._runs = {line: (at, *rest) for line, (at, *rest) in runs if time.time() - at < SECONDS}

    def note(self, typed: Sequence[str], error: str = "") -> None:
        """Remember that a command line has begun, or has ended with an ``error``."""
        command = _OPTIONS.sub("", " ".join(("etcd-resize", *typed)))
        self._write(self._advised, {**self._runs, command: (time.time(), error, self._advised)})

    def in_vain(self, problems: Sequence[Problem]) -> str:
        """What the next command for these problems ran into; empty if it was not run, or for other problems."""
        command = next((problem.command for problem in problems if problem.command), "")
        advised = sorted(problem.kind for problem in problems if problem.command == command)
        runs = self._runs if command else {}
        self._write(advised, runs)
        parts = command.split(" && ")
        for part in filter(runs.__contains__, parts):
            at, error, before = runs[part]
            if error or (before == advised and part == parts[-1]):
                ran = f"{part} was run at {time.strftime('%H:%M', time.localtime(at))}, and has not changed this."
                cause = f"It ended with:\n{error}" if error else "etcd-resize logs may show why."
                return f"{ran} {cause}\nWhen the cause is corrected, run it again."
        return ""

    def _write(self, advised: Sequence[str], runs: dict[str, Any]) -> None:
        with suppress(OSError):
            self._file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._file.write_text(json.dumps([advised, [*runs.items()]]), encoding="utf-8")
