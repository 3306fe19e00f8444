"""Hold the context of one request to the proxy function, and the state that outlives it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from etcd_resize.errors import Retryable, before_disruption
from etcd_resize.etcd import port_probes
from etcd_resize.etcd import proxy_operations as operations
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.instance import reachability
from etcd_resize.instance.agent import AgentClient
from etcd_resize.model.credentials import Credentials, User
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.plan import Clock
from etcd_resize.model.probes.port_probes import PortProbes
from etcd_resize.proxy import snapshots

MAX_CONNECTION_IDLE_SECONDS = 30.0
"""Lambda freezes a function between events, so a connection that was idle for this long may be dead."""

MAX_VIEW_AGE_SECONDS = 0.5
"""How long a view of the cluster is recent enough for a change. Usually, the function that requests the change has
just read the view. A removal always reads a new view."""


@dataclass
class ProxyState:
    """The dependencies of the proxy function, and the connection to etcd that it keeps between invocations.

    ``connect`` takes the client URLs, the TLS credentials and the etcd user. The last two may be None.
    """

    connect: Callable[[Sequence[str], Credentials | None, User | None], EtcdClient]
    agent_client: AgentClient
    upload_snapshot: snapshots.SnapshotUploader
    clock: Clock
    check_urls_reachable: Callable[[Iterable[str]], None] = reachability.check_urls_reachable
    can_resolve: Callable[[str], bool] = reachability.can_resolve
    probe_ports: Callable[..., PortProbes] = port_probes.probe_ports
    resolve_name: Callable[[str], list[str]] = reachability.resolve_name
    probe_encryption: Callable[[str], str] = snapshots.probe_encryption
    _etcd: EtcdClient | None = None
    _access: operations.EtcdAccess | None = None
    _last_used_at: float = 0.0
    _last_view_at: float = 0.0
    _last_view: ClusterView | None = None

    def get_etcd_client(self, access: operations.EtcdAccess) -> EtcdClient:
        """Return the cached etcd client, and reconnect first if its settings changed or it was idle too long."""
        now = self.clock.time()
        if (
            self._etcd is None
            or access != self._access
            or now - self._last_used_at > MAX_CONNECTION_IDLE_SECONDS
        ):
            if self._etcd:
                self._etcd.close()
            self.expire_view()
            self._etcd = self.connect(access.endpoints, access.credentials, access.user)
            self._access = access
        self._last_used_at = now
        return self._etcd

    def read_view(self, etcd: EtcdClient, max_age: float = 0.0) -> ClusterView:
        """Read and cache the view of the cluster, unless the cached view is less than ``max_age`` seconds old."""
        if not (max_age and self._last_view and self.clock.time() - self._last_view_at < max_age):
            self._last_view = etcd.observe_cluster()
            self._last_view_at = self.clock.time()
        return self._last_view

    def expire_view(self) -> None:
        """Make the next operation read a new view of the cluster."""
        self._last_view_at = 0.0


class Invocation:
    """One event, with everything that the handler of its operation needs.

    ``access`` and ``etcd`` exist only while an ``EtcdOperation`` is executed.
    """

    access: operations.EtcdAccess
    etcd: EtcdClient

    def __init__(self, proxy: ProxyState, event: operations.ProxyEvent) -> None:
        self.proxy = proxy
        self.event = event
        self.agents = proxy.agent_client
        self.clock = proxy.clock

    def begin(self) -> None:
        """Connect to etcd if the event has ``access``, and otherwise check the deadline."""
        event = self.event
        if event.access:
            self.access = event.access
            self.etcd = self.proxy.get_etcd_client(event.access)
            self.etcd.own_addresses = event.own_addresses
            self.etcd.exclude_removed_members_from_probes(event.removed_members or {})
        else:
            with before_disruption():
                self.check_deadline()

    def prepare_etcd(self) -> EtcdClient:
        """Return the etcd client, after making sure that it knows the healthy voters and that there is time left."""
        self.read_view_before_change(MAX_VIEW_AGE_SECONDS)
        return self.etcd

    @before_disruption()
    def read_view_before_change(self, max_age: float = 0.0) -> ClusterView:
        """Return a view that is at most ``max_age`` seconds old, and check the deadline after reading it."""
        view = self.proxy.read_view(self.etcd, max_age)
        self.proxy.expire_view()
        self.check_deadline()
        return view

    def check_deadline(self) -> None:
        """Raise Retryable if the deadline for starting the requested change has passed."""
        if self.event.not_after is not None and self.clock.time() > self.event.not_after:
            action = self.event.operation.replace("_", " ")
            raise Retryable(f"it is too late to {action}, so nothing was changed")
