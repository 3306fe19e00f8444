"""Check the status of the stack, and advise the way out that the table of statuses names."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from etcd_resize.errors import FAILED_DELETION_PAGE, FAILED_DELETION_REMEDY
from etcd_resize.model.aws.stack_status import WayOut
from etcd_resize_cli.cloud.cloudformation.ways_out import FAILED_IMPORT, describe_disabled_rollback
from etcd_resize_cli.diagnosis.actions import REPAIR, AwsCommand, Subcommand, build_protection_action
from etcd_resize_cli.diagnosis.findings import Finding, Severity
from etcd_resize_cli.diagnosis.situation import Situation

_DELETE = Subcommand(("delete",))
FINDINGS_BY_WAY_OUT = {
    WayOut.CONTINUE_ROLLBACK: Finding(
        "stack",
        "the rollback of the last change has failed, so the stack accepts no other change",
        "",
        (REPAIR,),
    ),
    WayOut.RECREATE: Finding(
        "stack",
        "the first deploy has failed",
        "remove the cause before the next one",
        (Subcommand(("deploy",)),),
    ),
    WayOut.DELETE_AND_RECREATE: Finding(
        "stack",
        "the first deploy has failed, and so has its rollback",
        "remove the cause, and delete what is left, including any data. The next etcd-resize deploy keeps the"
        " parameters",
        (_DELETE,),
    ),
    WayOut.DELETE: Finding(
        "stack",
        "the stack can only be deleted",
        "etcd-resize delete takes a last snapshot if there is data, or first says how to save the data",
        (_DELETE,),
    ),
    WayOut.FINISH_DELETION: Finding(
        "stack",
        "the stack can no longer be repaired or updated, and its instances may still have the data",
        FAILED_DELETION_REMEDY,
        (_DELETE,),
    ),
    WayOut.ASK_SUPPORT: Finding.from_problem(FAILED_IMPORT, Severity.WARNING),
}


def check_stack_status(situation: Situation) -> Iterator[Finding]:
    """Report a status in which the stack accepts no update, and which it does not leave by itself."""
    status = situation.status
    if situation.missing_route:
        yield Finding.from_problem(situation.missing_route)
    elif status.way_out == WayOut.ROLL_BACK:
        problem = describe_disabled_rollback(situation.root_name, is_express=situation.is_express)
        rollback = AwsCommand(("cloudformation", "rollback-stack", "--stack-name", situation.root_name))
        actions = () if situation.is_express else (rollback,)
        yield replace(Finding.from_problem(problem, Severity.WARNING), actions=actions)
    elif status.way_out in FINDINGS_BY_WAY_OUT:
        finding = FINDINGS_BY_WAY_OUT[status.way_out]
        if situation.is_cluster_deleted:
            finding = _describe_blocked_deletion(situation)
        if situation.has_termination_protection and (
            status.must_be_deleted or status.is_creation_rolled_back
        ):
            finding = _lift_termination_protection(finding, situation)
        yield finding


def _describe_blocked_deletion(situation: Situation) -> Finding:
    """Return the finding for a stack that has only resources without data left.

    A denial does not end by itself, so the forced deletion is then the next step. It first tries a normal one.
    """
    return Finding(
        "stack",
        "the stack has no member or instance left, but some of its other resources could not be deleted",
        "remove the cause, and repeat the deletion. If you cannot, etcd-resize delete --without-snapshot lists these"
        f" resources, and leaves them in the account. See {FAILED_DELETION_PAGE}",
        (Subcommand(("delete", "--without-snapshot")) if situation.was_denied else _DELETE,),
    )


def _lift_termination_protection(finding: Finding, situation: Situation) -> Finding:
    """Return the finding with a first action that permits the deletion. A new stack gets the protection again.

    A nested stack gets no action, because the protection belongs to its root stack, and guards other resources, too.
    """
    if situation.root_name != situation.name:
        remedy = (
            f"it is nested in {situation.root_name}, whose termination protection prevents its deletion, and also"
            " guards that stack's other resources. etcd-resize delete says how to lift the protection and to restore it"
        )
        return replace(finding, remedy=remedy, actions=())

    actions = finding.actions
    if situation.status.way_out == WayOut.RECREATE:
        actions = (Subcommand(("deploy", "--termination-protection", "on")),)
    return replace(
        finding,
        remedy=f"turn off the termination protection of the stack. Then {finding.remedy}",
        actions=(build_protection_action(situation.root_name, enabled=False), *actions),
    )
