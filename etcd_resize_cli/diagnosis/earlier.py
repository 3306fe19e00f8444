"""The problems in a health report, also in that of release 0.5 or older, which has only sentences. PURE.

Those sentences can no longer change. This is the only place that reads them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from etcd_resize.errors import REPAIR, Kind, Problem
from etcd_resize.model.serialization import from_dict

_LABEL = r"\S+ \((\w+)\)"
_SENTENCES: tuple[tuple[str, Kind, str], ...] = (
    (r"no quorum", "quorum", ""),
    (r"alarm CORRUPT on (?:an unknown member|(?:\S+ \()?(\w+))", "corrupt", ""),
    (r"alarm ", "no-space", ""),
    (rf"{_LABEL}: its data is gone", "data-gone", ""),
    (rf"{_LABEL}: no answer in time$", "slow", ""),
    (rf"{_LABEL}: ", "unhealthy", ""),
    (rf"{_LABEL} is a learner", "learner", ""),
    (rf"{_LABEL} is in the cluster, and no stack", "ghost", ""),
    (r"(\S+) at .* should be in the cluster", "stray", ""),
    (r"\d+ members are wanted", "size", ""),
    (
        r"cannot take snapshots or change members|etcd (?:asks for a user|does not (?:accept|let))",
        "login",
        "",
    ),
    (r".*certificate.* ends in .* days", "certificate", REPAIR),
    (r"there is no snapshot|the newest snapshot is too old", "snapshot", "etcd-resize snapshot"),
)


def problems(report: Mapping[str, Any], *parts: str) -> list[Problem]:
    """The values of these parts of a report: ``problems``, ``warnings``, or both."""
    if "findings" in report:
        return [from_dict(Problem, value) for part in parts for value in report["findings"][part]]
    steps = [
        f"{name}: {now}"
        for name in ("healing", "refreshing")
        if (now := report.get(name, "off")) not in {"", "off"}
    ]
    texts = {"problems": report.get("problems", ()), "warnings": (*report.get("warnings", ()), *steps)}
    return [_problem(text) for part in parts for text in texts[part]]


def _problem(text: str) -> Problem:
    for pattern, kind, command in _SENTENCES:
        if match := re.match(pattern, text):
            return Problem(kind, text, command=command, member=next(filter(None, match.groups()), ""))
    return Problem("refused", text)
