"""Define the context that every action of ``ClusterMaintenance`` receives."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd.proxy_client import ProxyGateway
from etcd_resize.model.membership import ClusterView


@dataclass
class MaintenanceContext:
    """The stack, the connection and the deadline of one maintenance action."""

    stack: ManagedStack
    gateway: ProxyGateway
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

    def read_view_without_split_members(self) -> ClusterView:
        """Return the view of the cluster, even if some members belong to another one.

        In that case, the connection is narrowed to the members that agree with the stack's records.
        """
        try:
            return self.read_view()
        except Refused as error:
            if error.problem.kind != "split":
                raise
        view = self.gateway.examine(self.stack.state.cluster_id).view
        if urls := [url for voter in view.voters if voter.health.serving for url in voter.client_urls[:1]]:
            self.gateway = self.stack.connect_to_endpoints(urls)
        return view
