"""The function ``ClusterMaintenance``: snapshots and defragmentation, on a schedule or by hand, and etcd's users."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Mapping
from typing import Any

from etcd_resize import steps
from etcd_resize.errors import InvalidRequest
from etcd_resize.model.plan import Snapshot
from etcd_resize.planning import housekeeping
from etcd_resize.services import Answer, budget_of, real_services
from etcd_resize.stack import Stack
from etcd_resize.steps import Loop
from etcd_resize.upkeep import authentication, copies
from etcd_resize.upkeep.action import Maintained
from etcd_resize.upkeep.defragmentation import defragment, tidy

logger = logging.getLogger(__name__)


def maintain(stack: Stack, event: object, budget: float) -> dict[str, Any]:
    """Do what ``{"action": …}`` asks for; the result. ``budget``: seconds that are left.

    Raises InvalidRequest for another event, and what the action raises.
    """
    asked: Mapping[str, Any] = event if isinstance(event, Mapping) else {}
    action = asked.get("action")
    if not isinstance(action, str) or action not in ACTIONS:
        raise InvalidRequest(f'the event must be {{"action": …}} with one of {", ".join(ACTIONS)}')
    state = stack.read()
    if not state.has_data:
        return {"Nothing": "the cluster is not complete yet"}
    logger.info("%s of %s", action, stack.prefix)
    gateway = stack.gateway(state)
    return ACTIONS[action](Maintained(stack, gateway, stack.services.clock.monotonic() + budget, asked))


def snapshot(of: Maintained) -> Answer:
    """Copy the data of a healthy voter into the bucket, if possible not of the leader, and then to another region."""
    answered: Answer = {}

    def take(step: Snapshot) -> None:
        comparable = housekeeping.may_pause(step.source)
        answered["Snapshot"] = steps.take(of.stack, of.gateway, step.source, comparable=comparable)
        answered["Source"] = step.source.name

    Loop({Snapshot: take}, of.stack.services.clock, of.deadline).run(of.look, housekeeping.plan_snapshot)
    copies.copy_snapshot(of.stack, answered["Snapshot"])
    return answered


ACTIONS: dict[str, Callable[[Maintained], dict[str, Any]]] = {
    "snapshot": snapshot,
    "defragment": defragment,
    "tidy": tidy,
    "upkeep": lambda of: {**snapshot(of), **tidy(of)},
    "list-users": authentication.list_users,
    "add-user": authentication.add_user,
    "remove-user": authentication.remove_user,
    "enable-auth": authentication.enable_authentication,
    "disable-auth": authentication.disable_authentication,
}
"""``upkeep`` is for the schedule: first a snapshot, then the defragmentation."""


def handler(event: object, context: Any) -> dict[str, Any]:
    """Lambda's entry point: ``{"action": "snapshot"}`` or ``{"action": "defragment"}``."""
    return maintain(Stack(real_services(), os.environ["STATE_PREFIX"]), event, budget_of(context))
