"""Check for scheduled jobs whose last run has failed."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import NamedTuple

from etcd_resize.errors import Problem, ProblemKind
from etcd_resize.model.health.report import HealthReport
from etcd_resize.model.maintenance.jobs import Job, JobFailure
from etcd_resize_cli.diagnosis.actions import REPAIR, SNAPSHOT, Action, Subcommand
from etcd_resize_cli.diagnosis.checks.stack import RECENT_SNAPSHOT_SECONDS
from etcd_resize_cli.diagnosis.findings import Finding, Severity
from etcd_resize_cli.diagnosis.remedies.advice import look_up_runtime_remedy
from etcd_resize_cli.diagnosis.situation import Situation


class _JobAdvice(NamedTuple):
    """The name of a job's run, the function whose log has the details, and the commands that repeat the run."""

    kind: ProblemKind
    run_name: str
    function: str
    actions: tuple[Action, ...] = ()


_ADVICE = {
    Job.SNAPSHOT: _JobAdvice("snapshot", "snapshot", "maintenance", (SNAPSHOT,)),
    Job.SNAPSHOT_CHECK: _JobAdvice(
        "snapshot", "snapshot check", "check", (Subcommand(("snapshot", "--check")),)
    ),
    Job.RENEWAL: _JobAdvice("certificate", "renewal of the certificates", "provider", (REPAIR,)),
    Job.HEALING: _JobAdvice("automatic", "attempt to heal a member automatically", "health"),
}


def list_jobs_to_check(situation: Situation) -> list[Job]:
    """Return the jobs that are turned on and needed, and whose functions log their runs.

    Without a quorum, failed jobs are only symptoms, and the search for them must not delay a recovery.
    """
    report = situation.report
    needs_healing = bool(report.healing) and not situation.is_changing
    return [
        job
        for job in Job
        if report.has_quorum and job in report.scheduled_jobs and (job != Job.HEALING or needs_healing)
    ]


def check_failed_jobs(situation: Situation) -> Iterator[Finding]:
    """Warn of each job whose last run has failed, and name the cause."""
    for job, failure in situation.job_failures.items():
        if _is_in_health_report(job, failure, situation.report) or _has_succeeded_since(
            job, failure, situation.report
        ):
            continue

        advice = _ADVICE[job]
        logged_at = datetime.fromtimestamp(failure.logged_at, UTC)
        hours = int(failure.age_seconds // 3600) + 2
        remedy = failure.problem.remedy or look_up_runtime_remedy(failure.problem.text)
        yield Finding(
            advice.kind,
            f"the last {advice.run_name} failed at {logged_at:%Y-%m-%d %H:%M} UTC: {failure.problem.text}",
            remedy or f"etcd-resize logs {advice.function} --hours {hours} shows the details",
            advice.actions,
            Severity.WARNING,
        )


def _is_in_health_report(job: Job, failure: JobFailure, report: HealthReport) -> bool:
    """Return whether the health report has its own warning about a failure, with more specific advice."""
    if job == Job.SNAPSHOT_CHECK:
        return bool((report.snapshot_checked or {}).get("problem"))
    if failure.problem.kind in {"capacity", "key"}:
        return bool(report.select_problems(failure.problem.kind))
    return job == Job.HEALING and failure.problem in report.findings.warnings


def _has_succeeded_since(job: Job, failure: JobFailure, report: HealthReport) -> bool:
    """Return whether the bucket shows a later success of a job, whose log line CloudWatch may not have yet.

    Only a recent snapshot counts, because that of a resize would otherwise hide a failing schedule for good.
    """
    if job == Job.SNAPSHOT_CHECK:
        check = report.snapshot_checked or {}
        return not check.get("problem") and bool(check.get("at", 0) > failure.logged_at)
    age = report.snapshot_age
    return job == Job.SNAPSHOT and age is not None and age < min(failure.age_seconds, RECENT_SNAPSHOT_SECONDS)


def promises_failed_healing(problem: Problem, situation: Situation) -> bool:
    """Return whether a notice announces the next step of the healing, although the last attempt has failed."""
    return (
        Job.HEALING in situation.job_failures
        and problem.kind == "automatic"
        and problem.text.endswith(situation.report.healing)
    )
