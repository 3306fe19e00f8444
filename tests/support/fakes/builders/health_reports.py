"""Build the health reports from which ``status`` and ``repair`` derive their advice."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

from etcd_resize.errors import Problem, ProblemKind
from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.formats.serialization import to_dict
from etcd_resize_cli.deployment import parameters, release_template
from etcd_resize_cli.diagnosis.findings import choose_next_command
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from tests.support.fakes.builders.situations import parse_situation

GIB = 1024**3
UNREACHABLE = {
    "healthy": False,
    "reachable": False,
    "leader": False,
    "version": "",
    "problem": "cannot be reached",
}
SLOW_READ = {"read_seconds": 0.9}


def build_member(number: int, **overrides: Any) -> dict[str, Any]:
    """Build a member entry of the health report. Member 1 is the leader."""
    member = {
        "id": f"{number:x}",
        "name": f"etcd-{number}",
        "endpoint": f"https://10.0.0.{number}:2379",
        "healthy": True,
        "problem": "",
        "leader": number == 1,
        "learner": False,
        "version": "3.6.17",
        "db_size": GIB // 10,
        "db_in_use": GIB // 10,
        "quota_used": 0.05,
        "read_seconds": 0.002,
    } | overrides
    return {"reachable": bool(member["version"])} | member


def build_health_report(
    *members: dict[str, Any], problems: Iterable[Problem] = (), **overrides: Any
) -> dict[str, Any]:
    """Build the health report of a stack that manages three members with the default quota."""
    managed = [
        {"name": f"etcd-{number}", "address": f"10.0.0.{number}", "instance": f"i-{number}", "quota": 2 * GIB}
        for number in (1, 2, 3)
    ]
    base = {"state": "degraded", "has_quorum": True, "wanted": 3, "members": members, "managed": managed}
    return (
        base
        | {"divergences": [], "findings": {"problems": [*map(to_dict, problems)], "warnings": []}}
        | overrides
    )


def build_problems(kind: ProblemKind, *members: str) -> list[Problem]:
    """Build one problem of the given kind for each member."""
    return [Problem(kind, "any text", member=member) for member in members]


def get_recommended_command(health: dict[str, Any], *instances: MemberInstance, **overrides: Any) -> str:
    """Return the command that ``status`` recommends, and check that the template accepts its parameters."""
    recommended = choose_next_command(diagnose_problems(parse_situation(health, instances, **overrides)))
    assignments = (
        re.findall("[A-Z][A-Za-z]+=[^ ]+", recommended) if recommended.startswith("etcd-resize") else []
    )
    parameters.check_allowed_values(
        parameters.parse_assignments(assignments, release_template.get_parameter_types()),
        release_template.get_allowed_values(),
    )
    return recommended


def build_report(
    *overrides: dict[str, Any], slow_volumes: str = "", leader_evidence: dict[str, Any] | None = None
) -> dict[str, Any]:
    """Build a health report with one member for each override. ``slow_volumes`` has one digit for each member ID."""
    members = [build_member(number, **override) for number, override in enumerate(overrides, 1)]
    timed_out = [member["id"] for member in members if member["read_seconds"] is None]
    # A real report warns of a slow volume only if the member has answered its test read.
    warned = [number for number in slow_volumes if number not in timed_out]
    problems = [*build_problems("slow", *timed_out), *build_problems("slow-fsync", *warned)]
    evidence = {f"etcd-{number}": {"slow_fsyncs": 19} for number in slow_volumes}
    evidence |= {} if leader_evidence is None else {"etcd-1": leader_evidence}
    return build_health_report(*members, problems=problems, **({"evidence": evidence} if evidence else {}))
