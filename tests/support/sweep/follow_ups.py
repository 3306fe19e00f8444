"""Run the commands that a refusal prints, and change the world between two commands."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial

from tests.support.sweep.calls import FOLLOW_UP_PREFIX
from tests.support.sweep.late_answers import NO_CHANGE, WORLD_CHANGES, WorldChange
from tests.support.sweep.operations import Operation

_OFFER_PATTERN = re.compile(
    r"run (etcd-resize \w+ [^,\n]*?--(?:(?:give-up|abandon) [^\n]*$|without-snapshot))", re.MULTILINE
)
_REMEDY_PATTERN = re.compile(r"etcd-resize (?:restart(?: etcd-\d)+|repair(?! --))")


def follow_refusal(operation: Operation) -> None:
    """Offer each follow-up of the last output to the sweep, and run the one that this case has chosen."""
    output = operation.transcript[-1].partition("\n")[2] if operation.transcript else ""
    follow_ups: dict[str, Callable[[], None]] = {}

    if remedies := _REMEDY_PATTERN.findall(output):
        follow_ups["remedy"] = partial(_follow_remedy, operation, remedies[-1])
    if offer := _find_offer(output):
        for change in (NO_CHANGE, *WORLD_CHANGES):
            follow_ups[f"{change.name}-then-offer"] = partial(_change_and_accept, operation, change, offer)
            follow_ups[f"offer-then-{change.name}"] = partial(_accept_and_change, operation, change, offer)

    for name, follow_up in follow_ups.items():
        if operation.interceptor.record_call(f"{FOLLOW_UP_PREFIX}{name}", ()):
            follow_up()
            return


def _find_offer(output: str) -> str:
    return next(reversed(_OFFER_PATTERN.findall(output)), "")


def _follow_remedy(operation: Operation, remedy: str) -> None:
    """Run the command that loses nothing. If it fails, the refusal must not advise it again in the same words."""
    operation.change_world_between_commands(NO_CHANGE)
    if not remedy.startswith("etcd-resize restart"):
        operation.run_command(remedy)
        return

    refusal = operation.run_command(operation.command).error
    has_failed = operation.run_command(remedy).exit_status != 0
    if has_failed and remedy in refusal and operation.run_command(operation.command).error == refusal:
        operation.violations.append("a failed command is advised again")


def _change_and_accept(operation: Operation, change: WorldChange, offer: str) -> None:
    """Accept the offer after a change. Without one, the offer must pass the check that has printed it."""
    operation.change_world_between_commands(change)
    terminal = operation.run_command(offer)
    if change is NO_CHANGE and _find_offer(terminal.error) == offer:
        operation.violations.append("the offered command is refused with itself")


def _accept_and_change(operation: Operation, change: WorldChange, offer: str) -> None:
    """Accept the offer, and run a plain repair after a change. That repair gives nothing up."""
    operation.run_command(offer)
    operation.change_world_between_commands(change)
    if not operation.ledger.is_deleting():
        operation.run_command("etcd-resize repair --yes")
