"""Record the commands of the last hour, so that ``status`` does not suggest one again that did not help."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from typing import Any

from etcd_resize_cli.cloud.session import config_folder
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.diagnosis.findings import Finding
from etcd_resize_cli.errors import CommandError

HISTORY_RETENTION_SECONDS = 3600.0
"""How long a run is remembered. After this time, the same problem may have a new cause."""
_IGNORED_OPTIONS_PATTERN = re.compile(
    r" --(?:stack|stack-name|region|profile|config-env|config-file)[ =]\S+| --yes\b"
)


class CommandHistory:
    """The recent commands for one stack and their errors, stored in the user's configuration folder.

    If the file cannot be read or written, nothing is remembered.
    """

    def __init__(self, folder: Path, stack_id: str = "") -> None:
        """Read the history, unless it is that of another stack than ``stack_id``, which is empty if it is unknown."""
        self._file = folder / "attempts.json"
        self._stack_id = stack_id
        self._advised_kinds: list[str] = []
        """The kinds of the problems for which ``status`` last suggested a command."""
        self._runs: dict[str, Any] = {}

        with suppress(OSError, ValueError, TypeError):
            stored_id, advised_kinds, runs = json.loads(self._file.read_text(encoding="utf-8"))
            if stack_id and stored_id and stack_id != stored_id:
                return

            self._stack_id = stack_id or stored_id
            self._advised_kinds = advised_kinds
            self._runs = {
                line: (timestamp, *rest)
                for line, (timestamp, *rest) in runs
                if time.time() - timestamp < HISTORY_RETENTION_SECONDS
            }

    def record_run(self, command_line: Sequence[str], error: str = "") -> None:
        """Record that a command line has started, or that it has ended with ``error``."""
        command = _IGNORED_OPTIONS_PATTERN.sub("", " ".join(("etcd-resize", *command_line)))
        self._save(self._advised_kinds, {**self._runs, command: (time.time(), error, self._advised_kinds)})

    def record_problems_and_describe_failed_fix(self, problems: Sequence[Finding]) -> str:
        """Return a message if the user has already tried the suggested fix for these problems, and it did not help.

        Return an empty string if the suggested command was not run recently, or if it succeeded for different
        problems. Also save the kinds of the current problems in the history file. If no problem suggests a command,
        clear the history.
        """
        command = next((problem.command for problem in problems if problem.command), "")
        problem_kinds = sorted(problem.kind for problem in problems if problem.command == command)
        runs = self._runs if command else {}
        self._save(problem_kinds, runs)

        parts = command.split(" && ")
        # A command that was run without the ones before it was bound to fail.
        for part in takewhile(runs.__contains__, parts):
            timestamp, error, previous_kinds = runs[part]
            if error or (previous_kinds == problem_kinds and part == parts[-1]):
                run_time = time.strftime("%H:%M", time.localtime(timestamp))
                outcome = f"{part} was run at {run_time}, and has not changed this."
                cause = f"It ended with:\n{error}" if error else "etcd-resize logs may show why."
                return f"{outcome} {cause}\nWhen the cause is corrected, run it again."
        return ""

    def _save(self, problem_kinds: Sequence[str], runs: dict[str, Any]) -> None:
        with suppress(OSError):
            self._file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            content = [self._stack_id, problem_kinds, list(runs.items())]
            self._file.write_text(json.dumps(content), encoding="utf-8")


def open_command_history(account: Account, name: str) -> CommandHistory:
    """Return the history of the stack of this name that the running command has last described."""
    return CommandHistory(config_folder.get_config_folder(account, name), account.stack_ids.get(name, ""))


def record_command_run(account: Account, name: str, command_line: Sequence[str], error: str) -> None:
    """Record a command line and its error message in the stack's local command history.

    ``etcd-resize status`` reads the history, so that it does not suggest a command again that did not help.
    """
    with suppress(CommandError):  # No region is configured.
        open_command_history(account, name).record_run(command_line, error)
