"""What each action of ``ClusterMaintenance`` works with."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from etcd_resize.errors import Retryable
from etcd_resize.model.membership import ClusterView
from etcd_resize.services import Gateway
from etcd_resize.stack import Stack


@dataclass
class Maintained:
    """The cluster that an action maintains."""

    stack: Stack
    gateway: Gateway
    deadline: float
    """In the clock's monotonic seconds."""
    event: Mapping[str, Any]
    """The action, and what it needs."""

    def look(self) -> ClusterView:
        """The cluster now. An update may have replaced all members since the last look."""
        try:
            return self.gateway.view()
        except Retryable:
            self.gateway = self.stack.gateway(self.stack.state)
            return self.gateway.view()
