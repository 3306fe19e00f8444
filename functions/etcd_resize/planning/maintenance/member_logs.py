"""Decide whose logs are saved before their instances are deleted."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.membership import ClusterView


def select_members_whose_log_to_save(
    managed: Iterable[DesiredMember],
    desired: Collection[DesiredMember],
    view: ClusterView,
    *,
    is_first_view: bool,
) -> list[DesiredMember]:
    """Return the stack's members that are about to leave and are not healthy.

    A member that the cluster does not list counts as unhealthy only in the first view of a change. In that case, a
    repair has removed it, or it has failed to join. In a later view, the change itself may have removed it.
    """

    def is_unhealthy(candidate: DesiredMember) -> bool:
        member = view.find_member_by_url(candidate.identity.peer_url)
        return not member.health.serving if member else is_first_view

    return [candidate for candidate in managed if candidate not in desired and is_unhealthy(candidate)]


def select_new_members_that_failed(
    desired: Iterable[DesiredMember], established: Collection[str], view: ClusterView | None
) -> list[DesiredMember]:
    """Return the new members of a failed change that are not known to be healthy voters.

    ``established`` lists the members of the last completed change, which a rollback keeps. ``view`` is None if the
    cluster has not started, or does not respond.
    """
    serving = {
        host for voter in (view.voters if view else ()) if voter.health.serving for host in voter.hosts
    }
    return [
        member
        for member in desired
        if str(member) not in established and member.identity.address not in serving
    ]
