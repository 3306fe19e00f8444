"""Calculate the medians of the measurements, and compare them with the goals. This module does no I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import median
from typing import Any

from bench.restore_profile import DOWNTIME_STEPS

SCRIPT_METHOD, STACK_METHOD = "script", "stack"
"""The two methods of adding members."""
MAX_STACK_TO_SCRIPT_RATIO = 1.15
"""The stack may take at most this many times as long as the script."""
SAM_COMMAND, ETCD_RESIZE_COMMAND = "sam deploy", "etcd-resize resize"
"""The two commands that resize a cluster."""
MAX_SAM_TO_COMMAND_RATIO = 1.35
"""sam may take at most this many times as long as ``etcd-resize``."""
MAX_RESTORE_RATIO = 1.25
"""``etcd-resize restore`` may keep etcd down at most this many times as long as the script."""
PROVIDER_MEGABYTES, PROVIDER_TIMEOUT_SECONDS, MEGABYTES_PER_VCPU = 512, 900, 1769
"""The limits of the function ``Provider``, and the memory for which Lambda allocates one vCPU
(https://docs.aws.amazon.com/lambda/latest/dg/configuration-memory.html)."""


def summarize_growth_measurements(measurements: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Summarize how long adding members took with a stack update and with a bare script, for each amount of data.

    The key ``growths`` holds the medians of both methods, and ``measured`` holds the raw measurements. The summary
    is used for ``result.json`` and docs/contributing/benchmarks.md.
    """
    amounts = dict.fromkeys(growth["megabytes"] for growth in measurements)
    return {
        "growths": [
            _compare_stack_with_script(
                [growth for growth in measurements if growth["megabytes"] == megabytes]
            )
            for megabytes in amounts
        ],
        "measured": list(measurements),
    }


def summarize_command_measurements(measurements: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Return the median durations of `sam deploy` and `etcd-resize resize`, and the ratio between them.

    The key ``reached`` tells whether the ratio is at most ``MAX_SAM_TO_COMMAND_RATIO``.
    """
    medians = {
        tool: {
            field: round(
                median(measurement[field] for measurement in measurements if measurement["way"] == tool), 2
            )
            for field in ("seconds", "processor_seconds")
        }
        for tool in (SAM_COMMAND, ETCD_RESIZE_COMMAND)
    }
    ratio = round(medians[SAM_COMMAND]["seconds"] / medians[ETCD_RESIZE_COMMAND]["seconds"], 2)
    return {
        "ways": medians,
        "rounds": len(measurements) // len(medians),
        "ratio": ratio,
        "reached": ratio <= MAX_SAM_TO_COMMAND_RATIO,
    }


def summarize_restore_measurements(measurements: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Compare the median downtimes of ``etcd-resize restore`` and of the script, for each amount of data.

    ``lambda_seconds`` estimates how long the functions' CPU time takes with the share of a vCPU that Lambda gives them.
    """
    rows = []
    for megabytes in dict.fromkeys(restore["megabytes"] for restore in measurements):
        script, stack = (
            [
                restore
                for restore in measurements
                if (restore["megabytes"], restore["way"]) == (megabytes, way)
            ]
            for way in (SCRIPT_METHOD, STACK_METHOD)
        )
        script_seconds, stack_seconds = (median(run["seconds"] for run in runs) for runs in (script, stack))
        cpu_seconds = median(run["function_cpu_seconds"] for run in stack)
        downtime = median(sum(run["profile"][step]["seconds"] for step in DOWNTIME_STEPS) for run in stack)
        rows.append(
            {
                "megabytes": megabytes,
                "rounds": len(stack),
                "script_seconds": script_seconds,
                "stack_seconds": stack_seconds,
                "downtime_seconds": downtime,
                "function_cpu_seconds": cpu_seconds,
                "lambda_seconds": cpu_seconds * MEGABYTES_PER_VCPU / PROVIDER_MEGABYTES,
                "function_peak_megabytes": max(run["function_peak_megabytes"] for run in stack),
                "profile": {
                    step: {name: median(run["profile"][step][name] for run in stack) for name in figures}
                    for step, figures in stack[-1]["profile"].items()
                },
                "log": stack[-1]["log"],
                "reached": downtime <= MAX_RESTORE_RATIO * script_seconds,
            }
        )
    return rows


def _compare_stack_with_script(growths: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Compare the median duration and write latency of adding members by a stack update and by a bare script.

    All measurements must be for the same amount of data. The key ``reached`` tells whether the stack update meets
    its performance goals.
    """

    def select_values(method: str, field: str) -> list[float]:
        return [growth[field] for growth in growths if growth["way"] == method]

    row: dict[str, Any] = {
        "megabytes": growths[0]["megabytes"],
        "rounds": len(select_values(STACK_METHOD, "seconds")),
    }
    methods = dict.fromkeys(growth["way"] for growth in growths)
    row["releases"] = [method for method in methods if method not in {SCRIPT_METHOD, STACK_METHOD}]
    for method in methods:
        row[f"{method}_seconds"] = round(median(select_values(method, "seconds")), 2)
        row[f"{method}_write"] = round(median(select_values(method, "longest_write")), 2)
        row[f"{method}_longest_write"] = round(max(select_values(method, "longest_write")), 2)
    is_fast_enough = row["stack_seconds"] <= MAX_STACK_TO_SCRIPT_RATIO * row["script_seconds"]
    return row | {"reached": is_fast_enough and row["stack_write"] <= row["script_write"]}
