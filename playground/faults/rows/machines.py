"""A new instance that is broken, or a wrong clock. An order counts until the update has ended."""

from __future__ import annotations

import os
import time
import urllib.request
from collections.abc import Callable
from email.utils import parsedate_to_datetime
from typing import Any

from etcd_resize.model.membership import client_url
from playground.faults import clock
from playground.faults.cloud import TIMEOUT_SECONDS
from playground.faults.fault import Fault
from playground.faults.mailbox import Mailbox
from playground.faults.rows.resizes import COMPLETES, ROLLS_BACK
from playground.faults.world import Breakable

LATE_SECONDS = 8
"""How long an instance takes that is late, but not too late."""
HOUR = 3600
CLOSE_SECONDS = 60
"""How far the clock may be from the hour that was ordered."""


def broken(order: str, how: str, ends: str, sentence: str = "") -> Callable[[Breakable, Mailbox], None]:
    """Resize to two members with a broken second instance. With a ``sentence``, the members must not change."""

    def run(world: Breakable, _: Mailbox) -> None:
        world.order(order, how.format(name=f"{world.stack}-2"))
        world.deploy(2)
        world.expect_status(ends)
        if sentence:
            world.expect_sentence(sentence.format(name=f"{world.stack}-2"))
            world.expect_untouched()

    return run


def clock_off(world: Breakable, _: Mailbox) -> None:
    """The clock of a new machine is an hour ahead, that of the next one an hour behind. Both members lead."""
    for seconds in (HOUR, -HOUR):
        world.order("machines", f"{world.stack}-2 clock {seconds}")
        world.deploy(2)
        world.expect_status(COMPLETES)
        off = _clock(world, 2) - time.time()
        world.expect(abs(off - seconds) < CLOSE_SECONDS, f"its clock is {off:.0f} s off, not {seconds}")
        world.lead(2)
        world.deploy(1)
        world.expect_status(COMPLETES)


def _clock(world: Breakable, number: int) -> float:
    """The time in the header of an answer of a member's etcd, in seconds since the epoch."""
    url = client_url(world.machine(number).address, tls=world.tls)
    with urllib.request.urlopen(f"{url}/health", timeout=5, context=world.context()) as answer:  # noqa: S310 - http or https
        return parsedate_to_datetime(answer.headers["Date"]).timestamp()


def an_hour_off(world: Breakable, _: Mailbox) -> None:
    """The function's clock is an hour ahead, then an hour behind, then right, then ahead again."""
    for size, seconds in ((2, "3600"), (1, "-3600"), (2, "0"), (1, "3600")):
        world.order("clock", seconds)
        world.deploy(size)
        world.expect_status(COMPLETES)


def _not_root() -> str:
    return "" if os.geteuid() == 0 else "a small disk of its own for one machine needs root (unshare, tmpfs)"


def _row(
    name: str, cause: str, after: str, next_size: int, run: Callable[[Breakable, Mailbox], None], **more: Any
) -> Fault:
    return Fault(name, "machines", cause, after, 1, next_size, run, **more)


FAULTS = (
    _row(
        "the instance never boots",
        "its image does not come up",
        "rolled back with the sentence, etcd is not touched",
        2,
        broken("never-boot", "", ROLLS_BACK, "{name} does not answer yet"),
    ),
    _row(
        "the instance cannot install etcd",
        "apt-get does not find the package",
        "rolled back with apt-get's words, etcd is not touched",
        2,
        broken(
            "install-fails",
            "{name} E: Unable to locate package etcd",
            ROLLS_BACK,
            "{name} could not install etcd: E: Unable to locate",
        ),
    ),
    _row(
        "the instance is late",
        f"etcd is installed after {LATE_SECONDS} s of {TIMEOUT_SECONDS}",
        "the update completes",
        1,
        broken("boot-seconds", str(LATE_SECONDS), COMPLETES),
    ),
    _row(
        "the instance is too late",
        f"etcd is installed after {TIMEOUT_SECONDS + 6} s of {TIMEOUT_SECONDS}",
        "rolled back with the sentence, etcd is not touched",
        2,
        broken("boot-seconds", str(TIMEOUT_SECONDS + 6), ROLLS_BACK, "{name} is still installing etcd"),
    ),
    _row(
        "etcd never starts",
        "it is told to join, and hangs",
        "rolled back with the sentence, no learner was added",
        2,
        broken("machines", "{name} never", ROLLS_BACK, "{name} cannot reach the other members"),
    ),
    _row(
        "etcd crashes in a loop",
        "it is killed 0.1 s after each of its starts",
        "rolled back",
        2,
        broken("machines", "{name} loop 0.1", ROLLS_BACK),
    ),
    _row(
        "the disk is full",
        "the data directory is a disk of 2 MB",
        "rolled back",
        2,
        broken("machines", "{name} full", ROLLS_BACK),
        skip=_not_root,
    ),
    Fault(
        "a machine's clock is an hour off",
        "machines",
        "one hour ahead, then one behind, while it leads",
        "every resize works",
        1,
        2,
        clock_off,
        skip=clock.impossible,
    ),
    Fault(
        "the function's clock is an hour off",
        "machines",
        "one hour ahead, one behind, in turn",
        "every resize works",
        1,
        2,
        an_hour_off,
    ),
)
