"""Define the values that the command and the functions exchange when a stack takes over an existing cluster."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_resize.errors import Problem
from etcd_resize.model.membership import Member

PEER_NAME_CHECK = "PeerNameCheck"
"""The launch setting that says whether a member with TLS checks the common name of its peers: ``on`` or ``off``."""
SHARED_CA_WARNING = (
    "the stack keeps a copy of your certificate authority's key in its bucket, and any certificate of this CA can"
    " connect to etcd, even one that was issued for another service: see docs/guides/migrating.md#a-shared-ca"
)
CLIENT_WINDOW_SECONDS = 10.0
"""How long the requests to the old members are counted. This is the default length of Patroni's loop."""


@dataclass(frozen=True)
class ClientTraffic:
    """What clients have done at one member during ``CLIENT_WINDOW_SECONDS``."""

    streams: int = 0
    """The open streams at the end, such as those of watches and of lease renewals."""
    requests: int = 0


@dataclass(frozen=True)
class OldMember:
    """A member that the stack has not added."""

    member: Member
    traffic: ClientTraffic | None = None
    """The traffic of its clients, or None if that could not be measured."""
    is_managed: bool = False
    """Whether there is evidence that another stack manages the member."""


@dataclass(frozen=True)
class AdoptionSurvey:
    """The facts on which the decision to remove the old members rests."""

    old_members: tuple[OldMember, ...]
    """The old members, in the order of their removal."""
    own_voters: int
    blocker: Problem | None = None
    """The reason why the removals would not be safe now."""
    oldest_revision: int | None = None
    """The oldest revision that clients can still read, or None if it is unknown."""
    revision: int | None = None
    compactions: tuple[tuple[str, str], ...] = ()
    """The distinct pairs of compaction mode and retention with which the stack's members were launched."""

    @property
    def old_member_ids(self) -> list[int]:
        """Return the IDs of the old members."""
        return [old.member.id for old in self.old_members]
