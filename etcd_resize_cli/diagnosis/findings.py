"""Define a finding. The headline, ``Next:``, ``list`` and ``--json`` are all made from one list of these."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import IntEnum, auto
from typing import Any

from etcd_resize.errors import Problem, ProblemKind
from etcd_resize.model.formats.text import escape_text
from etcd_resize_cli.diagnosis.actions import Action, ExternalCommand, format_actions, parse_actions


class Severity(IntEnum):
    """How much a finding matters, in ascending order."""

    NOTICE = auto()
    """The cluster is fine in spite of it."""
    WARNING = auto()
    """It needs attention, but the cluster is still healthy."""
    PROBLEM = auto()
    """Something is wrong, and ``status`` exits with 1. Pipelines rely on that, so list a new one in the changelog."""
    OUTAGE = auto()
    """There is evidence that clients cannot write."""


@dataclass(frozen=True)
class Finding:
    """Something that the user should know about a cluster, and what to do about it."""

    kind: ProblemKind
    text: str
    remedy: str = ""
    """What a person can do."""
    actions: tuple[Action, ...] = ()
    """The commands that fix it, in their order."""
    severity: Severity = Severity.PROBLEM
    members: tuple[str, ...] = ()
    """The names of the affected members."""
    obstacle: str = ""
    """Why the commands that would fix it are not advised now."""

    @classmethod
    def from_problem(cls, problem: Problem, severity: Severity = Severity.PROBLEM) -> Finding:
        """Convert a problem that another component has found. One that has a command is at least a warning."""
        severity = max(severity, Severity.WARNING) if problem.command else severity
        return cls(problem.kind, problem.text, problem.remedy, parse_actions(problem.command), severity)

    @property
    def command(self) -> str:
        """Return the actions as a line for a shell, or an empty string if there are none."""
        return format_actions(self.actions)

    def __str__(self) -> str:
        return escape_text(": ".join(filter(None, (self.text, self.remedy))))


def choose_next_command(findings: Iterable[Finding], options: str = "") -> str:
    """Return the command of the first finding that has one, with the user's global ``options``, or an empty string."""
    return format_actions(next((finding.actions for finding in findings if finding.actions), ()), options)


def needs_connection(findings: Iterable[Finding]) -> bool:
    """Return whether the next command is etcdctl, which takes its cluster from the shell, and not from an option."""
    actions = next((finding.actions for finding in findings if finding.actions), ())
    return any(
        isinstance(action, ExternalCommand) and action.line.startswith(("etcdctl ", "ETCDCTL_"))
        for action in actions
    )


def serialize_finding(finding: Finding, options: str = "") -> dict[str, Any]:
    """Convert a finding to the JSON data that ``status`` and ``list`` print."""
    return {
        "kind": finding.kind,
        "severity": finding.severity.name.lower(),
        "members": finding.members,
        "text": finding.text,
        "remedy": finding.remedy,
        "command": format_actions(finding.actions, options),
        "obstacle": finding.obstacle,
    }
