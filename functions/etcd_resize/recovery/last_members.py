"""Find out who belonged to a cluster whose own members are all silent.

Other owners may have added members that still have a quorum. A repair would start a second cluster beside them.
"""

from __future__ import annotations

from contextlib import suppress

from etcd_resize.engine.recovery.failed_calls import is_outage
from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import RETRY_LATER_REMEDY, MalformedRecord, Refused, UnusableSource
from etcd_resize.model.records import State
from etcd_resize.planning.recovery.plans import MAX_UNREADABLE_SNAPSHOTS


class MembersUnknown(Refused):
    """Nothing that can be read says whether the cluster has members outside this stack."""


def read_last_known_members(stack: ManagedStack, state: State) -> tuple[str, ...]:
    """Return the members that the newest readable snapshot lists, each as ``name@host``.

    The result is empty if there is no intact snapshot, or if the health history shows that none needs to be read.
    Raises MembersUnknown if the members are unknown, whatever the user has given up.
    """
    try:
        return _read_members_from_snapshots(stack, state)
    except Refused as reason:
        if _has_only_own_voters(stack, state):
            return ()
        raise MembersUnknown(
            f"cannot find out whether the cluster has members outside this stack: {reason.problem.text}",
            f"{reason.problem.remedy or RETRY_LATER_REMEDY}. Then run this command again, or restore a snapshot with"
            " --stack and the name of a new stack",
        ) from reason


def _read_members_from_snapshots(stack: ManagedStack, state: State) -> tuple[str, ...]:
    """Return the members of the newest snapshot, or of an older one if waiting would not make the newest readable."""
    services = stack.services
    uris = services.snapshots.list_snapshot_uris(stack.cluster)

    failure = None
    for uri in reversed(uris[-MAX_UNREADABLE_SNAPSHOTS:]):
        try:
            return services.restore_folder.describe_snapshot(uri).members
        except UnusableSource:
            continue
        except Refused as reason:
            if is_outage(reason) or _has_only_own_voters(stack, state) is not None:
                raise
            failure = failure or reason

    if failure:
        raise failure
    return ()


def _has_only_own_voters(stack: ManagedStack, state: State) -> bool | None:
    """Return whether the last health check has counted no more voters than the stack has, or None without one."""
    cluster_id = state.cluster_id or (state.checkpoint.cluster_id if state.checkpoint else 0)
    with suppress(MalformedRecord):
        history = stack.services.state_store.read_health_history(stack.prefix)
        if history.members and history.cluster_id == cluster_id:
            return len(history.members) <= len(state.members)
    return None
