"""Decide whether an event of CloudFormation is a rollback.

The functions never refuse a rollback, but an event does not say that it is one. There are two sources of evidence:

- **The event's verdict.** It has no answer during an outage of CloudFormation, or for a stack that uses the function
  from outside, as ``examples/one-more-member.yaml`` does.
- **The stored state**, if the event returns to the previous settings or members. This is only a fallback for the
  settings, which a user can also change back. It is asked first for the members, because no later update can list
  the instances of an earlier one.
"""

from __future__ import annotations

from collections.abc import Sequence

from etcd_resize.cloudformation.request import Request
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.records import State, StoredSettings


def is_rollback_of_settings(request: Request, current_settings: StoredSettings) -> bool:
    """Return whether an event of ``Custom::EtcdSettings`` is a rollback, and so skips the checks.

    Unless the stack's history has confirmed the event, it must also restore the previous settings.
    """
    verdict = request.verdict
    restores_settings = current_settings.previous_properties == request.raw_properties
    return verdict.rolls_back is not False and (bool(verdict.claimed_at) or restores_settings)


def is_rollback_of_members(request: Request, state: State, desired: Sequence[DesiredMember]) -> bool:
    """Return whether an event of ``Custom::EtcdCluster`` only restores members that the stack has had before.

    That includes an update which keeps the members, because it asks for no change that could be refused. The rollback
    of a growth looks like a shrink, so only CloudFormation can tell them apart.
    """
    entries = tuple(map(str, desired))
    shrinks = set(entries) < {str(managed.desired) for managed in state.members}
    returns = state.reconciled_member_lists[:1] == (entries,) or (
        entries in state.reconciled_member_lists and not shrinks
    )
    return (returns and request.action != "Delete") or bool(request.verdict.rolls_back)
