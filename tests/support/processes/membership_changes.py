"""Change a cluster's membership, and retry while etcd temporarily refuses, as it does when a voter is new.

The cluster is read again before each attempt, because etcd may have applied a change whose response was lost, and
the voter that was asked may have left. Each function returns the number of refusals.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from etcd_resize.errors import Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import ClusterView, Member

MAX_ATTEMPTS = 300


def sleep_between_attempts() -> None:
    """Sleep for the default pause between two attempts."""
    time.sleep(0.2)


def add_learner_with_retries(
    client: EtcdClient, peer_url: str, settle: Callable[[], None] = sleep_between_attempts
) -> int:
    """Add a learner with this peer URL, and return the number of refusals."""
    return _retry_change(
        client,
        lambda view: view.find_member_by_url(peer_url) is not None,
        lambda: client.add_learner(peer_url),
        settle,
    )


def promote_with_retries(
    client: EtcdClient, member: Member, settle: Callable[[], None] = sleep_between_attempts
) -> int:
    """Promote a learner, wait until it serves as a voter, and return the number of refusals.

    The member refuses most requests until it has applied its own promotion, which it may do later than the leader.
    """
    refusals = _retry_change(
        client,
        lambda view: member.id in {voter.id for voter in view.voters},
        lambda: client.promote(member),
        settle,
    )
    for _ in range(MAX_ATTEMPTS):
        if any(voter.id == member.id and voter.health.serving for voter in client.observe_cluster().voters):
            return refusals
        settle()
    raise AssertionError(f"{member.label} does not serve after its promotion")


def remove_with_retries(
    client: EtcdClient, member: Member, settle: Callable[[], None] = sleep_between_attempts
) -> int:
    """Remove a member, and return the number of refusals."""
    return _retry_change(
        client,
        lambda view: member.id not in {candidate.id for candidate in view.members},
        lambda: client.remove(member),
        settle,
    )


def _retry_change(
    client: EtcdClient,
    is_reached: Callable[[ClusterView], bool],
    change: Callable[[], None],
    settle: Callable[[], None],
) -> int:
    problem = ""
    for refusals in range(MAX_ATTEMPTS):
        try:
            if not is_reached(client.observe_cluster()):
                change()
        except Retryable as refusal:
            problem = str(refusal)
            settle()
        else:
            return refusals
    raise AssertionError(f"etcd never did it: {problem}")
