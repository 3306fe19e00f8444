"""Calculates the medians of the measurements, and compares them with the goals. PURE."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import median
from typing import Any

SCRIPT, STACK = "script", "stack"
"""The two ways to add members."""
FACTOR = 1.15
"""How many times as long as the script the stack may take."""
SAM, OWN = "sam deploy", "etcd-resize resize"
"""The two commands that resize a cluster."""
SAM_FACTOR = 1.35
"""How many times as long as the project's own command sam may take."""


def result(measured: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """The result of all measurements, for ``result.json`` and for the page.

    ``growths`` compares the medians of both ways, for each amount of data.
    """
    amounts = dict.fromkeys(growth["megabytes"] for growth in measured)
    return {
        "growths": [
            _row([growth for growth in measured if growth["megabytes"] == megabytes]) for megabytes in amounts
        ],
        "measured": list(measured),
    }


def of_commands(measured: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """The medians of both commands, and the ratio of their times."""
    ways = {
        way: {
            field: round(median(turn[field] for turn in measured if turn["way"] == way), 2)
            for field in ("seconds", "processor_seconds")
        }
        for way in (SAM, OWN)
    }
    ratio = round(ways[SAM]["seconds"] / ways[OWN]["seconds"], 2)
    return {
        "ways": ways,
        "rounds": len(measured) // len(ways),
        "ratio": ratio,
        "reached": ratio <= SAM_FACTOR,
    }


def _row(growths: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    def values(way: str, field: str) -> list[float]:
        return [growth[field] for growth in growths if growth["way"] == way]

    row: dict[str, Any] = {
        "megabytes": growths[0]["megabytes"],
        "rounds": len(values(STACK, "seconds")),
    }
    for way in (SCRIPT, STACK):
        row[f"{way}_seconds"] = round(median(values(way, "seconds")), 2)
        row[f"{way}_write"] = round(median(values(way, "longest_write")), 2)
        row[f"{way}_longest_write"] = round(max(values(way, "longest_write")), 2)
    in_time = row["stack_seconds"] <= FACTOR * row["script_seconds"]
    return row | {"reached": in_time and row["stack_write"] <= row["script_write"]}
