"""Prolong a wait of the command for as long as members are still starting."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

from rich.console import Console

from etcd_resize.planning.health.assessment import join_names
from etcd_resize.planning.health.startup import MAX_START_SECONDS, START_GRACE_SECONDS, PendingStart
from etcd_resize_cli.cloud.outages import read_through_outage


def wait_while_starting(
    wait: Callable[[float], bool], find_start: Callable[[float], PendingStart | None], console: Console
) -> bool:
    """Repeat a wait until it succeeds or no member is starting any more, and return whether it has succeeded.

    ``wait`` takes its timeout, and ``find_start`` the number of seconds that this function has waited so far. The wait
    goes on once more after the last sign of a start, because an agent can miss a poll.
    """
    started_at, was_starting = time.monotonic(), False
    while (waited := time.monotonic() - started_at) <= MAX_START_SECONDS and (
        (pending := read_through_outage(partial(find_start, waited))) or was_starting
    ):
        if pending:
            console.print(
                f"Still starting: {join_names(pending.members)}. Waiting for up to {pending.seconds_left} s more."
            )
        if wait(START_GRACE_SECONDS):
            return True
        was_starting = pending is not None
    return False
