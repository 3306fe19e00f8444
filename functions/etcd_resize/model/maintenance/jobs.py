"""Define the scheduled jobs, and the log lines with which the functions tell the command how each run has ended.

Other releases read these lines, so the marker, the names of the jobs and the outcomes must never change.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from enum import StrEnum
from typing import Literal

from etcd_resize.errors import MalformedRecord, Problem
from etcd_resize.model.formats.serialization import from_dict, to_json

JOB_LOG_MARKER = "etcd_resize_job"
"""The word that precedes a serialized ``JobEvent`` in a log, and by which CloudWatch filters the lines."""


class Job(StrEnum):
    """A job that the stack runs on a schedule."""

    SNAPSHOT = "snapshot"
    SNAPSHOT_CHECK = "snapshot-check"
    RENEWAL = "renewal"
    HEALING = "healing"


@dataclass(frozen=True)
class JobEvent:
    """The start or the end of one run of a job. A skipped run says nothing about whether the job works."""

    job: str
    outcome: Literal["started", "succeeded", "skipped", "failed"]
    problem: Problem | None = None
    """The cause of a failure."""


@dataclass(frozen=True)
class JobFailure:
    """The failure of a job's last run."""

    logged_at: float
    """The time of the run's last event, in seconds since the epoch."""
    age_seconds: float
    problem: Problem


def format_job_event(event: JobEvent) -> str:
    """Serialize an event to one line for the log."""
    return f"{JOB_LOG_MARKER} {to_json(event)}"


def parse_job_event(line: str) -> JobEvent | None:
    """Deserialize the event in a line of a log, or return None if the line has none."""
    try:
        return from_dict(JobEvent, json.loads(line.partition(JOB_LOG_MARKER)[2]))
    except (ValueError, MalformedRecord):
        return None
