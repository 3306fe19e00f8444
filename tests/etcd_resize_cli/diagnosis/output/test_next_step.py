"""Test that a failed change, ``why`` and a futile defragmentation end with the advice of ``status``."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Problem
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize_cli.__main__ import main
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.deployment import change_sets
from etcd_resize_cli.diagnosis import observation
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.workflow import RepairOutcome, RepairWorkflow
from etcd_resize_cli.subcommands import defragment
from tests.support.account.clusters import add_cluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED
from tests.support.fakes.builders.health_reports import build_health_report, build_member, build_problems
from tests.support.fakes.builders.situations import parse_situation

MEMBERS = [build_member(number) for number in (1, 2, 3)]
HEALTHY = parse_situation(build_health_report(*MEMBERS, state="healthy"), alarms=["FailedResizeAlarm"])
REMOVED = parse_situation(build_health_report(*MEMBERS[:2], problems=build_problems("stray", "etcd-3")))
FULL = parse_situation(
    build_health_report(
        *(member | {"quota_used": 1.0} for member in MEMBERS), problems=build_problems("no-space", "1")
    )
)
ADVICE = "etcd-3 is not a member of the cluster\n\nNext: etcd-resize --stack etcd replace etcd-3\n"


@pytest.fixture
def observe(account: FakeAccount, monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Give the command a cluster, and return the mock that provides its situation."""
    mock = Mock(return_value=REMOVED)
    add_cluster(account)
    monkeypatch.setattr(observation, "observe_stack", lambda *_, **__: (mock(), []))
    return mock


@pytest.mark.usefixtures("observe")
def test_why_ends_like_status(capsys: pytest.CaptureFixture[str]) -> None:
    for command, status in (("status", 1), ("why", 0)):
        assert main(["--stack", "etcd", command]) == status
        assert capsys.readouterr().out.endswith(ADVICE)


def test_next_command_comes_with_its_own_finding(observe: Mock, capsys: pytest.CaptureFixture[str]) -> None:
    problems = [Problem("missing", "first"), Problem("missing", "second")]
    observe.return_value = replace(REMOVED, resource_problems=problems)
    main(["--stack", "etcd", "why"])
    assert capsys.readouterr().out.endswith(f"\nfirst\n\n{ADVICE}")


@pytest.mark.parametrize(
    "outcome",
    [
        HEALTHY,
        parse_situation({}, report_error=Problem("unknown", "the function has timed out")),
        ACCESS_DENIED,
        KeyError("a bug"),
        KeyboardInterrupt(),
    ],
    ids=["only a notice", "no report", "denied", "bug", "interrupted"],
)
def test_diagnosis_without_a_result_changes_nothing(
    observe: Mock, capsys: pytest.CaptureFixture[str], outcome: Situation | BaseException
) -> None:
    def skip_step_and_end() -> Situation:
        denials.record_failure("read the alarms", CommandError("throttled"))
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome

    observe.side_effect = skip_step_and_end
    assert main(["why"]) == 0
    assert tuple(capsys.readouterr()) == ("Nothing has failed.\n", "")


@pytest.mark.parametrize(
    ("situation", "diagnosis", "command"),
    [
        (FULL, FULL, "replace --all QuotaBackendBytes="),
        (FULL, ACCESS_DENIED, "status"),
        (REMOVED, REMOVED, ""),
    ],
    ids=["full", "no diagnosis", "not full"],
)
def test_defragment_warns_if_the_database_stays_full(
    observe: Mock,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    *,
    situation: Situation,
    diagnosis: object,
    command: str,
) -> None:
    observe.side_effect = [diagnosis]
    monkeypatch.setattr(defragment, "send_request", lambda *_: {})
    monkeypatch.setattr(defragment, "fetch_health_report", Mock(side_effect=[FULL.report, situation.report]))
    assert main(["defragment"]) == 0
    printed = capsys.readouterr().err
    assert (
        ("clients still cannot write" in printed)
        == (f"Next: etcd-resize {command}" in printed)
        == bool(command)
    )


def fail_update(monkeypatch: pytest.MonkeyPatch, subcommand: str) -> None:
    """Make a subcommand wait for an update that CloudFormation rolls back."""
    changer, watcher = change_sets.StackChanger(FakeAccount().connect(), "etcd", Mock()), Mock()
    watcher.wait_for_completion.return_value = "UPDATE_ROLLBACK_COMPLETE"
    monkeypatch.setattr(change_sets, "explain_last_failure", lambda *_: "the cause")
    monkeypatch.setattr(
        f"etcd_resize_cli.subcommands.{subcommand}.run",
        lambda *_: changer._wait_for_success(watcher, Mock()),
    )


@pytest.mark.parametrize("command", ["deploy", "resize 5", "replace etcd-1", "upgrade"])
def test_failed_update_ends_with_its_cause_and_then_the_advice(
    observe: Mock, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], command: str
) -> None:
    words = command.split()
    fail_update(monkeypatch, words[0])
    observe.side_effect = [REMOVED, ACCESS_DENIED]
    for expected in (f"the cause\n\n{ADVICE}", "the cause\n"):
        assert main(["--stack", "etcd", *words]) == 1
        assert capsys.readouterr().err == expected


@pytest.mark.usefixtures("observe")
@pytest.mark.parametrize(
    "line", ["replace etcd-3", "--stack etcd replace etcd-3 --yes", "replace --region=eu-west-1 etcd-3"]
)
def test_command_that_has_just_failed_does_not_advise_itself(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], line: str
) -> None:
    fail_update(monkeypatch, "replace")
    assert main(line.split()) == 1
    assert capsys.readouterr().err == "the cause\n\netcd-3 is not a member of the cluster\n"

    main(["--stack", "etcd", "status"])
    assert capsys.readouterr().out.endswith(ADVICE)


@pytest.mark.usefixtures("observe")
@pytest.mark.parametrize(
    ("command", "has_postponed_stages", "is_advised"),
    [
        ("etcd-resize repair", False, False),
        ("etcd-resize repair", True, True),
        ("etcd-resize role && etcd-resize repair", False, True),
    ],
)
def test_repair_advises_itself_only_if_another_run_would_differ(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    command: str,
    *,
    has_postponed_stages: bool,
    is_advised: bool,
) -> None:
    situation = replace(HEALTHY, resource_problems=[Problem("missing", "a rule is gone", command=command)])
    outcome = RepairOutcome(situation, has_acted=True, has_postponed_stages=has_postponed_stages)
    monkeypatch.setattr(RepairWorkflow, "run", lambda _: outcome)

    main(["repair"])

    output = capsys.readouterr().out
    assert output.endswith(f"Next: {command}\n") == is_advised
    assert ("has not fixed this problem: a rule is gone" in output) != is_advised


@pytest.mark.parametrize(
    ("status", "command"),
    [("ROLLBACK_COMPLETE", "deploy"), ("ROLLBACK_FAILED", "delete"), ("DELETE_FAILED", "delete")],
)
def test_failed_creation_or_deletion_advises_a_second_attempt(
    observe: Mock,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    status: str,
    command: str,
) -> None:
    observe.return_value = replace(parse_situation({}), status=StackStatus(status))
    fail_update(monkeypatch, command)
    assert main([command]) == 1
    assert capsys.readouterr().err.endswith(f"Next: etcd-resize {command}\n")

    main(["why"])
    assert capsys.readouterr().out.endswith(f"Next: etcd-resize {command}\n")


def test_bad_input_starts_no_diagnosis(observe: Mock) -> None:
    assert main(["replace"]) == 1
    assert not observe.called
