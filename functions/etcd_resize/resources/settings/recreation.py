"""Compare a new stack with the deleted stacks of its name. A failed lookup never blocks the creation."""

from __future__ import annotations

import logging

from etcd_resize.cloudformation.request import Request
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Refused
from etcd_resize.model.aws.stack_description import parse_stack_name
from etcd_resize.model.records import State
from etcd_resize.planning.recovery import recreation
from etcd_resize.resources.settings.parameter_checks import is_new_cluster

logger = logging.getLogger(__name__)


def check_data_of_deleted_stacks(stack: ManagedStack, request: Request, state: State) -> str:
    """Raise Refused if a new stack has a leftover ``RestoreFrom``. Return a warning if it starts empty instead."""
    settings = stack.settings
    if request.action != "Create" or settings.endpoints or not is_new_cluster(state):
        return ""

    name = parse_stack_name(request.stack_id)
    try:
        if not settings.restore_from:
            deleted = stack.services.stacks.list_deleted_stacks(name, limit=1)
            return recreation.describe_empty_start(deleted[0]) if deleted else ""
        deleted = stack.services.stacks.list_deleted_stacks(name)
    except Refused as reason:
        logger.warning("cannot determine whether a deleted stack has left data: %s", reason)
        return ""

    restore_from = dict(request.raw_properties)["RestoreFrom"]
    if recreation.is_unconfirmed_repetition(restore_from, deleted):
        raise Refused.from_problem(recreation.describe_leftover_snapshot(settings.restore_from, deleted[0]))
    return ""
