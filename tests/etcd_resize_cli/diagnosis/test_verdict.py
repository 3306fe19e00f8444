"""Test that the headline, the exit statuses, the JSON and ``list`` agree about a cluster."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

from etcd_resize.errors import Problem
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize_cli.cloud.schedule import Schedule
from etcd_resize_cli.diagnosis import observation
from etcd_resize_cli.diagnosis.checks import load
from etcd_resize_cli.diagnosis.findings import Finding, Severity
from etcd_resize_cli.diagnosis.situation import Situation
from tests.support.account.clusters import create_account
from tests.support.fakes.builders.health_reports import (
    SLOW_READ,
    build_health_report,
    build_member,
    build_problems,
)
from tests.support.fakes.builders.situations import parse_situation

MEMBERS = [build_member(number) for number in (1, 2, 3)]
REPORT = build_health_report(*MEMBERS, state="healthy")
FINE, ATTENTION, WRONG = "is fine", "needs attention", "something is wrong"
UNFENCED = parse_situation(
    REPORT | {"unstopped": ["i-9"]}, [MemberInstance("etcd-3", "10.0.0.9", "i-9", "running")]
)
CASES = {
    "healthy": (parse_situation(REPORT), FINE),
    "notice": (parse_situation(REPORT, alarms=["FailedResizeAlarm"]), FINE),
    "finished rollback": (parse_situation(REPORT, status="UPDATE_ROLLBACK_COMPLETE"), FINE),
    "disabled schedule": (
        parse_situation(REPORT, schedules=[Schedule("etcd-etcd-health", "health", is_enabled=False)]),
        ATTENTION,
    ),
    "missing tag": (
        parse_situation(
            REPORT, [MemberInstance("etcd-1", "10.0.0.1", "i-1", "running", has_provider_tag=False)]
        ),
        ATTENTION,
    ),
    "stopping member that still serves": (
        parse_situation(REPORT, [MemberInstance("etcd-2", "10.0.0.2", "i-2", "stopping")]),
        ATTENTION,
    ),
    "slow member that serves": (
        parse_situation(REPORT | {"members": [*MEMBERS[:2], build_member(3, **SLOW_READ)]}),
        ATTENTION,
    ),
    "outdated EtcdVersion": (parse_situation(REPORT, parameters={"EtcdVersion": "3.5.21"}), ATTENTION),
    "failed rollback": (parse_situation(REPORT, status="UPDATE_ROLLBACK_FAILED"), WRONG),
    "failed deletion": (parse_situation(REPORT, status="DELETE_FAILED"), WRONG),
    "unfinished recovery": (parse_situation(REPORT | {"recovering": True}), WRONG),
    "unfenced instance": (UNFENCED, WRONG),
    "deleted resource": (
        parse_situation(REPORT, resource_problems=[Problem("missing", "it is gone")]),
        WRONG,
    ),
    "problem that no check explains": (
        parse_situation(build_health_report(*MEMBERS, problems=build_problems("ghost", "9"))),
        WRONG,
    ),
}


@dataclass(frozen=True)
class Views:
    """What ``status``, ``status --json`` and ``list --json`` say about one situation."""

    exit_statuses: list[int]
    text: str
    document: dict[str, Any]
    row: dict[str, Any]


ViewRenderer = Callable[[Situation], Views]


@pytest.fixture
def render_views(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> ViewRenderer:

    def render(situation: Situation) -> Views:
        monkeypatch.setattr(observation, "observe_stack", lambda *_, **__: (situation, []))
        statuses, outputs = [], []
        for command in ("status", "status --json", "list --json"):
            statuses.append(create_account("etcd").run_command(*command.split()))
            outputs.append(capsys.readouterr().out)
        return Views(statuses, outputs[0], json.loads(outputs[1]), json.loads(outputs[2])[0])

    return render


def assert_views_agree(views: Views, headline: str) -> None:
    is_wrong, document = headline == WRONG, views.document
    assert headline in document["headline"]
    assert views.text.startswith(document["headline"])
    assert views.exit_statuses == [int(is_wrong)] * 3
    assert document["state"] == views.row["health"] == ("degraded" if is_wrong else "healthy")
    assert bool(document["problems"]) == is_wrong
    assert is_wrong or bool(document["warnings"]) == (headline == ATTENTION)
    for finding in document["diagnosis"]:
        assert finding["text"] in views.text
        if finding["severity"] != "notice":
            assert any(finding["text"] in entry for entry in document[f"{finding['severity']}s"])


@pytest.mark.parametrize("case", CASES)
def test_people_and_scripts_get_the_same_verdict(render_views: ViewRenderer, case: str) -> None:
    situation, headline = CASES[case]
    assert_views_agree(render_views(situation), headline)


@pytest.mark.parametrize(
    ("severity", "headline"),
    [(Severity.NOTICE, FINE), (Severity.WARNING, ATTENTION), (Severity.PROBLEM, WRONG)],
)
def test_new_finding_reaches_every_view(
    render_views: ViewRenderer, monkeypatch: pytest.MonkeyPatch, severity: Severity, headline: str
) -> None:
    monkeypatch.setattr(load, "check_open_files", lambda _: [Finding("unknown", "new", severity=severity)])
    assert_views_agree(render_views(parse_situation(REPORT)), headline)


def test_only_the_json_is_degraded_while_a_member_joins(render_views: ViewRenderer) -> None:
    report = build_health_report(
        *MEMBERS[:2], build_member(3, learner=True), problems=build_problems("learner", "3")
    )
    report["causes"] = [{"kind": "partition", "text": "it cannot reach the leader", "member": "etcd-3"}]
    views = render_views(parse_situation(report, status="UPDATE_IN_PROGRESS"))
    assert views.exit_statuses == [0, 1, 0]
    assert (views.document["state"], views.row["health"]) == ("degraded", "healthy")
    assert ATTENTION in views.text


def test_failed_deletion_is_in_the_json_without_a_health_report(render_views: ViewRenderer) -> None:
    error = Problem("stack", "the function is deleted")
    views = render_views(parse_situation({}, status="DELETE_FAILED", report_error=error))
    assert views.exit_statuses == [1, 1, 1]
    assert "can no longer be repaired" in views.document["problems"][0]


@pytest.mark.parametrize(
    ("launch_type", "parameter", "headline"),
    [
        ("t4g.small", "t4g.small", ATTENTION),
        ("t4g.small", "t4g.large", ATTENTION),
        ("t4g.small", "r7g.xlarge", FINE),
        ("r7g.xlarge", "t4g.small", FINE),
        ("", "t4g.small", FINE),
    ],
    ids=["changed by hand", "third type", "advice followed", "earlier parameter", "unknown"],
)
def test_type_that_was_changed_by_hand_is_a_warning(
    render_views: ViewRenderer, launch_type: str, parameter: str, headline: str
) -> None:
    report = REPORT | {"managed": [managed | {"launch_type": launch_type} for managed in REPORT["managed"]]}
    instance = MemberInstance("etcd-3", "10.0.0.3", "i-3", "running", instance_type="r7g.xlarge")
    views = render_views(parse_situation(report, [instance], parameters={"InstanceType": parameter}))
    assert_views_agree(views, headline)
    assert ("InstanceType=r7g.xlarge" in views.text) == (headline == ATTENTION)
