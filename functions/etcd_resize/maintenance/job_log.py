"""Log the runs of the scheduled jobs, so that ``etcd-resize status`` finds a failure after its alarm has ended."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from etcd_resize.errors import (
    REPORT_BUG_REMEDY,
    EtcdResizeError,
    Forbidden,
    Overtaken,
    Problem,
    Refused,
    describe_bug,
)
from etcd_resize.model.maintenance.jobs import Job, JobEvent, format_job_event

logger = logging.getLogger(__name__)


@dataclass
class JobRun:
    """The result of a run that raises no error. It is a success unless the job sets one of the fields."""

    is_skipped: bool = False
    problem: Problem | None = None


@contextmanager
def log_job_run(job: Job, *, on_demand: bool = False) -> Iterator[JobRun]:
    """Log the start and the outcome of the block as one run of a job, and pass its errors on."""
    run = JobRun()
    _log_event(JobEvent(job, "started"))
    with log_job_error(job, on_demand=on_demand):
        yield run
    if run.problem:
        _log_event(JobEvent(job, "failed", run.problem))
    else:
        _log_event(JobEvent(job, "skipped" if run.is_skipped else "succeeded"))


@contextmanager
def log_job_error(job: Job, *, on_demand: bool = False) -> Iterator[None]:
    """Log an error of the block as the outcome of a job's run, and pass it on.

    ``on_demand`` means that a user has requested the run. A refusal then only answers that request, and is no failure.
    A denial by AWS is one, because the scheduled runs have the same permissions.
    """
    try:
        yield
    except EtcdResizeError as error:
        is_refused_request = on_demand and isinstance(error, Refused) and error.problem.kind != Forbidden.kind
        is_skipped = is_refused_request or isinstance(error, Overtaken)
        _log_event(JobEvent(job, "skipped") if is_skipped else JobEvent(job, "failed", error.problem))
        raise
    except Exception as bug:
        problem = Problem("unknown", f"the function has a bug ({describe_bug(bug)})", REPORT_BUG_REMEDY)
        _log_event(JobEvent(job, "failed", problem))
        raise


def _log_event(event: JobEvent) -> None:
    logger.info("%s", format_job_event(event))
