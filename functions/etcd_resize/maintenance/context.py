"""Define the context that every action of ``ClusterMaintenance`` receives."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_resize.engine.stack import Stack
from etcd_resize.errors import Retryable
from etcd_resize.etcd.proxy_client import Gateway
from etcd_resize.model.membership import ClusterView


@dataclass
class MaintenanceContext:
    """The stack, the connection and the deadline of one maintenance action."""

    stack: Stack
    gateway: Gateway
    deadline: float
    """The deadline in monotonic seconds."""

    def read_view(self) -> ClusterView:
        """Return the cluster's current members and their health.

        If no member responds, this reconnects once, because an update may have replaced all members in the
        meantime.
        """
        try:
            return self.gateway.view()
        except Retryable:
            self.gateway = self.stack.connect(self.stack.state)
            return self.gateway.view()
