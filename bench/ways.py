"""What both ways to add members have in common."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Protocol

from etcd_resize.errors import Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import ClusterView
from playground.host.waiting import wait_until

SMALL, LARGE = 3, 5
"""Members before and after a growth."""
PATIENCE = 300.0
"""How long one part of a growth may take, in seconds."""


@dataclass(frozen=True)
class Growth:
    """A growth while clients write.

    It begins when all new instances have installed etcd, and ends when all members are healthy voters.
    """

    seconds: float
    longest_write: float
    """In seconds."""
    writes: int


class Way(Protocol):
    """A way to add members to a cluster of ``SMALL``."""

    def grow(self) -> Growth:
        """Add members up to ``LARGE`` while clients write."""

    def shrink(self) -> None:
        """Remove them again."""


def until(gateway: EtcdClient, holds: Callable[[ClusterView], bool]) -> None:
    """Look at the cluster until the condition holds."""

    def look() -> bool:
        with suppress(Retryable):
            return holds(gateway.view())
        return False

    wait_until(look, "the members are as expected", PATIENCE)
