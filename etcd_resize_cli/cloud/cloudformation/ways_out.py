"""Describe the way out of each status in which a stack accepts no update. This module does no I/O."""

from __future__ import annotations

from etcd_resize.errors import FAILED_DELETION_REMEDY, Problem
from etcd_resize.model.aws.stack_status import WayOut

FAILED_IMPORT = Problem(
    "stack",
    "the rollback of an import has failed",
    "CloudFormation has no call that continues it, so ask AWS Support, or restore a snapshot into a new stack",
)
_STATE = "the stack {name} is in {status}"
REFUSALS = {
    WayOut.WAIT: (
        "CloudFormation is changing the stack {name}: {status}. Run this again when etcd-resize status shows that the"
        " change has finished"
    ),
    WayOut.CREATE: f"{_STATE}, and has no resources: run etcd-resize deploy",
    WayOut.RECREATE: (
        "the first deploy of {name} failed: etcd-resize why says why. Then run etcd-resize deploy, which creates it"
        " again with the same parameters, and add those that you want to change"
    ),
    WayOut.DELETE_AND_RECREATE: (
        "the first deploy of {name} failed: etcd-resize why says why. Its rollback failed, too, so run etcd-resize"
        " delete. The next etcd-resize deploy keeps the parameters"
    ),
    WayOut.ROLL_BACK: f"{_STATE}, and accepts no update, because {{disabled_rollback}}",
    WayOut.CONTINUE_ROLLBACK: (
        "the last update of {name} failed, and so did its rollback: fix what etcd-resize why says, then run"
        " etcd-resize repair, which continues the rollback"
    ),
    WayOut.DELETE: (
        f"{_STATE}, and can only be deleted: run etcd-resize delete, which takes a last snapshot if there is data"
    ),
    WayOut.FINISH_DELETION: f"{_STATE}, and can only be deleted: {FAILED_DELETION_REMEDY}",
    WayOut.ASK_SUPPORT: f"{_STATE}, and accepts no update, because {FAILED_IMPORT}",
}
"""The format of the message with which a command refuses a change, by the way out of the stack's status."""


def describe_disabled_rollback(root_name: str, *, is_express: bool) -> Problem:
    """Return the way out of an update that has failed without a rollback. Only a top-level stack can roll back."""
    remedy = (
        "AWS cannot roll back express mode, so deploy the previous parameters with sam deploy --express"
        " --disable-rollback"
        if is_express
        else f"to roll it back, run aws cloudformation rollback-stack --stack-name {root_name}"
    )
    return Problem("stack", "the last update had its rollback disabled, so it is half done", remedy)
