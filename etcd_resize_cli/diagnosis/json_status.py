"""Build the document that ``etcd-resize status --json`` prints. This module does no I/O."""

from __future__ import annotations

from typing import Any

from etcd_resize.model.report import (
    DEGRADED,
    HEALTHY,
)
from etcd_resize.model.serialization import to_dict
from etcd_resize_cli.diagnosis.checks.network import check_client_rules, check_cluster_rules
from etcd_resize_cli.diagnosis.checks.quorum import check_unfenced_instances
from etcd_resize_cli.diagnosis.findings import choose_next_command, serialize_finding
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.diagnosis.summary import format_health_headline


def build_status_document(stack: str, situation: Situation) -> dict[str, Any]:
    """Return the health report, with what only the command knows, and with the diagnosis that ``status`` prints.

    Unlike the text, ``state`` is degraded while members join or leave.
    """
    report, findings = situation.report, diagnose_problems(situation)
    problems = [*map(str, (*check_cluster_rules(situation), *situation.resource_problems))]
    warnings = [*map(str, filter(None, (situation.outdated_role, *check_unfenced_instances(situation))))]
    warnings += map(str, check_client_rules(situation))
    zone_problems = filter(None, (*situation.zone_problems, situation.layout_warning))
    warnings += (
        f"{problem}. Run: {problem.command}" if problem.command else str(problem) for problem in zone_problems
    )
    document: dict[str, Any] = {}
    if report.state:
        zones = {instance.address: instance.zone for instance in situation.displayed_instances}
        is_degraded = problems or situation.locks_out_new_clients
        document = to_dict(report) | {
            "state": DEGRADED if is_degraded and report.state == HEALTHY else report.state,
            "members": [
                {**to_dict(member), "zone": zones.get(member.address) or None} for member in report.members
            ],
        }
    return document | {
        "text": [*report.text, *problems, *warnings],
        "problems": [*report.problems, *problems],
        "warnings": [*report.warnings, *warnings],
        "missing": [*map(to_dict, situation.resource_problems)],
        "headline": format_health_headline(stack, situation, findings),
        "quorum": situation.assessment.quorum,
        "diagnosis": [serialize_finding(finding, situation.options) for finding in findings],
        "next": choose_next_command(findings, situation.options),
    }
