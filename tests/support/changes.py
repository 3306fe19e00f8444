"""Changes a cluster's members, and repeats what etcd refuses for now, as it does while a voter is new.

Before each try there is a new look: etcd may have made a change although its answer was lost, and the voter that was
asked may have left. Each function returns the number of refusals.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from etcd_resize.errors import Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import ClusterView, Member

TRIES = 300


def pause() -> None:
    """The time between two tries."""
    time.sleep(0.2)


def added(gateway: EtcdClient, peer_url: str, settle: Callable[[], None] = pause) -> int:
    """Add a learner under ``peer_url``."""
    return _repeated(
        gateway, lambda view: view.at(peer_url) is not None, lambda: gateway.add_learner(peer_url), settle
    )


def promoted(gateway: EtcdClient, member: Member, settle: Callable[[], None] = pause) -> int:
    """Make the learner ``member`` a voter."""
    return _repeated(
        gateway,
        lambda view: member.id in {voter.id for voter in view.voters},
        lambda: gateway.promote(member),
        settle,
    )


def removed(gateway: EtcdClient, member: Member, settle: Callable[[], None] = pause) -> int:
    """Remove ``member``."""
    return _repeated(
        gateway,
        lambda view: member.id not in {listed.id for listed in view.members},
        lambda: gateway.remove(member),
        settle,
    )


def _repeated(
    gateway: EtcdClient,
    is_reached: Callable[[ClusterView], bool],
    change: Callable[[], None],
    settle: Callable[[], None],
) -> int:
    problem = ""
    for refusals in range(TRIES):
        try:
            if not is_reached(gateway.view()):
                change()
        except Retryable as refusal:
            problem = str(refusal)
            settle()
        else:
            return refusals
    raise AssertionError(f"etcd never did it: {problem}")
