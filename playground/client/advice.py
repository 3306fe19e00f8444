"""Follow the advice of ``etcd-resize status`` in the playground, as an operator who knows nothing else would."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import NamedTuple

NEXT_COMMAND_PATTERN = re.compile(r"^Next: (.+)$", re.MULTILINE)
WAIT_COMMAND_PATTERN = re.compile(r"for example with (etcd-resize (?:--\S+ \S+ )*status --wait(?: \d+)?)")
"""Matches the advice in a finding while a member is starting or a recovery is running. There is no ``Next:`` then."""
MAX_WAITS = 3


class Advice(NamedTuple):
    """A command line, and the output of ``status`` that has printed it after ``Next:``."""

    line: str
    status: str


class EndlessAdviceError(Exception):
    """An error for advice that needs more commands or more waits than it may."""


def follow_advice(
    run_status: Callable[[], str], run_line: Callable[[str], str], max_lines: int
) -> tuple[list[Advice], str]:
    """Run each advised command line until there is none, and return the advice and the last output of ``status``.

    Both functions return what they have printed. Whether a wait is advised depends on the speed of the computer, so
    the waits are counted separately, and are not returned.
    """
    followed, wait_count, printed = list[Advice](), 0, ""
    while True:
        status = run_status()
        if match := NEXT_COMMAND_PATTERN.search(status):
            followed.append(Advice(match[1], status))
        elif match := WAIT_COMMAND_PATTERN.search(status):
            wait_count += 1
        else:
            return followed, status
        if len(followed) > max_lines or wait_count > MAX_WAITS:
            raise EndlessAdviceError(f"the advice of status does not end:\n{printed}{status}")
        printed = run_line(match[1])
