"""Poll the cluster for its members, their health and its leader.

The live page and the demo display the result, and the writer takes its endpoints from it. The observer never
changes the cluster. While no member responds, it reports the last known members as unhealthy.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any, Literal, NamedTuple

from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.model.membership import ClusterView, Health, Member
from etcd_resize.model.urls import build_client_url, is_tls
from playground.host.threads import StoppableThread
from playground.load.client_bundle import ClientBundleLoader, load_no_bundle

POLL_INTERVAL_SECONDS = 0.5
"""The default pause between two polls of the cluster."""

EMPTY_VIEW = ClusterView(cluster_id=0, members=(), has_quorum=False)
"""The view of the cluster before any member has responded."""

Role = Literal["voter", "learner", "unstarted"]


def get_member_role(member: Member) -> Role:
    """Return a member's role: "voter", "learner", or "unstarted" if its etcd has never started."""
    if not member.started:
        return "unstarted"
    return "learner" if member.is_learner else "voter"


def select_write_endpoints(view: ClusterView) -> tuple[str, ...]:
    """Return the client URLs of the healthy voters, or of all started voters if none is healthy.

    Learners are left out because they reject writes.
    """
    started = [voter for voter in view.voters if voter.client_urls]
    serving = [voter for voter in started if voter.health.serving]
    return tuple(voter.client_urls[0] for voter in serving or started)


def has_healthy_voters(view: ClusterView, size: int) -> bool:
    """Return whether the cluster has a leader and exactly ``size`` members, all of them healthy voters."""
    serving = [voter for voter in view.voters if voter.health.serving]
    return len(view.members) == len(serving) == size and view.leader is not None


def sort_members_by_name(view: ClusterView) -> list[Member]:
    """Return the members sorted by name, with the members whose etcd has never started at the end."""
    return sorted(view.members, key=lambda member: (not member.started, member.name))


def _build_view_comparison_key(view: ClusterView) -> tuple[object, ...]:
    """Return a tuple that is used to detect whether the cluster has changed between two polls.

    The tuple contains the leader's ID, and each member's ID, name, role and health.
    """
    leader = view.leader.id if view.leader else 0
    return leader, *sorted(
        (member.id, member.name, get_member_role(member), member.health.serving) for member in view.members
    )


class Observation(NamedTuple):
    """A view of the cluster that one or more consecutive polls returned.

    ``at`` is when the first poll ended. ``until`` is when the last successful poll began, or 0 if no member
    responded. Both are in seconds since the epoch.
    """

    at: float
    view: ClusterView
    until: float


class Observer:
    """A background thread that polls the cluster and keeps the latest view.

    ``seeds`` returns the initial client URLs, and is called again whenever no known member responds.
    ``client_bundle`` returns the certificates for members that use TLS.
    """

    def __init__(
        self,
        seeds: Callable[[], Iterable[str]],
        client_bundle: ClientBundleLoader = load_no_bundle,
        *,
        poll_interval: float = POLL_INTERVAL_SECONDS,
    ) -> None:
        self._seeds = seeds
        self._client_bundle = client_bundle
        self._poll_interval = poll_interval
        self._client: EtcdClient | None = None
        self._poll_lock = threading.Lock()
        self._thread = StoppableThread(self._poll_until_stopped, "observer")
        self.latest = EMPTY_VIEW
        self.history: list[Observation] = []
        """The past observations. One is added only when the leader, a member or a member's health changes."""

    def start(self) -> None:
        """Start polling in the background."""
        self._thread.start()

    def stop(self) -> None:
        """Stop polling and close the connections."""
        self._thread.stop()
        self._close_client()

    def get_write_endpoints(self) -> tuple[str, ...]:
        """Return the client URLs of the voters that were healthy at the last poll.

        If no voter was healthy, return the URLs of all started voters.
        """
        return select_write_endpoints(self.latest)

    def poll_cluster(self) -> ClusterView:
        """Query the cluster's state once, store that state in ``latest`` and ``history``, and return it.

        If the query fails, return the last known members, all marked as unhealthy.
        """
        with self._poll_lock:
            started_at = time.time()
            try:
                self.latest = self._get_or_create_client().observe_cluster()
            except (Retryable, Refused):
                self._close_client()
                started_at = 0.0
                unhealthy = Health(serving=False)
                members = tuple(replace(member, health=unhealthy) for member in self.latest.members)
                self.latest = replace(self.latest, members=members, has_quorum=False)
            self._update_history(started_at)
            return self.latest

    def poll_cluster_until(self, condition: Callable[[ClusterView], bool], timeout: float) -> ClusterView:
        """Poll the cluster until its state satisfies ``condition`` or ``timeout`` seconds have passed.

        Return the last observed state in both cases. A timeout does not raise an error.
        """
        deadline = time.monotonic() + timeout
        while not condition(view := self.poll_cluster()) and time.monotonic() < deadline:
            time.sleep(self._poll_interval)
        return view

    def _update_history(self, started_at: float) -> None:
        """Append the latest cluster state to the history, or extend the last entry if nothing has changed.

        ``started_at`` is when the poll began, or 0 if no member responded.
        """
        previous_view = self.history[-1].view if self.history else EMPTY_VIEW
        if _build_view_comparison_key(previous_view) != _build_view_comparison_key(self.latest):
            self.history.append(Observation(time.time(), self.latest, started_at))
        elif self.history and started_at:
            self.history[-1] = self.history[-1]._replace(until=started_at)

    def _get_or_create_client(self) -> EtcdClient:
        if self._client is None:
            urls_of_members = [url for member in self.latest.members for url in member.client_urls]
            urls = tuple(dict.fromkeys((*urls_of_members, *self._seeds())))
            self._client = EtcdClient(urls, self._client_bundle() if any(map(is_tls, urls)) else None)
        return self._client

    def _close_client(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None

    def _poll_until_stopped(self) -> None:
        while not self._thread.is_stop_requested:
            self.poll_cluster()
            self._thread.wait_for_stop(self._poll_interval)


def find_running_client_urls(records: Iterable[Mapping[str, Any]], *, tls: bool) -> list[str]:
    """Return the etcd client URLs of the machines that are running according to the playground's event log."""
    running: dict[str, str] = {}
    for record in records:
        if record.get("kind") == "machine" and record.get("address"):
            if record.get("what") == "start":
                running[record["instance"]] = build_client_url(record["address"], tls=tls)
            elif record.get("what") == "stop":
                running.pop(record["instance"], None)
    return list(running.values())
