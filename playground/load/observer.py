"""Observe the cluster: its members, its leader, and which members are healthy.

The live page and the demo show this, and the writer gets its endpoints from it. It changes nothing in the cluster.
While no member answers, it shows the last known members as not healthy.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any, Literal, NamedTuple

from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import ClusterView, Health, Member, client_url, is_tls
from playground.host.threads import StoppableThread
from playground.load.client_bundle import ClientBundle, none

PERIOD = 0.5
"""Seconds between two looks."""

NOTHING = ClusterView(cluster_id=0, members=(), has_quorum=False)
"""The view before the first member answers."""

Role = Literal["voter", "learner", "unstarted"]


def role(member: Member) -> Role:
    """Whether a member votes, is a learner, or has not started yet."""
    if not member.started:
        return "unstarted"
    return "learner" if member.is_learner else "voter"


def endpoints(view: ClusterView) -> tuple[str, ...]:
    """The client URLs for writes: of the healthy voters, or of all started voters while none is healthy.

    A learner is left out, because it refuses writes.
    """
    started = [voter for voter in view.voters if voter.client_urls]
    serving = [voter for voter in started if voter.health.serving]
    return tuple(voter.client_urls[0] for voter in serving or started)


def is_whole(view: ClusterView, size: int) -> bool:
    """Whether there are exactly ``size`` members, all of them healthy voters, and a leader."""
    serving = [voter for voter in view.voters if voter.health.serving]
    return len(view.members) == len(serving) == size and view.leader is not None


def in_order(view: ClusterView) -> list[Member]:
    """The members by name, those without a name last."""
    return sorted(view.members, key=lambda member: (not member.started, member.name))


def _shape(view: ClusterView) -> tuple[object, ...]:
    leader = view.leader.id if view.leader else 0
    return leader, *sorted(
        (member.id, member.name, role(member), member.health.serving) for member in view.members
    )


class Seen(NamedTuple):
    """The result of one or more looks at the cluster. Times are in seconds since the epoch.

    ``at``: the end of the first look. ``until``: the begin of the last answered look, 0 if no member has answered.
    """

    at: float
    view: ClusterView
    until: float


class Observer:
    """Looks at the cluster again and again in its own thread, and keeps the latest view.

    ``seeds`` gives the first client URLs, and more whenever no known member answers. ``client_bundle`` gives the
    certificates for members with TLS.
    """

    def __init__(
        self,
        seeds: Callable[[], Iterable[str]],
        client_bundle: ClientBundle = none,
        *,
        period: float = PERIOD,
    ) -> None:
        self._seeds = seeds
        self._papers = client_bundle
        self._period = period
        self._gateway: EtcdClient | None = None
        self._looking = threading.Lock()
        self._thread = StoppableThread(self._run, "observer")
        self.latest = NOTHING
        self.history: list[Seen] = []
        """A view is added only if the leader, a member, or the health of a member has changed."""

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def stop(self) -> None:
        """End the thread and close the connections."""
        self._thread.stop()
        self._let_go()

    def endpoints(self) -> tuple[str, ...]:
        """The client URLs for writes, by the latest view."""
        return endpoints(self.latest)

    def look(self) -> ClusterView:
        """Look once, now, and return the view."""
        with self._looking:
            begun = time.time()
            try:
                self.latest = self._connected().view()
            except (Retryable, Refused):
                self._let_go()
                begun = 0.0
                silent = Health(serving=False)
                members = tuple(replace(member, health=silent) for member in self.latest.members)
                self.latest = replace(self.latest, members=members, has_quorum=False)
            self._remember(begun)
            return self.latest

    def wait(self, holds: Callable[[ClusterView], bool], patience: float) -> ClusterView:
        """Look until ``holds`` returns True, at most ``patience`` seconds. Returns the last view."""
        deadline = time.monotonic() + patience
        while not holds(view := self.look()) and time.monotonic() < deadline:
            time.sleep(self._period)
        return view

    def _remember(self, begun: float) -> None:
        before = self.history[-1].view if self.history else NOTHING
        if _shape(before) != _shape(self.latest):
            self.history.append(Seen(time.time(), self.latest, begun))
        elif self.history and begun:
            self.history[-1] = self.history[-1]._replace(until=begun)

    def _connected(self) -> EtcdClient:
        if self._gateway is None:
            urls_of_members = [url for member in self.latest.members for url in member.client_urls]
            urls = tuple(dict.fromkeys((*urls_of_members, *self._seeds())))
            self._gateway = EtcdClient(urls, self._papers() if any(map(is_tls, urls)) else None)
        return self._gateway

    def _let_go(self) -> None:
        if self._gateway is not None:
            self._gateway.close()
            self._gateway = None

    def _run(self) -> None:
        while not self._thread.stopped:
            self.look()
            self._thread.rest(self._period)


def running_urls(records: Iterable[Mapping[str, Any]], *, tls: bool) -> list[str]:
    """The client URLs of the machines that were started and not stopped, by the journal's records."""
    running: dict[str, str] = {}
    for record in records:
        if record.get("kind") == "machine" and record.get("address"):
            if record.get("what") == "start":
                running[record["instance"]] = client_url(record["address"], tls=tls)
            elif record.get("what") == "stop":
                running.pop(record["instance"], None)
    return list(running.values())
