"""Follow the advice of ``status`` on the fakes, as an operator who knows nothing else would."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest

from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.diagnosis.verdict import ClusterVerdict, judge_cluster
from etcd_resize_cli.subcommands import status
from playground.client.advice import NEXT_COMMAND_PATTERN, WAIT_COMMAND_PATTERN
from tests.support.account.fake_account import FakeAccount
from tests.support.account.terminal import Terminal

MAX_ADVISED_COMMANDS = 4


def find_offer(terminal: Terminal) -> str:
    """Return the command with which a refusal ends."""
    match = re.search(r", run (etcd-resize [^,]*--(give-up|abandon) .*)$", terminal.error)
    assert match, terminal.output
    return match[1]


def run_status(account: FakeAccount) -> tuple[Terminal, ClusterVerdict]:
    """Run ``status``, and also return the verdict that it has printed, so that a test need not parse its sentences."""
    verdicts: list[ClusterVerdict] = []

    def record_verdict(situation: Situation) -> ClusterVerdict:
        verdicts.append(judge_cluster(situation))
        return verdicts[-1]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(status, "judge_cluster", record_verdict)
        terminal = account.run("etcd-resize status")
    assert verdicts, f"status has failed: {terminal.output}"
    return terminal, verdicts[-1]


def find_advice(output: str) -> str:
    """Return the command line that the output of ``status`` advises, or an empty string."""
    patterns = (NEXT_COMMAND_PATTERN, WAIT_COMMAND_PATTERN)
    return next((match[1] for pattern in patterns if (match := pattern.search(output))), "")


def follow_advice(read_status: Callable[[], str], run_command: Callable[[str], bool]) -> list[str]:
    """Run each advised command as it is printed until there is none, and return the advised lines.

    ``read_status`` returns the output of ``status``. ``run_command`` returns whether the operator goes on. A wait
    changes nothing, so the waits have a limit of their own.
    """
    lines: list[str] = []
    while line := find_advice(read_status()):
        lines.append(line)
        wait_count = sum("status --wait" in advised for advised in lines)
        assert max(wait_count, len(lines) - wait_count) <= MAX_ADVISED_COMMANDS, (
            f"the advice does not end: {lines}"
        )
        if not all(map(run_command, line.split(" && "))):
            break
    return lines
