"""Parse the health report of any release. Up to release 0.5, it has its problems only as messages.

The messages of those releases can no longer change, and no other module parses them. This module does no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from etcd_resize.errors import REPAIR_COMMAND, Problem, ProblemKind
from etcd_resize.model.report import (
    HealthReport,
    ReportedFindings,
)
from etcd_resize.model.serialization import from_dict

_MEMBER_LABEL_PATTERN = r"\S+ \((\w+)\)"
_LEGACY_MESSAGE_PATTERNS: tuple[tuple[str, ProblemKind, str], ...] = (
    (r"no quorum", "quorum", ""),
    (r"alarm CORRUPT on (?:an unknown member|(?:\S+ \()?(\w+))", "corrupt", ""),
    (r"alarm ", "no-space", ""),
    (rf"{_MEMBER_LABEL_PATTERN}: its data is gone", "data-gone", ""),
    (rf"{_MEMBER_LABEL_PATTERN}: no answer in time$", "slow", ""),
    (rf"{_MEMBER_LABEL_PATTERN}: ", "unhealthy", ""),
    (rf"{_MEMBER_LABEL_PATTERN} is a learner", "learner", ""),
    (rf"{_MEMBER_LABEL_PATTERN} is in the cluster, and no stack", "ghost", ""),
    (r"(\S+) at .* should be in the cluster", "stray", ""),
    (r"\d+ members are wanted", "size", ""),
    (
        r"cannot take snapshots or change members|etcd (?:asks for a user|does not (?:accept|let))",
        "login",
        "",
    ),
    (r".*certificate.* ends in .* days", "certificate", REPAIR_COMMAND),
    (r"there is no snapshot|the newest snapshot is too old", "snapshot", "etcd-resize snapshot"),
)
"""The pattern of each legacy message, with the kind of its problem and the command that fixes it."""


def parse_report(document: Mapping[str, Any]) -> HealthReport:
    """Parse the response of a health function. Raise MalformedRecord if a value has the wrong type."""
    report = from_dict(HealthReport, document)
    if "findings" in document:
        return report
    activities = {"healing": report.healing, "refreshing": report.refreshing}
    steps = [
        Problem("automatic", f"{name}: {step}")
        for name, step in activities.items()
        if step not in {"", "off"}
    ]
    problems, warnings = (map(_parse_legacy_message, texts) for texts in (report.problems, report.warnings))
    return replace(report, findings=ReportedFindings((*problems,), (*warnings, *steps)))


def _parse_legacy_message(text: str) -> Problem:
    for pattern, kind, command in _LEGACY_MESSAGE_PATTERNS:
        if match := re.match(pattern, text):
            return Problem(kind, text, command=command, member=next(filter(None, match.groups()), ""))
    return Problem("refused", text)
