"""Model which members of a cluster can reach each other."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import permutations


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

    def count_votes(self, candidate: str, available: Collection[str]) -> int:
        """Return how many of the available voters a candidate could lead, including itself.

        Raft needs links only between the leader and its followers. A link counts unless it is known to be broken.
        """
        return sum(not self.is_link_broken(candidate, voter) for voter in available)

    def can_form_quorum(self, without: Collection[str] = ()) -> bool:
        """Return whether some voter could lead a majority, even if the members in ``without`` were down."""
        available = [member for member in self.responding if member not in without]
        return any(self.count_votes(leader, available) > len(self.voters) / 2 for leader in available)

    def is_partitioned(self) -> bool:
        """Return whether a majority of the voters responds, but their broken links do not allow a quorum."""
        return len(self.responding) > len(self.voters) / 2 and not self.can_form_quorum()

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
