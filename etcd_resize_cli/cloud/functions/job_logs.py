"""Search the functions' logs for the scheduled jobs whose last run has failed."""

from __future__ import annotations

import time
from collections.abc import Iterable
from threading import Thread

from etcd_resize.model.maintenance.jobs import JOB_LOG_MARKER, Job, JobFailure, parse_job_event
from etcd_resize.planning.health.jobs import find_last_failure
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.functions.function_logs import fetch_log_events
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account

JOB_FUNCTIONS = {
    Job.SNAPSHOT: "upkeep",
    Job.SNAPSHOT_CHECK: "check",
    Job.RENEWAL: "resize",
    Job.HEALING: "health",
}
"""The suffix of the name of the function that runs each job."""
SEARCH_WINDOWS_HOURS = (2, 26, 32 * 24)
"""The periods that contain the last run of an hourly, a daily and a monthly schedule.

CloudWatch returns the oldest lines first, so a longer period is searched only if the shorter one has no result.
"""
SEARCH_TIMEOUT_SECONDS = 5.0
MAX_PACING_SECONDS = 120.0
"""How long a search may wait for its turns under AWS's quota, in addition to its timeout."""
_PURPOSE = "check the last runs of the scheduled jobs"


def fetch_job_failures(
    account: Account, stack: Stack, jobs: Iterable[Job], timeout_seconds: float = SEARCH_TIMEOUT_SECONDS
) -> dict[Job, JobFailure]:
    """Return the failure of each of these jobs whose last run is known to have failed.

    A log that cannot be read completely within the timeout is reported as a skipped step, because its remaining lines
    could contain a success. The time that a search waits behind those of other clusters does not count.
    """
    failures: dict[Job, JobFailure] = {}

    def search_log(job: Job) -> None:
        with denials.skip_on_error(_PURPOSE):
            if failure := _fetch_last_failure(account, stack, job):
                failures[job] = failure

    # Python waits for the threads of an executor before it exits, so a call that hangs would block the command.
    threads = [Thread(target=search_log, args=(job,), daemon=True) for job in jobs]
    deadline = time.monotonic() + timeout_seconds

    def get_remaining_seconds(thread: Thread) -> float:
        delay = account.log_search_limiter.get_total_delay(thread)
        return deadline + min(delay, MAX_PACING_SECONDS) - time.monotonic()

    for thread in threads:
        thread.start()
    for thread in threads:
        while thread.is_alive() and (seconds := get_remaining_seconds(thread)) > 0:
            thread.join(seconds)
        if thread.is_alive():
            denials.record_failure(
                _PURPOSE, TimeoutError(f"the search of the logs timed out after {timeout_seconds:g} s")
            )
    return {job: failures[job] for job in Job if job in failures}


def _fetch_last_failure(account: Account, stack: Stack, job: Job) -> JobFailure | None:
    now = time.time()
    for hours in SEARCH_WINDOWS_HOURS:
        since = max(now - hours * 3600, stack.created_at)
        lines = fetch_log_events(account, stack, JOB_FUNCTIONS[job], since, filterPattern=JOB_LOG_MARKER)
        events = [
            (line["timestamp"] / 1000, event)
            for line in lines
            if (event := parse_job_event(line["message"])) and event.job == job
        ]

        if failure := find_last_failure(events, now):
            return failure
        if since == stack.created_at or any(event.outcome == "succeeded" for _, event in events):
            break
    return None
