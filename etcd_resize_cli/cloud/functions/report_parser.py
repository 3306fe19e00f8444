"""Parse the health report of any release. Up to release 0.5, it has its problems only as messages.

The messages of those releases can no longer change, and no other module parses them. This module does no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from etcd_resize.errors import REPAIR_COMMAND, Problem, ProblemKind
from etcd_resize.model.formats.serialization import from_dict
from etcd_resize.model.health.report import (
    HealthReport,
    ReportedFindings,
)
from etcd_resize.model.membership import parse_host
from etcd_resize.planning.health.comparison import SPLIT_HELP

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
_LEGACY_SPLIT_PATTERN = re.compile(r"the endpoints belong to different clusters")


def parse_report(document: Mapping[str, Any]) -> HealthReport:
    """Parse the response of a health function. Raise MalformedRecord if a value has the wrong type."""
    report = from_dict(HealthReport, document)
    if "findings" in document:
        return report if "divergences" in document else _recognize_split_brain(report)
    activities = {"healing": report.healing, "refreshing": report.refreshing}
    steps = [
        Problem("automatic", f"{name}: {step}")
        for name, step in activities.items()
        if step not in {"", "off"}
    ]
    problems, warnings = (map(_parse_legacy_message, texts) for texts in (report.problems, report.warnings))
    return replace(report, findings=ReportedFindings(tuple(problems), (*warnings, *steps)))


def _recognize_split_brain(report: HealthReport) -> HealthReport:
    """Mark the problem with which the releases 0.6 to 0.8 report members of different clusters.

    Their remedy blames ``ExistingEndpoints``, and their text names one endpoint of each cluster.
    """
    names = {member.address: member.name for member in report.managed}

    def convert(problem: Problem) -> Problem:
        if not _LEGACY_SPLIT_PATTERN.match(problem.text):
            return problem
        text = re.sub(r"https?://\S+", lambda url: names.get(parse_host(url[0]), url[0]), problem.text)
        remedy = (
            "the stack's functions are too old to tell which side is right, and take no snapshots meanwhile. Replace"
            f" no member until you have stopped those that have split off, and saved their data ({SPLIT_HELP})"
        )
        return Problem("split", text, remedy)

    problems = tuple(map(convert, report.findings.problems))
    return replace(report, findings=replace(report.findings, problems=problems))


def _parse_legacy_message(text: str) -> Problem:
    for pattern, kind, command in _LEGACY_MESSAGE_PATTERNS:
        if match := re.match(pattern, text):
            return Problem(kind, text, command=command, member=next(filter(None, match.groups()), ""))
    return Problem("refused", text)
