"""Check whether the stack's functions were deployed from the sources, without the packages that they import."""

from __future__ import annotations

from etcd_resize.model.aws.stack_status import WayOut
from etcd_resize_cli.diagnosis.actions import Action, AwsCommand, Subcommand
from etcd_resize_cli.diagnosis.checks.stack_status import check_stack_status
from etcd_resize_cli.diagnosis.findings import Finding
from etcd_resize_cli.diagnosis.situation import Situation


def find_unbuilt_functions(situation: Situation) -> Finding | None:
    """Report functions that lack their packages, with the commands that deploy a build.

    Such functions fail every event, even that of a rollback. CloudFormation must then skip their resources before it
    accepts a deployment.
    """
    if not (situation.report_error and situation.report_error.kind == "unbuilt") or situation.is_changing:
        return None

    text = (
        "the stack's functions were deployed without their packages, so they can neither take a snapshot nor replace"
        " a member. That does not stop etcd"
    )
    remedy = "deploy a build"
    actions = list[Action]([Subcommand(("deploy",))])

    if situation.status.way_out == WayOut.CONTINUE_ROLLBACK:
        stack = ("--stack-name", situation.name)
        skip = ("--resources-to-skip", *situation.failed_resources) if situation.failed_resources else ()
        remedy = (
            "finish the failed rollback without the resources that need the functions, then deploy a build"
        )
        actions[:0] = (
            AwsCommand(("cloudformation", "continue-update-rollback", *stack, *skip)),
            AwsCommand(("cloudformation", "wait", "stack-rollback-complete", *stack)),
        )
    elif blocker := next(check_stack_status(situation), None):
        remedy = "let the stack accept updates again, then deploy a build"
        actions = list(blocker.actions)

    return Finding("unbuilt", text, remedy, tuple(actions))
