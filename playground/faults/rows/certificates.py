"""Certificates that live for seconds, not for years, while the function renews them."""

from __future__ import annotations

import time

from playground.faults.fault import Fault
from playground.faults.mailbox import Mailbox
from playground.faults.world import Breakable
from playground.host.waiting import wait_until

LIVES = 45
"""Seconds that a certificate lives. It must outlast a renewal that misses its member, because the function gives up an
order that is late. On a busy machine, one renewal takes ten seconds."""
GENERATIONS = 10


def ten_generations(world: Breakable, _: Mailbox) -> None:
    """Renew all certificates ten times or more, and for longer than any of them lives."""
    begun, runs = time.monotonic(), [machine.pid for machine in world.machines]
    world.order("lives", str(LIVES))
    ends: set[float] = set()
    while len(ends) < GENERATIONS or time.monotonic() < begun + 1.5 * LIVES:
        world.renew()
        world.expect(world.is_whole(world.size), "a member is not healthy after a renewal")
        ends.add(_ends(world))
    world.expect([machine.pid for machine in world.machines] == runs, "an etcd was restarted")
    _end(world)


def expired(world: Breakable, _: Mailbox) -> None:
    """An instance is off until its certificate has expired. Meanwhile, the others get new ones."""
    world.order("lives", str(LIVES))
    world.renew()
    world.kill(3)
    until = time.monotonic() + LIVES
    while time.monotonic() < until:
        world.renew()
        time.sleep(LIVES / 8)
    world.restart(3)
    world.expect(not world.is_whole(3), "a member with an expired certificate was let in")
    _end(world)


def killed(world: Breakable, _: Mailbox) -> None:
    """Kill the function before and after it gives the first member a new certificate."""
    before = _ends(world)
    for point in ("before-hand-out", "after-hand-out"):
        world.order("lives", str(LIVES))
        world.order("points", f"{point} kill")
        world.renew()
        world.reached(point)
        _end(world)
    world.expect(_ends(world) >= before, "a member still shows a certificate that ends soon")


def another_authority(world: Breakable, _: Mailbox) -> None:
    """Kill the function when the first member has restarted to trust another certificate authority as well."""
    world.order("points", "after-restart kill")
    world.deploy(3, TlsAuthorities="1,2")
    world.expect_status("UPDATE_COMPLETE")
    world.expect("after-restart" in world.lines("reached"), "no member has restarted")


def _end(world: Breakable) -> None:
    """Renew all certificates, so that they live for three years again."""
    world.lift("lives")
    world.renew()
    wait_until(lambda: world.is_whole(world.size), "all members take each other's certificates", 30)


def _ends(world: Breakable) -> float:
    """When the first certificate of a member expires, in seconds since the epoch."""
    with world.gateway() as etcd:
        return min(etcd.shown_until(member) or 0 for member in etcd.view().members)


def _row(name: str, cause: str, after: str, run: object) -> Fault:
    return Fault(f"certificates {name}", "certificates", cause, after, 3, 2, run)  # type: ignore[arg-type]


FAULTS = (
    _row("are renewed ten times", f"each lives for {LIVES} s", "nobody notices", ten_generations),
    _row(
        "expire while an instance is off",
        "its own is over when it comes back",
        "the next renewal brings it back",
        expired,
    ),
    _row(
        "get another authority from a function that dies",
        "after the first restart",
        "the next run restarts the rest",
        another_authority,
    ),
    _row(
        "are renewed by a function that dies",
        "before and after the first instance",
        "the next run renews the rest",
        killed,
    ),
)
