"""Calculate the medians and ranges of the measurements, and compare them with the goals. This module does no I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import median
from typing import Any

from bench.figures.sampling import compute_spread

SCRIPT_METHOD, STACK_METHOD = "script", "stack"
"""The two methods of adding members."""
KMS_KEY_METHOD = "stack with a key"
"""A further method of restoring a snapshot: the command restores a stack that has ``SnapshotKeyArn``."""
SAM_COMMAND, ETCD_RESIZE_COMMAND = "sam deploy", "etcd-resize resize"
"""The two commands that resize a cluster."""
KEY_FIGURES = ("gap_seconds", "seconds", "function_cpu_seconds")
"""The figures of a restore that are compared with and without a KMS key."""
MAX_SAM_TO_COMMAND_RATIO = 1.35
"""sam may take at most this many times as long as ``etcd-resize``."""
WRITE_TOLERANCE_SECONDS = 0.05
"""A difference between two longest writes that one slow flush or one delay of the scheduler can cause."""
PROVIDER_MEGABYTES, PROVIDER_TIMEOUT_SECONDS, MEGABYTES_PER_VCPU = 512, 900, 1769
"""The limits of the function ``Provider``, and the memory for which Lambda allocates one vCPU
(https://docs.aws.amazon.com/lambda/latest/dg/configuration-memory.html)."""


def summarize_growth_measurements(measurements: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Summarize how long adding members took with a stack update and with a bare script, for each amount of data.

    The key ``growths`` holds the spreads of both methods, and ``measured`` holds the raw measurements. The summary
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
    """Summarize the durations of `sam deploy` and `etcd-resize resize`, and compare their medians.

    The key ``reached`` tells whether the ratio is at most ``MAX_SAM_TO_COMMAND_RATIO``.
    """
    spreads = {
        tool: {
            field: compute_spread(
                measurement[field] for measurement in measurements if measurement["way"] == tool
            )
            for field in ("seconds", "processor_seconds")
        }
        for tool in (SAM_COMMAND, ETCD_RESIZE_COMMAND)
    }
    ratio = round(
        spreads[SAM_COMMAND]["seconds"]["median"] / spreads[ETCD_RESIZE_COMMAND]["seconds"]["median"], 2
    )
    return {
        "ways": spreads,
        "rounds": len(measurements) // len(spreads),
        "ratio": ratio,
        "reached": ratio <= MAX_SAM_TO_COMMAND_RATIO,
    }


def summarize_restore_measurements(measurements: Sequence[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Compare the longest gaps of writing clients during the restores, for each size of the cluster."""
    cases: dict[tuple[int, int], list[Mapping[str, Any]]] = {}
    for restore in measurements:
        cases.setdefault((restore["members"], restore["megabytes"]), []).append(restore)
    return [_compare_restores(members, megabytes, runs) for (members, megabytes), runs in cases.items()]


def _compare_restores(members: int, megabytes: int, runs: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Summarize the restores of one cluster.

    ``lambda_seconds`` estimates how long the functions' CPU time takes with the share of a vCPU that Lambda gives them.
    """
    gaps = {
        way: compute_spread(run["gap_seconds"] for run in runs if run["way"] == way)
        for way in dict.fromkeys(run["way"] for run in runs)
    }
    script_ratio = gaps[STACK_METHOD]["median"] / gaps[SCRIPT_METHOD]["median"]
    stack = [run for run in runs if run["way"] == STACK_METHOD]
    cpu_seconds = median(run["function_cpu_seconds"] for run in stack)
    with_key = [run for run in runs if run["way"] == KMS_KEY_METHOD]
    peak_megabytes = max(run["function_peak_megabytes"] for run in (*stack, *with_key))
    goals = {f"the functions fit into {PROVIDER_MEGABYTES} MB": peak_megabytes < PROVIDER_MEGABYTES}
    releases = [way for way in gaps if way not in {SCRIPT_METHOD, STACK_METHOD, KMS_KEY_METHOD}]
    return {
        "members": members,
        "megabytes": megabytes,
        "rounds": len(stack),
        "gaps": gaps,
        "releases": releases,
        "command_seconds_by_release": {
            release: compute_spread(run["seconds"] for run in runs if run["way"] == release)
            for release in releases
        },
        "script_ratio": script_ratio,
        "command_seconds": compute_spread(run["seconds"] for run in stack),
        "function_cpu_seconds": cpu_seconds,
        "lambda_seconds": cpu_seconds * MEGABYTES_PER_VCPU / PROVIDER_MEGABYTES,
        "function_peak_megabytes": peak_megabytes,
        "profile": {
            step: {name: median(run["profile"][step][name] for run in stack) for name in figures}
            for step, figures in stack[-1]["profile"].items()
        },
        "log": stack[-1]["log"],
        "with_key": _compare_restores_with_key(with_key, stack) if with_key else None,
        "missed_goals": [goal for goal, is_reached in goals.items() if not is_reached],
        "reached": all(goals.values()),
    }


def _compare_restores_with_key(
    with_key: Sequence[Mapping[str, Any]], without_key: Sequence[Mapping[str, Any]]
) -> dict[str, dict[str, Any]]:
    """Return the spread of each figure with a KMS key, and the ratio of its median to the median without a key."""
    return {
        figure: {
            "spread": compute_spread(run[figure] for run in with_key),
            "ratio": median(run[figure] for run in with_key) / median(run[figure] for run in without_key),
        }
        for figure in KEY_FIGURES
    }


def _compare_stack_with_script(growths: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Compare the median duration and write latency of adding members by a stack update and by a bare script.

    All measurements must be for the same amount of data. The key ``reached`` is false if the stack update holds
    the writes for longer than the script, beyond the noise.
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
        row[f"{method}_seconds"] = compute_spread(select_values(method, "seconds"))
        row[f"{method}_write"] = compute_spread(select_values(method, "longest_write"))
    row["ratio"] = row["stack_seconds"]["median"] / row["script_seconds"]["median"]

    stack_writes = select_values(STACK_METHOD, "longest_write")
    script_writes = select_values(SCRIPT_METHOD, "longest_write")
    return row | {"reached": not is_slower_beyond_noise(stack_writes, script_writes)}


def is_slower_beyond_noise(writes: Sequence[float], baseline: Sequence[float]) -> bool:
    """Return whether each of ``writes`` is longer than each of ``baseline`` by more than the tolerance.

    The rounds of one method show its noise, so ranges that overlap prove nothing. If two methods are equally fast,
    five rounds of each fall into this order by chance in at most one run of 252.
    """
    return min(writes) > max(baseline) + WRITE_TOLERANCE_SECONDS
