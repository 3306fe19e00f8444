"""Whether a deletion can take its last snapshot.

This must be known before it begins: if the snapshot fails, CloudFormation still deletes the functions and their key.
"""

from __future__ import annotations

from etcd_resize.errors import REPAIR
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack, health_report, invoke
from etcd_resize_cli.diagnosis import members, summary
from etcd_resize_cli.diagnosis.findings import Report
from etcd_resize_cli.problem import Failed
from etcd_resize_cli.repair import parts
from etcd_resize_cli.repair.parts import Inventory

NEEDED = {"Provider", "ProviderRole", "Inside", "InsideRole", "NetworkProvider", "NetworkRole"}
"""The resources without which a deletion fails."""


def examine(account: Account, stack: Stack) -> tuple[Report, str]:
    """The health report, if there is one, and what stands in the way of the snapshot; empty if nothing is known."""
    inventory = parts.inventory(account, stack)
    if (obstacle := missing_obstacle(inventory, stack.status)) or stack.status == "DELETE_FAILED":
        return {}, obstacle
    try:
        health = health_report(account, stack)
    except Failed as problem:
        if inventory.damages:
            return {}, f"{inventory.damages[0].problem.text}. Run etcd-resize status"
        if inventory.missing:
            return {}, _deleted(inventory)
        # the stack of an early release, or one whose creation has failed, has no such function
        is_due = stack.was_created and stack.status != "CREATE_FAILED" and problem.kind != "stack"
        return {}, str(problem) if is_due or problem.kind == "missing" else ""
    instances = (
        members.instances(account, stack) if stack.was_created and summary.needs_recovery(health) else ()
    )
    stopped = [instance.member for instance in instances if instance.state in {"stopping", "stopped"}]
    return health, summary.snapshot_obstacle(health, stopped)


def missing_obstacle(inventory: Inventory, status: str) -> str:
    """What the deletion lacks; empty for nothing. PURE."""
    if status == "DELETE_FAILED":
        left = {part.logical for part in {*inventory.listed} - {*inventory.missing}}
        is_lost = "Cluster" in left and "Provider" not in left
        return (
            "the last deletion has removed the functions, and the members still have the data"
            if is_lost
            else ""
        )
    return _deleted(inventory) if NEEDED & {part.logical for part in inventory.missing} else ""


def _deleted(inventory: Inventory) -> str:
    return f"somebody has deleted {parts.named(inventory.missing)}. Run {REPAIR}"


def rehearse(account: Account, stack: Stack) -> str:
    """Take an ordinary snapshot, which goes the same way as the last one. Returns why that failed, or an empty text."""
    try:
        invoke(account, stack, "upkeep", {"action": "snapshot"})
    except Failed as problem:
        return f"{problem}. Run etcd-resize status"
    return ""
