"""Remember the automatic restarts, and decide what the alarm and the health report say about them.

A restart that works ends its outage before any other alarm fires, so this record is its only trace. This module does
no I/O.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator, Sequence
from datetime import UTC, datetime

from etcd_resize.errors import Problem
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.replacement import AutomaticRestart

REBOOT_INTERVAL_SECONDS = 3600.0
"""The minimum time between two automatic reboots of an instance. If the first has not lasted, the next will not."""
RESTART_ALARM_SECONDS = 600.0
"""How long a restart fires its alarm. This spans several checks, so that a failed one cannot hide the restart."""
RESTART_REPORT_SECONDS = 2 * 86400.0
"""How long the health report mentions a member after its last restart."""
RESTART_HISTORY_DAYS = 7
"""How long a restart is remembered. A second one of the same instance within this time is a warning."""


def select_remembered_restarts(
    restarts: Iterable[AutomaticRestart], now: float
) -> tuple[AutomaticRestart, ...]:
    """Return the restarts of the last ``RESTART_HISTORY_DAYS``."""
    return tuple(restart for restart in restarts if now - restart.requested_at < RESTART_HISTORY_DAYS * 86400)


def was_rebooted_recently(restarts: Iterable[AutomaticRestart], instance: str, now: float) -> bool:
    """Return whether an instance was rebooted within the last ``REBOOT_INTERVAL_SECONDS``. A start does not count."""
    reboots = (restart for restart in restarts if restart.instance == instance and not restart.was_stopped)
    return any(now - reboot.requested_at < REBOOT_INTERVAL_SECONDS for reboot in reboots)


def count_restarted_members(restarts: Iterable[AutomaticRestart], now: float) -> int:
    """Return the number of members whose restart is recent enough to fire the alarm."""
    return len({restart.member for restart in restarts if now - restart.requested_at < RESTART_ALARM_SECONDS})


def describe_restarts(
    restarts: Iterable[AutomaticRestart], current_instances: Collection[str], now: float
) -> Iterator[Problem]:
    """Yield a problem for each instance that was restarted recently.

    A single restart has the kind "automatic", which every release of the command shows as a notice. So have the
    restarts of an instance that is no longer among the ``current_instances``. Repeated ones are a warning.
    """
    restarts_by_instance: dict[str, list[AutomaticRestart]] = {}
    for restart in select_remembered_restarts(restarts, now):
        restarts_by_instance.setdefault(restart.instance, []).append(restart)

    for instance, history in restarts_by_instance.items():
        if now - history[-1].requested_at < RESTART_REPORT_SECONDS:
            yield _describe_restarts_of_instance(history, now, has_left=instance not in current_instances)


def _describe_restarts_of_instance(
    history: Sequence[AutomaticRestart], now: float, *, has_left: bool
) -> Problem:
    """Say when an instance was last restarted, and how to read its member's log from before."""
    last = history[-1]
    name = last.member
    time = f"{datetime.fromtimestamp(last.requested_at, UTC):%Y-%m-%d %H:%M} UTC"
    reason = "its instance was stopped" if last.was_stopped else "it was down"
    text = f"{name} was restarted automatically at {time}, because {reason}"

    if has_left:
        log_command = format_command("etcd-resize", "logs", name, "--saved")
        remedy = (
            f"that instance has left the cluster since. If its log could be saved, {log_command} shows it"
        )
        return Problem("automatic", text, remedy, member=name)

    hours = math.ceil(max(0.0, now - last.requested_at) / 3600) + 1
    log_command = format_command("etcd-resize", "logs", name, "--hours", str(hours))
    log_remedy = f"{log_command} shows its log from before"
    if len(history) == 1:
        return Problem("automatic", text, log_remedy, member=name)

    text = f"{text}. That makes {len(history)} restarts in {RESTART_HISTORY_DAYS} days"
    replace_command = format_command("etcd-resize", "replace", name)
    advice = (
        "CloudTrail shows who has stopped the instance"
        if last.was_stopped
        else f"If you find no cause, {replace_command} moves it to a new instance"
    )
    return Problem("flapping", text, f"{log_remedy}. {advice}", member=name)
