"""Test that ``status`` and ``repair`` learn from the real functions' logs that a scheduled job has failed."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from threading import Event
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from etcd_resize.errors import EtcdResizeError, Refused
from etcd_resize.handlers import health, maintenance, provider, snapshot_check
from etcd_resize.maintenance.job_log import log_job_run
from etcd_resize.model.formats.serialization import to_dict
from etcd_resize.model.maintenance.jobs import JOB_LOG_MARKER, Job, JobFailure
from etcd_resize.model.recovery.snapshots import SnapshotCheckResult
from etcd_resize.planning.health.jobs import UNFINISHED_RUN
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.functions.job_logs import fetch_job_failures
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.diagnosis.checks.jobs import list_jobs_to_check
from etcd_resize_cli.diagnosis.verdict import ClusterVerdict, judge_cluster
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.operations import StackOperations
from tests.support.account.clusters import REPORT, create_account
from tests.support.account.services import ACCESS_DENIED
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.builders.situations import parse_situation
from tests.support.fakes.recovery.recovery_steps import create_stack, get_instance, repair, run_command
from tests.support.fakes.stacks.failure_scenarios import MonitoredStack

HANDLERS = {"health": health, "upkeep": maintenance, "resize": provider, "check": snapshot_check}
ENVIRONMENT = {
    "STATE_PREFIX": STATE_PREFIX,
    "SNAPSHOT_RATE": "rate(1 hour)",
    "SNAPSHOT_MAX_AGE_HOURS": "0",
    "SNAPSHOT_CHECK": "on",
    "HEAL_AFTER_MINUTES": "5",
    "REFRESH_DAYS": "0",
    "METRICS": "all",
}
CONTEXT = SimpleNamespace(
    aws_request_id="1", memory_limit_in_mb=1024, get_remaining_time_in_millis=lambda: 900_000
)
STACK = Stack("etcd", "arn:etcd", "UPDATE_COMPLETE", {}, {})
UPKEEP, RENEW, MANUAL_SNAPSHOT = (
    {"action": "upkeep"},
    {"renew": True},
    {"action": "snapshot", "on_demand": True},
)


class LoggedStack:
    """A fake stack whose functions write to the logs of a fake account."""

    def __init__(self, caplog: pytest.LogCaptureFixture) -> None:
        self.world = MonitoredStack(settings={"Tls": "on"})
        self.account, self._caplog = create_account("etcd"), caplog
        self.account.uses_threads = True

    @contextmanager
    def capture_log(self, function: str, hours_ago: float = 0) -> Iterator[None]:
        self._caplog.clear()
        yield
        self.account.logs.events[f"/aws/lambda/etcd-etcd-{function}"] += [
            {"timestamp": (time.time() - hours_ago * 3600) * 1000, "message": f"[INFO]\t{message}\n"}
            for message in self._caplog.messages
        ]

    def invoke(self, function: str, event: object, *, is_denied: bool = False, hours_ago: float = 0) -> None:
        self.world.bucket.broken = "AccessDenied" if is_denied else ""
        with self.capture_log(function, hours_ago), suppress(EtcdResizeError):
            HANDLERS[function].handler(event, CONTEXT)
        self.world.bucket.broken = ""

    def judge(self, timeout_seconds: float = 60, **report_fields: Any) -> ClusterVerdict:
        with self.capture_log("health"):
            situation = parse_situation(health.handler({"action": "look"}, CONTEXT) | report_fields)
        jobs = list_jobs_to_check(situation)
        failures = fetch_job_failures(self.account.connect(), STACK, jobs, timeout_seconds)
        return judge_cluster(replace(situation, job_failures=failures))

    def list_failed_jobs(self) -> list[Job]:
        return [*self.judge().situation.job_failures]


@pytest.fixture
def stack(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> Iterator[LoggedStack]:
    caplog.set_level(logging.INFO, "etcd_resize")
    created = LoggedStack(caplog)
    for name, value in ENVIRONMENT.items():
        monkeypatch.setenv(name, value)
    for module in HANDLERS.values():
        monkeypatch.setattr(module, "create_services", created.world.create_services)
    yield created
    denials.reset()


@pytest.mark.parametrize(
    ("function", "event", "command"),
    [
        ("upkeep", UPKEEP, "snapshot"),
        ("upkeep", MANUAL_SNAPSHOT, "snapshot"),
        ("check", {}, "snapshot --check"),
        ("resize", RENEW, "repair"),
    ],
)
def test_denied_run_is_a_warning_that_names_the_cause(
    stack: LoggedStack, function: str, event: object, command: str
) -> None:
    stack.invoke(function, event, is_denied=True)
    verdict = stack.judge()
    (warning,) = verdict.warnings
    assert (verdict.is_healthy, warning.command) == (True, f"etcd-resize {command}")
    assert "AccessDenied" in warning.text


def test_failed_weekly_snapshot_is_reported_until_a_manual_one_succeeds(stack: LoggedStack) -> None:
    stack.invoke("upkeep", UPKEEP, is_denied=True, hours_ago=6 * 24)
    stack.invoke("upkeep", {"action": "tidy"})
    assert stack.list_failed_jobs() == [Job.SNAPSHOT]
    stack.invoke("upkeep", MANUAL_SNAPSHOT)
    assert stack.judge().findings == []


@pytest.mark.parametrize("command", ["status", "status --json", "list --json"])
def test_commands_show_the_failure_and_exit_with_zero(
    stack: LoggedStack, command: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    stack.invoke("upkeep", UPKEEP, is_denied=True)
    monkeypatch.setitem(REPORT, "scheduled_jobs", ["snapshot", "job of a later release"])
    assert stack.account.run_command(*command.split()) == 0
    assert "the last snapshot failed" in capsys.readouterr().out


def test_failure_is_forgotten_if_the_job_is_off(stack: LoggedStack, monkeypatch: pytest.MonkeyPatch) -> None:
    stack.invoke("upkeep", UPKEEP, is_denied=True)
    stack.invoke("check", {}, is_denied=True)
    assert stack.judge(scheduled_jobs=[]).findings == []
    monkeypatch.setenv("SNAPSHOT_RATE", "off")
    assert stack.list_failed_jobs() == [Job.SNAPSHOT_CHECK]
    monkeypatch.setenv("SNAPSHOT_CHECK", "off")
    assert stack.list_failed_jobs() == []


@pytest.mark.parametrize(
    ("event", "failed_jobs"),
    [
        (MANUAL_SNAPSHOT, []),
        ({"action": "defragment"}, []),
        ({"action": "typo"}, []),
        (UPKEEP, [Job.SNAPSHOT]),
    ],
)
def test_refusal_is_a_failure_only_in_a_scheduled_run(
    stack: LoggedStack, event: object, failed_jobs: list[Job]
) -> None:
    stack.world.etcd.down |= {member.id for member in stack.world.etcd.members}
    stack.invoke("upkeep", event)
    stack.world.etcd.down.clear()
    assert stack.list_failed_jobs() == failed_jobs


def test_failed_defragmentation_is_no_failed_snapshot(
    stack: LoggedStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(maintenance, "auto_defragment", Mock(side_effect=Refused("no space", "")))
    stack.invoke("upkeep", UPKEEP)
    assert stack.list_failed_jobs() == []


def test_postponed_renewal_is_neither_a_failure_nor_a_success(stack: LoggedStack) -> None:
    stack.world.change_state(settled=False)
    stack.invoke("resize", RENEW, hours_ago=4)
    assert stack.list_failed_jobs() == []
    stack.invoke("resize", RENEW, is_denied=True, hours_ago=3)
    stack.invoke("resize", RENEW)
    assert stack.list_failed_jobs() == [Job.RENEWAL]
    stack.world.change_state(settled=True)
    stack.invoke("resize", RENEW)
    assert stack.list_failed_jobs() == []


def test_denied_healing_is_not_promised_and_is_reported_while_it_is_needed(stack: LoggedStack) -> None:
    world = stack.world
    world.etcd.down.add(world.etcd.members[2].id)
    world.instances.terminated.add(world.stack().state.members[2].instance)
    assert "does this automatically" in str(stack.judge().findings)
    world.stacks.broken = "UpdateStack is denied"
    stack.invoke("health", {})
    verdict = stack.judge()
    assert "UpdateStack is denied" in str(verdict.warnings)
    assert "does this automatically" not in str(verdict.findings)
    world.etcd.down.clear()
    assert stack.list_failed_jobs() == []


@pytest.mark.parametrize(
    ("error", "hours_ago", "cause"),
    [(SystemExit, 0, ""), (SystemExit, 1, UNFINISHED_RUN.text), (KeyError, 0, "KeyError")],
)
def test_crashed_run_is_a_failure_once_it_must_have_ended(
    stack: LoggedStack, error: type[BaseException], hours_ago: int, cause: str
) -> None:
    with stack.capture_log("check", hours_ago), suppress(error), log_job_run(Job.SNAPSHOT_CHECK):
        raise error("secret")
    texts = [warning.text for warning in stack.judge().warnings]
    assert len(texts) == bool(cause)
    assert all(cause in text and "secret" not in text for text in texts)


def test_failed_check_that_the_health_report_knows_is_not_repeated(stack: LoggedStack) -> None:
    stack.invoke("check", {}, is_denied=True)
    result = SnapshotCheckResult(stack.world.clock.now, "s3://bucket/last.db", "it is damaged")
    stack.world.bucket.write_snapshot_check_result(STATE_PREFIX, result)
    (warning,) = stack.judge().warnings
    assert "it is damaged" in warning.text


def test_malformed_lines_are_ignored(stack: LoggedStack) -> None:
    stack.invoke("upkeep", UPKEEP, is_denied=True)
    with stack.capture_log("upkeep"):
        for text in ("", "[]", '{"job": "snapshot", "outcome": "new"}'):
            logging.getLogger("etcd_resize").info("%s %s", JOB_LOG_MARKER, text)
    assert stack.list_failed_jobs() == [Job.SNAPSHOT]


def test_log_that_is_denied_or_hangs_leaves_the_verdict_unchanged(
    stack: LoggedStack, capsys: pytest.CaptureFixture[str]
) -> None:
    stack.invoke("upkeep", UPKEEP, is_denied=True)
    stack.account.before_call = Mock(side_effect=ACCESS_DENIED)
    assert stack.judge().findings == []
    released = Event()
    stack.account.before_call = lambda *_: released.wait()
    assert stack.judge(timeout_seconds=0).findings == []
    released.set()
    denials.warn_about_skipped_steps()
    assert "cannot check the last runs of the scheduled jobs" in capsys.readouterr().err


def test_silent_health_check_is_a_warning() -> None:
    verdict = judge_cluster(parse_situation(REPORT, alarms=["HealthSilentAlarm"]))
    assert (verdict.is_healthy, [warning.kind for warning in verdict.warnings]) == (True, ["alarm"])


def test_repair_retries_a_failed_renewal_without_an_alarm_but_recovers_the_quorum_first(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    observe, failures = StackOperations.observe_cluster, {Job.RENEWAL: JobFailure(0, 0, UNFINISHED_RUN)}
    monkeypatch.setattr(
        StackOperations, "observe_cluster", lambda self: replace(observe(self), job_failures=failures)
    )
    renew = Mock(side_effect=Refused("kms:Decrypt is denied", ""))
    monkeypatch.setattr("tests.support.account.simulated_cluster.renew_certificates_of_all_stacks", renew)
    world = create_stack(3)
    for number in (1, 2):
        world.destroy(get_instance(world, number))
    repair(world)
    *steps, _ = run_command(world, "repair --dry-run").stdout.splitlines()
    assert steps == ["- retry the failed renewal of the certificates"]
    with pytest.raises(CommandError, match="kms:Decrypt"):
        repair(world)


@pytest.mark.parametrize(
    ("job", "fields", "is_reported"),
    [
        (Job.SNAPSHOT, {"snapshot_age": 0}, False),
        (Job.SNAPSHOT, {"snapshot_age": 600}, True),
        (Job.SNAPSHOT, {"snapshot_age": None}, True),
        (Job.RENEWAL, {"snapshot_age": 0}, True),
        (Job.SNAPSHOT_CHECK, {"snapshot_checked": to_dict(SnapshotCheckResult(5001, "s3://a/b"))}, False),
        (Job.SNAPSHOT_CHECK, {"snapshot_checked": to_dict(SnapshotCheckResult(4999, "s3://a/b"))}, True),
    ],
)
def test_success_in_the_bucket_counts_before_its_log_line_arrives(
    job: Job, fields: dict[str, Any], *, is_reported: bool
) -> None:
    situation = parse_situation(REPORT | fields, job_failures={job: JobFailure(5000, 900, UNFINISHED_RUN)})
    assert bool(judge_cluster(situation).warnings) == is_reported


def test_recent_snapshot_does_not_hide_a_later_failure() -> None:
    failures = {Job.SNAPSHOT: JobFailure(5000, 10, UNFINISHED_RUN)}
    assert judge_cluster(parse_situation(REPORT | {"snapshot_age": 60}, job_failures=failures)).warnings
