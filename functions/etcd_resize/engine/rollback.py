"""Decide whether an event of CloudFormation is a rollback.

The functions never refuse a rollback, but an event does not say that it is one. There are two sources of evidence:

- **The stack's status.** CloudFormation is asked once for each decision. It gives no answer during an outage, or for a
  stack that uses the function from outside, as ``examples/one-more-member.yaml`` does.
- **The stored state**, if the event returns to the previous settings or members. This is only a fallback for the
  settings, which a user can also change back. It is asked first for the members, because no later update can list
  the instances of an earlier one, and for an event that follows the rollback of its settings.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from etcd_resize.cloudformation.request import Request
from etcd_resize.engine.services import Services
from etcd_resize.errors import Refused
from etcd_resize.model.membership import DesiredMember
from etcd_resize.model.records import State, StoredSettings

logger = logging.getLogger(__name__)


def fetch_stack_status(services: Services, request: Request) -> str | None:
    """Return the status of the event's stack, or None if CloudFormation does not answer."""
    try:
        return services.stacks.describe(request.stack_id).status
    except Refused as reason:
        logger.warning("cannot read the status of the stack: %s", reason)
        return None


def ask_whether_stack_rolls_back(services: Services, request: Request) -> bool | None:
    """Return whether CloudFormation is rolling the event's stack back, or None if it does not answer.

    It is not asked about an event that follows the rollback of its settings, because each answer can be outdated anew.
    """
    if _follows_rollback_of_settings(services, request):
        return True
    return is_rollback_status(fetch_stack_status(services, request))


def _follows_rollback_of_settings(services: Services, request: Request) -> bool:
    """Return whether the event changes ``SettingsDigest`` away from the settings that a rollback has just replaced."""
    if not request.previous_digest:
        return False
    try:
        stored = services.state_store.read_settings(request.prefix)
    except Refused as reason:
        logger.warning("cannot check whether the settings were rolled back: %s", reason)
        return False
    return bool(
        stored and stored.origin == "rollback" and request.previous_digest in stored.rolled_back_digests
    )


def is_rollback_status(status: str | None) -> bool | None:
    """Return whether a stack with this status is rolling back, or None if the status is unknown.

    A completed rollback sends no event, so that status is an outdated one from before the current operation.
    """
    return None if status is None else "ROLLBACK" in status and not status.endswith("_COMPLETE")


def is_rollback_request(
    services: Services, request: Request, current_settings: StoredSettings | None
) -> bool:
    """Return whether an Update is part of a rollback.

    If CloudFormation does not answer, that is assumed for a return to the settings before ``current_settings``.
    """
    rolls_back = ask_whether_stack_rolls_back(services, request)
    return is_rollback_of_settings(request, current_settings, rolls_back=rolls_back)


def is_rollback_of_settings(
    request: Request, current_settings: StoredSettings | None, *, rolls_back: bool | None
) -> bool:
    """Return CloudFormation's answer ``rolls_back``, or without one, whether the event restores the last settings."""
    if rolls_back is not None:
        return rolls_back
    return current_settings is not None and current_settings.previous_properties == request.raw_properties


def is_rollback_of_members(
    services: Services, request: Request, state: State, desired: Sequence[DesiredMember]
) -> bool:
    """Return whether an event of ``Custom::EtcdCluster`` only restores members that the stack has had before.

    That includes an update which keeps the members, because it asks for no change that could be refused. The rollback
    of a growth looks like a shrink, so only CloudFormation can tell them apart.
    """
    entries = tuple(map(str, desired))
    shrinks = {*entries} < {str(managed.desired) for managed in state.members}
    returns = state.reconciled_member_lists[:1] == (entries,) or (
        entries in state.reconciled_member_lists and not shrinks
    )
    return (returns and request.action != "Delete") or is_rollback_request(services, request, None)
