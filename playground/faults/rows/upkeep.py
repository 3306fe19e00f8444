"""The function wants to defragment a cluster that is being resized, or that has a dead member."""

from __future__ import annotations

from etcd_resize.etcd import client as gateway
from etcd_resize.model.membership import Member
from etcd_resize.planning.housekeeping import LEAST_FREE_BYTES
from playground.faults.fault import Fault
from playground.faults.mailbox import Mailbox
from playground.faults.world import Breakable
from playground.host.waiting import wait_until

VALUE = b"-" * 10**6
"""etcd takes at most 1.5 MiB in a request."""
LEFT_ALONE = "none"


def leaves_holes(world: Breakable, _: Mailbox) -> None:
    """The function defragments the members, but not during a resize, and not while a member is down."""
    _make_holes(world)
    with world.stopped_at("before-add", 3):
        world.expect(_tidied(world) == LEFT_ALONE, "defragmented during a resize")
    world.expect_status("UPDATE_COMPLETE")
    follower = next(number for number in (1, 2, 3) if number != world.leader())
    world.kill(follower)
    wait_until(lambda: not world.is_whole(3), "a member is down")
    world.expect(_tidied(world) == LEFT_ALONE, "defragmented while a member was down")
    world.restart(follower)
    world.wait_whole(3)
    leader = f"{world.stack}-{world.leader()}"
    defragmented = [text.partition(" ")[0] for text in _tidied(world).split("; ")]
    world.expect(
        len(defragmented) > 1 and defragmented[-1] == leader,
        f"defragmented {defragmented}, and {leader} leads",
    )
    world.expect(_tidied(world) == LEFT_ALONE, "defragmented again at once")


def _make_holes(world: Breakable) -> None:
    """Write and delete so much data that a defragmentation is due."""
    with gateway.client(world.endpoints[0], world.client_bundle(), timeout=10) as client:
        for number in range(LEAST_FREE_BYTES // len(VALUE) + 10):
            client.put(f"/holes/{number}", VALUE)
        client.delete_prefix("/holes/")
        client.compact(client.get_response("/holes/").header.revision, physical=True)
    wait_until(lambda: all(map(_has_holes, world.view().members)), "the members have deleted it")


def _has_holes(member: Member) -> bool:
    return member.health.db_size - member.health.db_in_use >= LEAST_FREE_BYTES


def _tidied(world: Breakable) -> str:
    """Invoke the function as its schedule does. Returns what it says about the defragmentation."""
    answer = world.playground.invoke(world.stack, "Watch/ClusterMaintenance", {"action": "tidy"})
    return str(answer["Defragmented"])


FAULTS = (
    Fault(
        "half of the database is free when a resize begins and a member dies",
        "upkeep",
        "110 MB are deleted; a resize is under way; then a member is down",
        "defragmented only when nobody resizes and all members serve, the leader last",
        2,
        2,
        leaves_holes,
        alone=True,
    ),
)
