"""Test that ``status`` understands the health reports of release 0.5, which contain only messages."""

from __future__ import annotations

import pytest

from etcd_resize_cli.cloud.functions.report_parser import parse_report
from etcd_resize_cli.diagnosis.findings import choose_next_command
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from tests.support.fakes.builders.situations import parse_situation
from tests.support.fakes.stacks.failure_scenarios import FAILURE_SCENARIOS, build_scenario_report

SCENARIOS_WITHOUT_LEGACY_ADVICE = {
    "peer URL",
    "client",
    "uninformed",
    "bad snapshot",
    "old member",
    "memory",
    "old version",
    "architecture",
    "users",
    "no root",
    "password",
    "no role",
    "failed update",
    "deleted files",
    "misnamed certificate",
    "expiring CA",
}
"""The scenarios for which no command is recommended if the functions are of release 0.5 or older."""


@pytest.mark.parametrize("trouble", sorted(FAILURE_SCENARIOS.keys() - {"split"}))
def test_messages_of_release_0_5_are_recognized_or_printed(trouble: str) -> None:
    """The functions of release 0.5 write the same messages as the current ones, as test_findings_rewording.py shows."""
    report = build_scenario_report(trouble)
    legacy_report = {name: value for name, value in report.items() if name != "findings"}
    problems = diagnose_problems(parse_situation(legacy_report))
    assert bool(parse_report(legacy_report).select_problems("login", "password")) == bool(
        parse_report(report).select_problems("login", "password")
    )
    assert (
        parse_situation(legacy_report, status="UPDATE_IN_PROGRESS").is_healthy
        == parse_situation(report, status="UPDATE_IN_PROGRESS").is_healthy
    )
    if trouble in SCENARIOS_WITHOUT_LEGACY_ADVICE:
        assert {*report["problems"], *report["warnings"]} <= {*map(str, problems)}
    else:
        assert choose_next_command(problems) == FAILURE_SCENARIOS[trouble][1]
