"""Check whether the certificate authority has expired, which leaves the functions no way to reach the members."""

from __future__ import annotations

from etcd_resize.model.aws.copy_keys import describe_omitted_copies
from etcd_resize_cli.diagnosis.actions import format_actions
from etcd_resize_cli.diagnosis.checks.ownership import build_new_stack_command
from etcd_resize_cli.diagnosis.findings import Finding
from etcd_resize_cli.diagnosis.situation import Situation


def find_expired_authority(situation: Situation) -> Finding | None:
    """Report an expired CA, with the command that creates a new stack with a new CA."""
    if not (problem := next(iter(situation.report.select_problems("ca-expired")), None)):
        return None

    remedy = problem.remedy
    if omission := describe_omitted_copies(situation.parameters):
        remedy += f". {omission}"

    new_stack = build_new_stack_command(situation, omitted=("ExistingTlsBucketKey", "TlsAuthorities"))
    if situation.own_snapshot:
        return Finding(problem.kind, problem.text, remedy, (new_stack,))
    line = format_actions([new_stack], situation.options)
    return Finding(
        problem.kind, problem.text, f"{remedy}. No snapshot was found. When you have one, run: {line}"
    )
