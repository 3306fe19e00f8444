"""Check the snapshots' schedule, their daily check and their copies for the checklist. This module does no I/O."""

from __future__ import annotations

from dataclasses import replace

from etcd_resize.maintenance.report.results import Topic
from etcd_resize.maintenance.report.warnings import MAX_CHECK_AGE_HOURS, compute_max_snapshot_age
from etcd_resize.model.aws.copy_keys import COPIES_HELP
from etcd_resize.model.health.report import HealthReport
from etcd_resize.model.maintenance.jobs import Job
from etcd_resize_cli.diagnosis.actions import SNAPSHOT, Subcommand, parse_actions
from etcd_resize_cli.diagnosis.checklist.model import Facts, Item, ItemState
from etcd_resize_cli.diagnosis.checklist.remedies import (
    build_deployment,
    convert_finding,
    find_disabled_schedule,
)
from etcd_resize_cli.diagnosis.checks.jobs import check_failed_jobs
from etcd_resize_cli.diagnosis.checks.stack import check_copy_key
from etcd_resize_cli.diagnosis.findings import Finding
from etcd_resize_cli.stack_parameters import StackParameters
from etcd_resize_cli.terminal.formatting import format_age, format_utc_time

FAILURE_PAGE = "docs/incidents/failed-snapshot.md"
CHECK_FAILURE_PAGE = f"{FAILURE_PAGE}#snapshot-check-fails"
SCHEDULE_PAGE = "docs/guides/snapshots.md#take-snapshots-more-often"
CHECK_SNAPSHOT = Subcommand(("snapshot", "--check"))
UNCHECKED_RISK = "a damaged snapshot goes unnoticed"
HOURLY_SNAPSHOTS = "SnapshotRate=rate(1 hour)"


def check_schedule(facts: Facts) -> Item:
    """Check that the stack takes snapshots on a schedule, and that the newest one is recent."""
    return _find_broken_schedule(facts) or _check_snapshot_age(facts)


def _find_broken_schedule(facts: Facts) -> Item | None:
    """Return an open item if something is known to stop the scheduled snapshots, or their alarm."""
    parameters = facts.situation.parameters
    report = facts.situation.report
    risk = "a restore can lose all recent writes"

    if _are_snapshots_off(parameters):
        return Item(
            ItemState.OPEN, f"Scheduled snapshots are off, so {risk}.", (build_deployment(HOURLY_SNAPSHOTS),)
        )
    if parameters.lacks_snapshot_age_limit:
        return Item(
            ItemState.OPEN,
            "SnapshotRate is a cron schedule without a maximum age, so no alarm fires if the snapshots stop.",
            remedy="Set SnapshotMaxAgeHours to twice the schedule's longest interval.",
            page=SCHEDULE_PAGE,
        )
    for problem in report.select_problems("key"):
        return convert_finding(Finding.from_problem(problem), FAILURE_PAGE)
    return find_disabled_schedule(facts, "snapshots", risk) or _find_failed_job(facts, Job.SNAPSHOT)


def _check_snapshot_age(facts: Facts) -> Item:
    parameters = facts.situation.parameters
    report = facts.situation.report
    if report.snapshot_used is None:
        return Item(ItemState.UNKNOWN, "The age of the newest snapshot is not known.")
    if report.snapshot_age is None:
        return Item(ItemState.OPEN, "There is no snapshot yet, so the data cannot be restored.", (SNAPSHOT,))

    age = f"The newest snapshot is {format_age(report.snapshot_age)} old"
    if report.snapshot_used > 1:
        return Item(ItemState.OPEN, f"{age}, so a restore loses more writes than planned.", (SNAPSHOT,))
    if not facts.situation.find_schedule("snapshots"):
        return Item(
            ItemState.UNKNOWN, f"{age}, but EventBridge has not said whether the schedule is enabled."
        )
    return Item(ItemState.DONE, f"{age}, and the schedule is {parameters.snapshot_rate}.")


def check_verification(facts: Facts) -> Item:
    """Check that the daily check is on, and name the snapshot that it has verified last."""
    return _find_disabled_check(facts) or _find_failed_check(facts) or _check_age_of_last_check(facts)


def _find_disabled_check(facts: Facts) -> Item | None:
    """Return an open item if the daily check is known not to run."""
    parameters = facts.situation.parameters
    report = facts.situation.report

    if parameters.snapshot_check == "off":
        return Item(
            ItemState.OPEN,
            f"SnapshotCheck is off, so {UNCHECKED_RISK}.",
            (build_deployment("SnapshotCheck=on"),),
        )
    if _are_snapshots_off(parameters) and Job.SNAPSHOT_CHECK not in report.scheduled_jobs:
        text = f"Without scheduled snapshots, there is no daily check, so {UNCHECKED_RISK}."
        return Item(ItemState.OPEN, text, (build_deployment(HOURLY_SNAPSHOTS),))
    return find_disabled_schedule(facts, "snapshot check", UNCHECKED_RISK)


