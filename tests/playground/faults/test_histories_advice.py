"""Test which verdicts of ``status`` end a history without a problem."""

from __future__ import annotations

from subprocess import CompletedProcess
from types import SimpleNamespace

import pytest

from playground.faults.histories import advice
from tests.support.fakes.recovery.outage_scenario import Scenario


@pytest.mark.parametrize(
    ("size", "faults", "problem_count"),
    [(3, [], 0), (2, [], 0), (3, [("cut", 2, 3)], 1), (2, [("cut", 1, 2)], 1)],
    ids=["healthy", "warning about the size", "broken link", "broken link of two members"],
)
def test_history_accepts_no_warning_except_that_about_its_size(
    size: int, faults: list[tuple[str, int, int]], problem_count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(advice, "SETTLE_TIMEOUT_SECONDS", -1)
    scenario = Scenario(0, monkeypatch, size)
    for fault in faults:
        scenario.inject_fault(*fault)

    def run_shell_line(line: str) -> CompletedProcess[str]:
        terminal = scenario.account.run(line.removesuffix(" 2>/dev/null"))
        return CompletedProcess(line, terminal.exit_status, terminal.stdout)

    world = SimpleNamespace(stack="etcd", problems=[], run_shell_line=run_shell_line)
    advice.follow_advice(world, print)
    assert len(world.problems) == problem_count, world.problems
