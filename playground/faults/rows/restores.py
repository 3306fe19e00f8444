"""A restore fails after it has stopped the members, while a client writes."""

from __future__ import annotations

from functools import partial

from etcd_resize.model.records import RECOVER
from playground.faults.fault import Fault
from playground.faults.mailbox import Mailbox
from playground.faults.world import Breakable


def fails(world: Breakable, _: Mailbox, *, refused: str, sentence: str) -> None:
    """S3 refuses the calls that have ``refused`` in them."""
    members = world.identities()
    snapshot = world.playground.invoke(world.stack, "Watch/ClusterMaintenance", {"action": "snapshot"})[
        "Snapshot"
    ]
    world.order("calls", world.call(refused, "refuse"))
    asked = {"stack": f"{world.stack}/stacks/{world.stack}", "run": refused, "snapshot": snapshot}
    answer = world.playground.invoke(world.stack, "Provider", {RECOVER: asked})
    world.expect(sentence in answer.get("Refused", ""), f"the restore ended with {answer}")
    world.wait_whole(len(members))
    world.expect(world.identities() == members, "the cluster has other members")


FAULTS = (
    Fault(
        "a restore cannot store its last snapshot",
        "restores",
        "S3 refuses the last snapshot, when all members have stopped",
        "the restore is refused, and the old cluster serves again",
        3,
        2,
        partial(fails, refused="/snapshots/last-", sentence="cannot take the last snapshot"),
        outage=True,
    ),
    Fault(
        "a restore cannot read its snapshot",
        "restores",
        "S3 refuses to read the snapshot",
        "the restore is refused before a member stops",
        2,
        1,
        partial(fails, refused="/snapshots/2", sentence="cannot read"),
    ),
)
