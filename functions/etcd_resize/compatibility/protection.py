"""Protect the instances that release 0.2 has left open, or that a rollback to release 0.10 would leave open."""

from __future__ import annotations

from collections.abc import Iterable

from etcd_resize.model.membership import DesiredMember
from etcd_resize.model.records import State, StoredSettings


def has_incomplete_protection(state: State) -> bool:
    """Return whether release 0.2 has protected the members, which did not keep them from being stopped."""
    return state.has_data and not state.reconciled_member_lists


def must_protect_for_rollback(stored: StoredSettings, desired_members: Iterable[DesiredMember]) -> bool:
    """Return whether an update that turns the protection off adds members, and may be rolled back to release 0.10.

    That release trusts the restored ProtectMachines=true, and would leave the new instances to the cleanup.
    """
    members_before_upgrade = set(stored.members_before_upgrade)
    return bool(members_before_upgrade) and not members_before_upgrade.issuperset(map(str, desired_members))
