"""Define what the two methods of adding members, the stack and the script, have in common."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

from etcd_resize.errors import Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import ClusterView
from playground.host.waiting import wait_until

INITIAL_SIZE, TARGET_SIZE = 3, 5
"""The number of members before and after the cluster grows."""
STEP_TIMEOUT_SECONDS = 300.0
"""How long one step of growing the cluster may take."""


@dataclass(frozen=True)
class GrowthMeasurement:
    """The measurement of adding members while clients write.

    It starts when all new instances have installed etcd, and ends when all members are healthy voters.
    """

    seconds: float
    longest_write: float
    """The duration of the slowest write in seconds."""
    writes: int


class GrowthMethod(Protocol):
    """A method of adding members to a cluster of ``INITIAL_SIZE`` members."""

    def grow(self) -> GrowthMeasurement:
        """Add members up to ``TARGET_SIZE`` while clients write, and return the measurement."""

    def shrink(self) -> None:
        """Remove the members that ``grow`` has added."""


def wait_for_cluster_condition(gateway: EtcdClient, condition: Callable[[ClusterView], bool]) -> None:
    """Poll the etcd cluster until its state satisfies ``condition``, and ignore retryable errors meanwhile.

    Raise TimeoutError after ``STEP_TIMEOUT_SECONDS``.
    """

    def is_condition_met() -> bool:
        with suppress(Retryable):
            return condition(gateway.observe_cluster())
        return False

    wait_until(is_condition_met, "the members are as expected", STEP_TIMEOUT_SECONDS)
