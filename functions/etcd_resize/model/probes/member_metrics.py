"""Parse the figures that the diagnosis needs from the page ``/metrics`` of a member.

All metrics that this module reads exist in every supported version of etcd.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from etcd_resize.model.formats.prometheus import find_integer, find_samples, find_value
from etcd_resize.model.probes.load import ClientLoad

SLOW_FSYNC_SECONDS = 0.256
"""An fsync that takes longer than this is slow. A healthy volume needs a few milliseconds.

The value must be the upper bound of a bucket in etcd's histogram.
"""
_ID_PATTERN = re.compile("[0-9a-f]+")
_FSYNC_HISTOGRAM = "etcd_disk_wal_fsync_duration_seconds"


@dataclass(frozen=True)
class MemberMetrics:
    """The figures that one etcd process reports. Counters begin when it starts, and None means unknown."""

    member_id: str
    """The ID of the member, in hexadecimal like all IDs in this class."""
    connected_peers: tuple[str, ...] = ()
    """The IDs of the members to which this member has a connection. If packets are dropped silently, etcd keeps the
    connection until TCP gives up, which takes a quarter of an hour."""
    disconnects: Mapping[str, int] = field(default_factory=dict)
    """How often the connection to each peer was lost, by the peer's ID."""
    started_at: float | None = None
    """When the process started, in seconds since the epoch."""
    open_files: int | None = None
    max_open_files: int | None = None
    quota: int | None = None
    """The maximum size of the database in bytes."""
    leader_changes: int | None = None
    fsyncs: int | None = None
    """How often the write-ahead log was flushed to the volume."""
    slow_fsyncs: int | None = None
    """How many of the ``fsyncs`` took longer than ``SLOW_FSYNC_SECONDS``."""
    retained_revisions: int | None = None
    """How many revisions were written since the last compaction."""
    received_bytes: Mapping[str, int] = field(default_factory=dict)
    """The bytes received from each peer, by its ID. The keep-alive messages of all peers count under the ID 0."""
    silent_peers: tuple[str, ...] = ()
    """The IDs of the peers from which nothing has arrived between two readings, although something should have."""
    client_load: ClientLoad | None = None


def find_member_id(page: str) -> str:
    """Return the hexadecimal ID of the member that has served the page, or an empty string."""
    ids = (labels.get("server_id", "") for labels, _ in find_samples(page, "etcd_server_id"))
    return next(filter(_ID_PATTERN.fullmatch, ids), "")


def parse_member_metrics(page: str) -> MemberMetrics | None:
    """Parse a page in Prometheus's text format. Return None if the page does not come from an etcd member."""
    if not (member_id := find_member_id(page)):
        return None

    fsyncs = _find_count(page, f"{_FSYNC_HISTOGRAM}_count")
    fast_fsyncs = _find_count(page, f"{_FSYNC_HISTOGRAM}_bucket", le=str(SLOW_FSYNC_SECONDS))
    revision = _find_count(page, "etcd_debugging_mvcc_current_revision")
    # Before the first compaction, this series is -1, which is not a count.
    compacted = _find_count(page, "etcd_debugging_mvcc_compact_revision") or 0
    # etcd creates the series for a peer when it first connects, so a peer without a series is not connected.
    active_peers = _find_counts_by_peer(page, "etcd_network_active_peers")

    return MemberMetrics(
        member_id=member_id,
        connected_peers=tuple(peer for peer, is_active in active_peers.items() if is_active),
        disconnects=_find_counts_by_peer(page, "etcd_network_disconnected_peers_total"),
        started_at=find_value(page, "process_start_time_seconds"),
        open_files=_find_count(page, "process_open_fds"),
        max_open_files=_find_count(page, "process_max_fds"),
        quota=_find_count(page, "etcd_server_quota_backend_bytes"),
        leader_changes=_find_count(page, "etcd_server_leader_changes_seen_total"),
        fsyncs=fsyncs,
        slow_fsyncs=None if fsyncs is None or fast_fsyncs is None else fsyncs - fast_fsyncs,
        retained_revisions=None if revision is None else revision - compacted,
        received_bytes=_find_counts_by_peer(page, "etcd_network_peer_received_bytes_total"),
        client_load=_parse_client_load(page),
    )


def _parse_client_load(page: str) -> ClientLoad:
    """Parse the figures that clients can drive up. The counter of revoked leases includes the expired ones."""
    granted = _find_count(page, "etcd_debugging_lease_granted_total")
    revoked = _find_count(page, "etcd_debugging_lease_revoked_total")
    # The resident memory would include the database, which etcd maps into its address space.
    reserved = _find_count(page, "go_memstats_sys_bytes")
    released = _find_count(page, "go_memstats_heap_released_bytes")

    return ClientLoad(
        watchers=_find_count(page, "etcd_debugging_mvcc_watcher_total"),
        slow_watchers=_find_count(page, "etcd_debugging_mvcc_slow_watcher_total"),
        leases=None if granted is None or revoked is None else max(granted - revoked, 0),
        pending_writes=_find_count(page, "etcd_server_proposals_pending"),
        watch_streams=_find_count(page, "etcd_debugging_mvcc_watch_stream_total"),
        keep_alive_streams=_count_open_streams(page, "LeaseKeepAlive"),
        connections=_find_count(page, "process_open_fds"),
        memory_used=None if reserved is None or released is None else reserved - released,
    )


def _count_open_streams(page: str, method: str) -> int | None:
    """Return how many calls of a gRPC method have started and not ended, or None if the page does not show that."""
    started = _find_count(page, "grpc_server_started_total", grpc_method=method)
    handled = _find_count(page, "grpc_server_handled_total", grpc_method=method)
    return None if started is None and handled is None else max((started or 0) - (handled or 0), 0)


def _find_count(page: str, metric: str, **labels: str) -> int | None:
    """Return the value of a metric, or None if the page does not have it, or if it is negative."""
    value = find_integer(page, metric, **labels)
    return None if value is None or value < 0 else value


def _find_counts_by_peer(page: str, metric: str) -> dict[str, int]:
    """Return the values of a metric that has one series for each peer, by the peer's ID."""
    return {
        peer: int(value)
        for labels, value in find_samples(page, metric)
        if _ID_PATTERN.fullmatch(peer := labels.get("Remote") or labels.get("From", "")) and value >= 0
    }
