"""Prolong a wait of the command for as long as members are still starting."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping

from rich.console import Console

from etcd_resize.planning.health.assessment import Assessment, join_names
from etcd_resize.planning.health.startup import MAX_START_SECONDS, START_GRACE_SECONDS, PendingStart
from etcd_resize_cli.cloud.session.outages import read_through_outage

BOOT_TIMEOUT_SECONDS = 120.0
"""How long a restarted instance may take to respond."""


def wait_while_starting(
    wait: Callable[[float], bool],
    find_start: Callable[[], PendingStart | None],
    console: Console,
    explain: Callable[[PendingStart], Iterable[str]] = lambda _: (),
    *,
    was_starting: bool = False,
) -> bool:
    """Repeat a wait until it succeeds or no member is starting any more, and return whether it has succeeded.

    ``wait`` takes its timeout. ``explain`` returns the sentences that the first message adds. The wait goes on once
    more after the last sign of a start, because an agent can miss a poll. ``was_starting`` counts as such a sign.
    """
    started_at = time.monotonic()
    is_explained = False

    while time.monotonic() - started_at <= MAX_START_SECONDS and (
        (pending := read_through_outage(find_start)) or was_starting
    ):
        if pending:
            has_evidence = all(member.figures.has_agent_answered for member in pending.members)
            label = "Still starting" if has_evidence else "May still be starting"
            message = (
                f"{label}: {join_names(pending.members)}. Waiting for up to {pending.seconds_left} s more."
            )
            if not is_explained and (sentences := list(filter(None, explain(pending)))):
                message += " To end the wait, press Ctrl-C." + "".join(f"\n  {text}" for text in sentences)
            console.print(message)
            is_explained = True

        if wait(START_GRACE_SECONDS):
            return True
        was_starting = pending is not None

    return False


def measure_seconds_since_boot(assessment: Assessment, booted_at: Mapping[str, float]) -> dict[str, float]:
    """Return the seconds since each member's instance has booted after a restart, by address.

    ``booted_at`` has the monotonic times for this command's own restarts. EC2 knows when it has started the other
    instances, for example for an earlier run that was interrupted.
    """
    according_to_ec2 = {
        member.address: member.instance.seconds_since_restart - BOOT_TIMEOUT_SECONDS
        for member in assessment.members
        if member.instance
    }
    return according_to_ec2 | {address: time.monotonic() - moment for address, moment in booted_at.items()}
