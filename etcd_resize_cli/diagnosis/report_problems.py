"""Read the problems in a health report of any release. This module does no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from etcd_resize.errors import Problem, ProblemKind
from etcd_resize.model.serialization import from_dict
from etcd_resize.planning.links import PeerLinks
from etcd_resize_cli.compatibility.legacy_report import parse_legacy_problems


def parse_report_problems(report: Mapping[str, Any], *sections: str) -> list[Problem]:
    """Return the problems in the named sections of a health report: ``problems``, ``warnings``, or both."""
    if "findings" not in report:
        return parse_legacy_problems(report, *sections)
    return [from_dict(Problem, value) for section in sections for value in report["findings"][section]]


def list_affected_members(report: Mapping[str, Any], kind: ProblemKind) -> list[str]:
    """Return the members that have a problem or a warning of this kind in the health report.

    The list has one entry for each problem, which is the member's ID or name. The entry is an empty string for a
    problem that concerns no particular member.
    """
    return [
        problem.member
        for problem in parse_report_problems(report, "problems", "warnings")
        if problem.kind == kind
    ]


def parse_peer_links(report: Mapping[str, Any]) -> PeerLinks | None:
    """Return the connections between the members, or None if the health report does not have them.

    They are missing if no member responds, and in the reports of release 0.6 and older.
    """
    return from_dict(PeerLinks, report["links"]) if report.get("links") else None
