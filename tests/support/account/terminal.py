"""Record what a command prints, and answer its questions."""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from unittest.mock import patch

NOTICE_PATTERN = re.compile(r"^(Skipped: |To read the page, ).*\n", re.MULTILINE)
"""Matches the lines that the command prints around any error message."""


class CommandFailedError(Exception):
    """An error for a command whose exit status is not 0."""


@dataclass
class Terminal:
    """The input and the output of one command."""

    answer: Callable[[str], str] = lambda _: "etcd"
    """Returns what the user types after the output so far. By default, the user confirms with the stack's name."""
    stdout: str = ""
    stderr: str = ""
    output: str = ""
    """Both streams, in the order in which they were written."""
    exit_status: int | None = None
    has_answered_late: bool = False
    """Whether the command has asked the question that ``create_late_terminal`` waits for."""

    @property
    def error(self) -> str:
        """Return the standard error of a failed command without the notices, or an empty string after a success."""
        return NOTICE_PATTERN.sub("", self.stderr).strip() if self.exit_status else ""

    @contextmanager
    def attach(self) -> Iterator[None]:
        """Replace the standard streams."""
        with patch.multiple("sys", **{name: _Stream(self, name) for name in ("stdin", "stdout", "stderr")}):
            yield

    def check_exit_status(self) -> None:
        """Raise ``CommandFailedError`` unless the command has succeeded."""
        if self.exit_status:
            raise CommandFailedError(self.error)


def create_terminal(accepts: Callable[[str], bool]) -> Terminal:
    """Create a terminal whose user confirms a question if ``accepts`` returns True for the output since the last."""
    return Terminal(
        lambda output: "etcd" if accepts(output.split("Type the name of the stack")[-2]) else "no"
    )


def create_late_terminal(meanwhile: Callable[[], object], question: str = "") -> Terminal:
    """Create a terminal whose user confirms one question only after ``meanwhile`` has changed the world.

    That is the first question whose text contains ``question``. Earlier ones are confirmed, and later ones declined.
    """

    def answer(output: str) -> str:
        if terminal.has_answered_late:
            return "no"
        if question in output.split("Type the name of the stack")[-2]:
            terminal.has_answered_late = True
            meanwhile()
        return "etcd"

    terminal = Terminal(answer)
    return terminal


class _Stream(io.TextIOBase):
    def __init__(self, terminal: Terminal, name: str) -> None:
        self._terminal, self._name = terminal, name

    def write(self, text: str) -> int:
        setattr(self._terminal, self._name, getattr(self._terminal, self._name) + text)
        self._terminal.output += text
        return len(text)

    def readline(self, _size: int = -1) -> str:
        answer = self._terminal.answer(self._terminal.output)
        self._terminal.output += "\n"  # The terminal echoes the Enter key.
        return f"{answer}\n"