def _check_age_of_last_check(facts: Facts) -> Item:
    if _is_unknown(Topic.SNAPSHOT_CHECK, facts.situation.report):
        return Item(ItemState.UNKNOWN, "The result of the last check is not known.")

    result = facts.last_check
    if not (result and result.snapshot):
        return Item(
            ItemState.OPEN, f"No check of a snapshot is recorded, so {UNCHECKED_RISK}.", (CHECK_SNAPSHOT,)
        )

    proof = f"{result.snapshot} was verified at {format_utc_time(result.finished_at)}"
    age = facts.now - result.finished_at
    if age > MAX_CHECK_AGE_HOURS * 3600:
        return Item(
            ItemState.OPEN,
            f"{proof}, but none in the {format_age(age)} since, so {UNCHECKED_RISK}.",
            (CHECK_SNAPSHOT,),
        )
    if not facts.situation.find_schedule("snapshot check"):
        return Item(
            ItemState.UNKNOWN, f"{proof}, but EventBridge has not said whether the daily check is enabled."
        )
    return Item(ItemState.DONE, f"{proof}.")


def _find_failed_check(facts: Facts) -> Item | None:
    """Return an open item if the last check has failed, or its function has ended without a result."""
    result = facts.last_check
    if not (result and result.problem):
        return _find_failed_job(facts, Job.SNAPSHOT_CHECK)

    # The report repeats the command that raises a limit of the check until that command has run.
    commands = {problem.command for problem in facts.situation.report.select_problems("snapshot")}
    preparation = parse_actions(result.command) if result.command in commands else ()
    text = (
        f"The check of {result.snapshot} failed at {format_utc_time(result.finished_at)}, so a restore may fail:"
        f" {result.problem}."
    )
    return Item(ItemState.OPEN, text, (*preparation, CHECK_SNAPSHOT), page=CHECK_FAILURE_PAGE)


def check_copies(facts: Facts) -> Item:
    """Check that another region or account has a recent, encrypted copy of a snapshot."""
    parameters = facts.situation.parameters
    bucket = parameters.snapshot_copy_bucket

    if not bucket:
        return Item(
            ItemState.OPEN,
            "The snapshots are not copied, so all data is lost with the region.",
            page=COPIES_HELP,
        )
    for finding in check_copy_key(parameters):
        return convert_finding(finding, COPIES_HELP)
    return _check_copy_age(bucket, parameters, facts.situation.report)


def _check_copy_age(bucket: str, parameters: StackParameters, report: HealthReport) -> Item:
    if _is_unknown(Topic.SNAPSHOT_COPY, report):
        return Item(ItemState.UNKNOWN, f"The age of the newest copy in {bucket} is not known.")
    if report.copy_age is None:
        return Item(
            ItemState.OPEN,
            f"{bucket} has no copy yet, so all data is lost with the region.",
            (SNAPSHOT,),
            page=FAILURE_PAGE,
        )

    age = f"The newest copy in {bucket} is {format_age(report.copy_age)} old"
    max_age = compute_max_snapshot_age(parameters.snapshot_rate, parameters.snapshot_max_age_hours)
    if max_age is None:
        return Item(ItemState.OPEN, f"{age}, and no alarm fires if it is the last one.", page=SCHEDULE_PAGE)
    if report.copy_age > max_age or _has_last_copy_failed(report):
        text = f"{age}, and a later one is missing, so the writes since then are lost with the region."
        return Item(ItemState.OPEN, text, (SNAPSHOT,), page=FAILURE_PAGE)
    return Item(ItemState.DONE, f"{age}.")


def _has_last_copy_failed(report: HealthReport) -> bool:
    """Return whether the newest snapshot lacks a copy because of a failure.

    The snapshots of a resize are never copied, so the report's warning is needed, too. That warning has no command.
    """
    is_behind = (report.copy_age or 0) > (report.snapshot_age or 0)
    return is_behind and any(not problem.command for problem in report.select_problems("snapshot"))


def _are_snapshots_off(parameters: StackParameters) -> bool:
    return parameters.has_empty_snapshot_rate or parameters.snapshot_rate == "off"


def _is_unknown(topic: Topic, report: HealthReport) -> bool:
    """Return whether there is no report, or the health function could not read this part of it."""
    return not report.state or any(
        problem.text.startswith(topic) for problem in report.select_problems("unknown")
    )


def _find_failed_job(facts: Facts, job: Job) -> Item | None:
    """Return an open item if the last run of a scheduled job is known to have failed."""
    failures = {name: failure for name, failure in facts.situation.job_failures.items() if name == job}
    findings = check_failed_jobs(replace(facts.situation, job_failures=failures))
    return next((convert_finding(finding, FAILURE_PAGE) for finding in findings), None)
