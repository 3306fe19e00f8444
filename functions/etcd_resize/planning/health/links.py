"""Work out which members can reach each other, and whether their links allow a quorum.

There are three kinds of evidence. Each member lists its connected peers, which reveals a connection that was
refused or reset. A firewall that drops packets leaves that list unchanged, but shows in the bytes that a member
receives, and in the TCP retransmissions that its agent reports.

A link counts as broken only if both members respond, because a member that is down says nothing about the network.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import permutations

from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.membership import ClusterView, format_hex_id
from etcd_resize.model.probes.endpoints import ClusterExamination
from etcd_resize.model.probes.member_metrics import MemberMetrics
from etcd_resize.model.probes.peer_links import PeerLinks
from etcd_resize.model.urls import PEER_PORT

SILENCE_SECONDS = 2.5
"""A working link is never silent for this long, because etcd sends a keep-alive message every 1.7 seconds."""
STALE_CONNECTION_SECONDS = 150.0
"""How long TCP may keep retransmitting on an old connection after the peer has restarted."""
NETWORK_REMEDY = (
    f"allow TCP port {PEER_PORT} between the members in their security group, in the network ACLs of their subnets,"
    " and in any firewall on the instances"
)


def build_peer_links(examination: ClusterExamination) -> PeerLinks:
    """Build the links between the voters of an examined cluster."""
    voters = examination.view.voters
    measured = {figures.member_id for figures in examination.metrics}
    return build_links_from_metrics(
        {format_hex_id(member.id): member.name or member.peer_urls[0] for member in voters},
        [
            format_hex_id(member.id)
            for member in voters
            if member.health.reachable or format_hex_id(member.id) in measured
        ],
        examination.metrics,
    )


def build_links_from_metrics(
    names: Mapping[str, str], responding: Sequence[str], metrics: Iterable[MemberMetrics]
) -> PeerLinks:
    """Build the links between voters from their metrics. ``names`` maps the ID of every voter to its name.

    The metrics are the last reading of a health check, so a member without them may have exited since it responded.
    None of its links counts as broken, and it counts as down if the measured members have all lost it.
    """
    metrics_by_id = {figures.member_id: figures for figures in metrics if figures.member_id in names}
    if metrics_by_id:
        connected = {peer for figures in metrics_by_id.values() for peer in figures.connected_peers}
        responding = [member for member in responding if member in metrics_by_id or member in connected]

    measured = [member for member in responding if member in metrics_by_id]
    silent = {(member, peer) for member, figures in metrics_by_id.items() for peer in figures.silent_peers}
    return PeerLinks(
        voters=tuple(names),
        responding=tuple(responding),
        unmeasured=tuple(member for member in responding if member not in metrics_by_id),
        broken=tuple(
            (member, peer)
            for member, peer in permutations(measured, 2)
            if peer not in metrics_by_id[member].connected_peers or {(member, peer), (peer, member)} & silent
        ),
        names=dict(names),
    )


def mark_silent_peers(
    earlier: MemberMetrics, later: MemberMetrics, view: ClusterView | None
) -> MemberMetrics:
    """Return a member's later metrics with the peers from which it should have heard since the earlier ones.

    The readings must be ``SILENCE_SECONDS`` apart. In that time, every peer sends a keep-alive message, and a leader
    that serves sends heartbeats. ``view`` is None if no member has reported its status.
    """
    if not later.received_bytes or later.started_at != earlier.started_at:
        return later
    if later.received_bytes == earlier.received_bytes:
        return replace(later, silent_peers=later.connected_peers)
    if view is None or view.leader is None:
        return later

    leader = format_hex_id(view.leader.id)
    # A learner counts as serving as soon as it reports its status, which needs no contact with the leader.
    is_serving = any(
        format_hex_id(member.id) == later.member_id and member.health.serving for member in view.voters
    )
    if (
        is_serving
        or leader == later.member_id
        or later.received_bytes.get(leader) != earlier.received_bytes.get(leader)
    ):
        return later
    return replace(later, silent_peers=(leader,))


def add_stalled_connections(
    links: PeerLinks, stalled: Collection[tuple[str, str]], recently_started: Collection[str]
) -> PeerLinks:
    """Return the links, with those marked as broken on which the agents see TCP retransmit in vain.

    In each pair of ``stalled``, the second member has connected to the first, and no longer acknowledges its
    packets. If the second member has started recently, the connection may be left from before its restart. It then
    counts only if the opposite direction has stalled, too.
    """
    return replace(
        links,
        broken=tuple(
            (member, peer)
            for member, peer in permutations(links.responding, 2)
            if (member, peer) in links.broken
            or ((peer, member) in stalled and (member not in recently_started or (member, peer) in stalled))
        ),
    )


def map_metrics_to_hosts(examination: ClusterExamination) -> dict[str, MemberMetrics]:
    """Return the metrics of the examined members by their addresses."""
    metrics_by_id = {figures.member_id: figures for figures in examination.metrics}
    return {
        host: figures
        for member in examination.view.members
        if (figures := metrics_by_id.get(format_hex_id(member.id)))
        for host in member.hosts
    }


def add_agent_reports(
    links: PeerLinks,
    metrics: Mapping[str, MemberMetrics],
    statuses: Mapping[Identity, InstanceStatus],
    now: float,
) -> PeerLinks:
    """Return the links with what the agents know about their TCP connections. ``metrics`` is keyed by address."""
    id_by_address = {address: figures.member_id for address, figures in metrics.items()}
    stalled = {
        (id_by_address[identity.address], id_by_address[peer])
        for identity, status in statuses.items()
        for peer in status.stalled_peers or ()
        if identity.address in id_by_address and peer in id_by_address
    }

    recently_started = {
        figures.member_id
        for figures in metrics.values()
        if figures.started_at is None or now - figures.started_at < STALE_CONNECTION_SECONDS
    }
    watched = {
        id_by_address.get(identity.address)
        for identity, status in statuses.items()
        if status.stalled_peers is not None
    }

    links = add_stalled_connections(links, stalled, recently_started)
    unwatched = tuple(member for member in links.responding if member not in watched)
    return replace(links, unwatched=unwatched)
