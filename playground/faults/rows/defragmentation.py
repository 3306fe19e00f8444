"""Trigger defragmentation while the cluster is being resized, and while it has a dead member."""

from __future__ import annotations

from etcd_resize.etcd import client as gateway
from etcd_resize.model.membership import Member
from etcd_resize.planning.maintenance.housekeeping import MIN_FREE_BYTES
from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.world import FaultWorld
from playground.host.waiting import wait_until

LARGE_VALUE = b"-" * 10**6
"""A value that stays below etcd's request limit of 1.5 MiB."""
NOTHING_DEFRAGMENTED = "none"


def check_defragmentation_waits_for_stable_cluster(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that automatic defragmentation is skipped during a resize and while a member is down.

    Once the cluster is healthy, the members must be defragmented once, with the leader last.
    """
    _fragment_database(world)
    with world.pause_resize_at("before-add", 3):
        world.expect(_run_auto_defragment(world) == NOTHING_DEFRAGMENTED, "defragmented during a resize")
    world.expect_stack_status("UPDATE_COMPLETE")
    follower = next(number for number in (1, 2, 3) if number != world.wait_for_leader_number())
    world.kill(follower)
    wait_until(lambda: not world.has_healthy_voters(3), "a member is down")
    world.expect(_run_auto_defragment(world) == NOTHING_DEFRAGMENTED, "defragmented while a member was down")
    world.restart(follower)
    world.wait_for_healthy_voters(3)
    leader = f"{world.stack}-{world.wait_for_leader_number()}"
    defragmented = [text.partition(" ")[0] for text in _run_auto_defragment(world).split("; ")]
    world.expect(
        len(defragmented) > 1 and defragmented[-1] == leader,
        f"defragmented {defragmented}, and the leader is {leader}",
    )
    world.expect(_run_auto_defragment(world) == NOTHING_DEFRAGMENTED, "defragmented again at once")


def _fragment_database(world: FaultWorld) -> None:
    """Fragment etcd's database by writing and deleting large values, so that it needs defragmentation."""
    with gateway.create_client(world.endpoints[0], world.client_bundle(), timeout=10) as client:
        for number in range(MIN_FREE_BYTES // len(LARGE_VALUE) + 10):
            client.put(f"/holes/{number}", LARGE_VALUE)
        client.delete_prefix("/holes/")
        client.compact(client.get_response("/holes/").header.revision, physical=True)
    wait_until(
        lambda: all(map(_is_fragmented, world.read_cluster_view().members)),
        "all members have freed the space",
    )


def _is_fragmented(member: Member) -> bool:
    return member.health.db_size - member.health.db_in_use >= MIN_FREE_BYTES


def _run_auto_defragment(world: FaultWorld) -> str:
    """Invoke the maintenance Lambda function's automatic defragmentation, and return its summary message."""
    response = world.playground.invoke_function(world.stack, "Watch/ClusterMaintenance", {"action": "tidy"})
    return str(response["Defragmented"])


FAULTS = (
    Fault(
        "half of the database is free when a resize begins and a member dies",
        "upkeep",
        "110 MB are deleted; a resize is under way; then a member is down",
        "defragmented only when no resize runs and all members are healthy, the leader last",
        2,
        2,
        check_defragmentation_waits_for_stable_cluster,
        alone=True,
    ),
)
