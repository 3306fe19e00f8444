"""Make a restore fail while a client writes, before or after it has stopped the members."""

from __future__ import annotations

from functools import partial

from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.world import FaultWorld


def check_denied_restore_keeps_original_cluster(
    world: FaultWorld, _: ResponseMailbox, *, denied_path: str, error_message: str
) -> None:
    """Attempt a snapshot restore while S3 denies the requests that contain ``denied_path``.

    The restore must be refused with ``error_message``, and the original members must be healthy afterwards.
    """
    members = world.describe_members_by_id()
    snapshot = world.playground.invoke_function(
        world.stack, "Watch/ClusterMaintenance", {"action": "snapshot"}
    )["Snapshot"]
    world.write_control_file("calls", world.build_aws_call_fault_rule(denied_path, "refuse"))
    request = {"stack": f"{world.stack}/stacks/{world.stack}", "run": denied_path, "snapshot": snapshot}
    response = world.playground.invoke_function(world.stack, "Provider", {"recover": request})
    world.expect(error_message in response.get("Refused", ""), f"the restore ended with {response}")
    world.wait_for_healthy_voters(len(members))
    world.expect(world.describe_members_by_id() == members, "the cluster has other members")


FAULTS = (
    Fault(
        "a restore cannot store its last snapshot",
        "restores",
        "S3 refuses the last snapshot, when all members have stopped",
        "the restore is refused, and the old cluster serves again",
        3,
        2,
        partial(
            check_denied_restore_keeps_original_cluster,
            denied_path="/snapshots/last-",
            error_message="cannot take the last snapshot",
        ),
        outage=True,
    ),
    Fault(
        "a restore cannot read its snapshot",
        "restores",
        "S3 refuses to read the snapshot",
        "the restore is refused before a member stops",
        2,
        1,
        partial(
            check_denied_restore_keeps_original_cluster,
            denied_path="/snapshots/2",
            error_message="cannot read",
        ),
    ),
)
