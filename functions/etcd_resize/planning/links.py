"""Work out which members can reach each other, and whether their links allow a quorum. This module does no I/O.

There are three kinds of evidence. Each member lists its connected peers, which reveals a connection that was
refused or reset. A firewall that drops packets leaves that list unchanged, but shows in the bytes that a member
receives, and in the TCP retransmissions that its agent reports.

A link counts as broken only if both members respond, because a member that is down says nothing about the network.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import permutations

from etcd_resize.model.member_metrics import MemberMetrics
from etcd_resize.model.membership import (
    PEER_PORT,
    ClusterExamination,
    ClusterView,
    compute_quorum_size,
    format_hex_id,
)

SILENCE_SECONDS = 2.5
"""A working link is never silent for this long, because etcd sends a keep-alive message every 1.7 seconds."""
STALE_CONNECTION_SECONDS = 150.0
"""How long TCP may keep retransmitting on an old connection after the peer has restarted."""
NETWORK_REMEDY = (
    f"allow TCP port {PEER_PORT} between the members in their security group, in the network ACLs of their subnets,"
    " and in any firewall on the instances"
)


@dataclass(frozen=True)
class PeerLinks:
    """The connections between the voting members of a cluster. All members are given by their hexadecimal IDs."""

    voters: tuple[str, ...]
    responding: tuple[str, ...]
    """The voters whose etcd responds at its client port, with or without a quorum."""
    unmeasured: tuple[str, ...] = ()
    """The responding voters whose metrics could not be read. Their own view of their links is unknown."""
    broken: tuple[tuple[str, str], ...] = ()
    """The pairs ``(member, peer)`` of responding voters in which the member cannot connect to the peer."""
    names: Mapping[str, str] = field(default_factory=dict)
    """The name of each voter."""
    unwatched: tuple[str, ...] = ()
    """The responding voters whose agents do not report stalled connections, so that dropped packets can go unseen."""

    def is_link_broken(self, first: str, second: str) -> bool:
        """Return whether either of two members reports that it has no connection to the other."""
        return (first, second) in self.broken or (second, first) in self.broken

    def can_form_quorum(self, without: Collection[str] = ()) -> bool:
        """Return whether some voter could lead a majority, even if the members in ``without`` were down.

        Raft needs links only between the leader and its followers. An unknown link is assumed to work.
        """
        available = [member for member in self.responding if member not in without]
        return any(
            sum(not self.is_link_broken(leader, member) for member in available)
            >= compute_quorum_size(len(self.voters))
            for leader in available
        )

    def is_partitioned(self) -> bool:
        """Return whether a majority of the voters responds, but their broken links do not allow a quorum."""
        return len(self.responding) >= compute_quorum_size(len(self.voters)) and not self.can_form_quorum()

    def describe_broken_links(self) -> str:
        """Return a text such as "etcd-1 and etcd-2 cannot reach each other", or an empty string if all links work."""
        if not self.broken:
            return ""
        members = sorted(self.responding, key=lambda member: self.names.get(member, member))
        remaining = set(self.broken)
        if remaining == set(permutations(members, 2)):
            return f"{self._join_names(members)} cannot reach each other"
        clauses = []
        # Begin with the member that has the most broken links, so that one clause covers all of them.
        for member in sorted(members, key=lambda member: -sum(member in link for link in self.broken)):
            name = self.names.get(member, member)
            mutual = [peer for peer in members if {(member, peer), (peer, member)} <= remaining]
            inbound = [peer for peer in members if (peer, member) in remaining and peer not in mutual]
            if len(mutual) == 1:
                clauses.append(f"{self._join_names([member, *mutual])} cannot reach each other")
            elif mutual:
                clauses.append(f"{name} is cut off from {self._join_names(mutual)}")
            if inbound:
                clauses.append(f"{self._join_names(inbound)} cannot connect to {name}")
            remaining -= {(member, peer) for peer in mutual} | {(peer, member) for peer in members}
        return "; ".join(clauses)

    def _join_names(self, members: Sequence[str]) -> str:
        *others, last = (self.names.get(member, member) for member in members)
        return f"{', '.join(others)} and {last}" if others else last


def build_peer_links(examination: ClusterExamination) -> PeerLinks:
    """Build the links between the voters of an examined cluster."""
    voters, measured = examination.view.voters, {figures.member_id for figures in examination.metrics}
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
    metrics_by_id = {figures.member_id: figures for figures in metrics}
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
    is_serving = any(
        format_hex_id(member.id) == later.member_id and member.health.serving for member in view.members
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
