"""Read the problems in a health report of release 0.5 or earlier, which contains only messages.

The messages of those releases can no longer change, and no other module parses them. This module does no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from etcd_resize.errors import REPAIR_COMMAND, Problem, ProblemKind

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


def parse_legacy_problems(report: Mapping[str, Any], *sections: str) -> list[Problem]:
    """Convert the plain messages in a health report of release 0.5 or earlier into ``Problem`` objects.

    ``sections`` names the parts of the report to read: ``problems``, ``warnings``, or both.
    """
    steps = [
        f"{name}: {activity}"
        for name in ("healing", "refreshing")
        if (activity := report.get(name, "off")) not in {"", "off"}
    ]
    texts = {"problems": report.get("problems", ()), "warnings": (*report.get("warnings", ()), *steps)}
    return [_parse_legacy_message(text) for section in sections for text in texts[section]]


def _parse_legacy_message(text: str) -> Problem:
    for pattern, kind, command in _LEGACY_MESSAGE_PATTERNS:
        if match := re.match(pattern, text):
            return Problem(kind, text, command=command, member=next(filter(None, match.groups()), ""))
    return Problem("refused", text)
