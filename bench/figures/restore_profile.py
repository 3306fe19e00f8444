"""Divide the time of one ``etcd-resize restore`` into steps, using the log of ``Provider``. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from etcd_resize.planning.recovery.phases import BeginRecovery, PrepareData, TakeFinalSnapshot

VERIFICATION_STEP = "last snapshot: verify and store it"
STEPS = (
    "start the command, and copy the snapshot inside S3",
    "verify the snapshot, and revoke its leases",
    "check the cluster again, and stage the snapshot",
    "stop etcd",
    "last snapshot: upload the member's database",
    VERIFICATION_STEP,
    "start etcd from the snapshot, and add the other members",
    "check the stack, and end the command",
)
UPLOAD_FINISHED_MESSAGE = "read the data of a member: done"
REPORT_PATTERN = re.compile(r"REPORT RequestId: \S+\s+Duration: (?P<milliseconds>[0-9.]+) ms")
"""The line that Lambda logs at the end of an invocation."""

Log = Sequence[tuple[float, str]]
"""Log messages with their times in seconds since the epoch, oldest first."""


class CpuSample(NamedTuple):
    """The CPU time that had been used up to a moment."""

    time: float
    function_seconds: float
    server_seconds: float
    """The CPU time of the playground's server, which does the work of S3 and of the other AWS services."""


def build_profile(
    start_time: float, end_time: float, log: Log, samples: Sequence[CpuSample]
) -> dict[str, dict[str, float]]:
    """Return the duration and the CPU times of each of the ``STEPS``.

    Raise ValueError if the log lacks the beginning of a step.
    """
    invocations = [
        (logged_at - float(match["milliseconds"]) / 1000, logged_at)
        for logged_at, message in log
        if (match := REPORT_PATTERN.search(message))
    ]
    (preview_start, preview_end), *_, (_, recovery_end) = invocations
    messages = (
        str(BeginRecovery()),
        str(TakeFinalSnapshot()),
        UPLOAD_FINISHED_MESSAGE,
        str(PrepareData()),
    )
    recovery_steps = [_find_last_message_time(log, message) for message in messages]
    boundaries = start_time, preview_start, preview_end, *recovery_steps, recovery_end, end_time
    profile = {}
    for step, (begin, end) in zip(STEPS, pairwise(boundaries), strict=True):
        first, last = _find_nearest_sample(samples, begin), _find_nearest_sample(samples, end)
        profile[step] = {
            "seconds": end - begin,
            "function_cpu_seconds": last.function_seconds - first.function_seconds,
            "server_cpu_seconds": last.server_seconds - first.server_seconds,
        }
    return profile


def _find_last_message_time(log: Log, ending: str) -> float:
    times = [logged_at for logged_at, message in log if message.endswith(ending)]
    if not times:
        raise ValueError(f"no message in the log of Provider ends with {ending!r}")
    return times[-1]


def _find_nearest_sample(samples: Sequence[CpuSample], time: float) -> CpuSample:
    return min(samples, key=lambda sample: abs(sample.time - time))
