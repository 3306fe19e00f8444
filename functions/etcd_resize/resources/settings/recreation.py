"""Compare a new stack with the deleted stacks of its name. A failed lookup never blocks the creation."""

from __future__ import annotations

import logging

from etcd_resize.cloudformation.request import Request
from etcd_resize.engine.services import Services
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Refused
from etcd_resize.model.aws.stack_description import parse_stack_name
from etcd_resize.model.records import State
from etcd_resize.model.recovery.deleted_stacks import DeletedStack, remove_confirmation
from etcd_resize.planning.recovery import recreation
from etcd_resize.resources.settings.parameter_checks import is_new_cluster

logger = logging.getLogger(__name__)


def check_data_of_deleted_stacks(stack: ManagedStack, request: Request, state: State) -> str:
    """Raise Refused if a new stack has a leftover ``RestoreFrom``. Return a warning if it starts empty instead."""
    settings = stack.settings
    if request.action != "Create" or settings.endpoints or not is_new_cluster(state):
        return ""

    try:
        if not settings.restore_from:
            deleted = stack.services.stacks.list_deleted_stacks(parse_stack_name(request.stack_id), limit=1)
            return recreation.describe_empty_start(deleted[0]) if deleted else ""
        last = _find_stack_with_newer_data(stack.services, request)
    except Refused as reason:
        logger.warning("cannot determine whether a deleted stack has left data: %s", reason)
        return ""

    if last:
        raise Refused.from_problem(recreation.describe_leftover_snapshot(settings.restore_from, last))
    return ""


def _find_stack_with_newer_data(services: Services, request: Request) -> DeletedStack | None:
    """Return the last deleted stack if ``RestoreFrom`` is left over, and names a snapshot of an earlier stack."""
    name = parse_stack_name(request.stack_id)
    restore_from = dict(request.raw_properties)["RestoreFrom"]
    deleted = services.stacks.list_deleted_stacks(name)
    if not recreation.is_unconfirmed_repetition(restore_from, deleted):
        return None

    snapshot = remove_confirmation(restore_from)
    if recreation.is_snapshot_of_earlier_stack(snapshot, deleted):
        return deleted[0]

    if not recreation.may_be_snapshot_of_earlier_stack(snapshot, deleted):
        return None

    # Staging and production can have the same name in two accounts.
    account = request.stack_id.split(":")[4]
    return deleted[0] if services.restore_folder.is_in_bucket_of_account(snapshot, account) else None
