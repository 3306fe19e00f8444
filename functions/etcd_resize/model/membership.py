"""Model the view of a cluster: its members as etcd lists them, their health, and its alarms."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto
from functools import cached_property
from typing import Self

from etcd_resize.model.formats.serialization import TextValue, json_keys
from etcd_resize.model.formats.text import format_name
from etcd_resize.model.formats.versions import parse_version
from etcd_resize.model.probes.peer_links import PeerLinks
from etcd_resize.model.urls import parse_host

NOSPACE_ALARM = "NOSPACE"
"""etcd's alarm for a full database (https://etcd.io/docs/v3.6/op-guide/maintenance/). etcd rejects writes while it
is active."""
CORRUPT_ALARM = "CORRUPT"
"""etcd's alarm for corrupt data. etcd rejects writes while it is active."""
UNKNOWN_MEMBER_LABEL = "an unknown member"
"""The label in an alarm's description if etcd does not know which member is affected."""
TIMEOUT_PROBLEM = "no answer in time"
"""The problem that is reported for a member that does not respond before the timeout."""
SPLIT_PROBLEM = "its address answers for another cluster"
"""The problem that is reported for a listed member whose etcd has split off."""
TLS_PROBLEM_PREFIX = "TLS: "
"""The start of the problem that is reported for a member that is reachable, but presents or requires a different
certificate."""
DATA_GONE_PROBLEM = "its data is gone, so etcd does not start: mount the volume again, or replace the member"
"""The problem that is reported for a member whose agent finds no data."""


class ProbeFailure(Enum):
    """The reason why a member is unhealthy, as far as decisions depend on it."""

    TIMEOUT = auto()
    SPLIT = auto()
    TLS = auto()
    DATA_GONE = auto()
    OTHER = auto()


_FAILURES_BY_PROBLEM = {
    TIMEOUT_PROBLEM: ProbeFailure.TIMEOUT,
    SPLIT_PROBLEM: ProbeFailure.SPLIT,
    DATA_GONE_PROBLEM: ProbeFailure.DATA_GONE,
}


def classify_probe_problem(problem: str) -> ProbeFailure | None:
    """Translate a member's problem into its code, or return None if there is no problem.

    Only the text is sent, and its reader can belong to another release. These texts must therefore never change, and
    no other function compares them.
    """
    if problem.startswith(TLS_PROBLEM_PREFIX):
        return ProbeFailure.TLS
    return _FAILURES_BY_PROBLEM.get(problem, ProbeFailure.OTHER) if problem else None


def format_hex_id(member_id: int) -> str:
    """Format an ID the way etcdctl does: in hexadecimal, without leading zeros."""
    return f"{member_id:x}"


def compute_quorum_size(voters: int) -> int:
    """Return the number of votes that form a majority in a cluster with ``voters`` voting members."""
    return voters // 2 + 1


@json_keys(raft_index="applied", pending_entries="pending")
@dataclass(frozen=True)
class Health:
    """The health that one member reports at its own client URL."""

    serving: bool
    """Whether the member is healthy: a voter has answered a linearizable read, or a learner has answered a status
    request."""
    reachable: bool = False
    """Whether the member has answered a status request. A voter does that even without a quorum."""
    leader: int = 0
    """The ID of the leader according to this member, or 0 if it knows no leader."""
    version: str = ""
    raft_index: int = 0
    """The member's Raft index, which includes the last ``pending_entries`` entries."""
    term: int = 0
    db_size: int = 0
    """The size of the database in bytes."""
    problem: str = ""
    """The reason why the member is unhealthy, or empty if it is healthy."""
    pending_entries: int = 0
    """The number of Raft entries that have not been applied to the database yet."""
    db_in_use: int = 0
    """The number of bytes of ``db_size`` that hold data."""
    read_seconds: float = 0.0
    """The duration of the linearizable read, or 0 if there was none."""
    downgrade_target: str = ""
    """The version that ``etcdctl downgrade enable`` has set, or empty if the member reports no downgrade."""
    revision: int = 0
    """The revision of the member's keys, or 0 if it is unknown."""

    @property
    def failure(self) -> ProbeFailure | None:
        """Return the code of the member's ``problem``, or None if it has none."""
        return classify_probe_problem(self.problem)


@dataclass(frozen=True)
class Member:
    """A member as etcd lists it. A member that has not started yet has neither a name nor client URLs."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...] = ()
    is_learner: bool = False
    health: Health = Health(serving=False)

    @cached_property
    def hosts(self) -> frozenset[str]:
        """Return the host names and IP addresses in the member's peer URLs and client URLs.

        These hosts identify the member regardless of port and scheme. Both kinds of URLs are included, because
        ``etcdctl member update`` can change the peer URLs, whereas the member itself advertises its client URLs.
        """
        return frozenset(map(parse_host, (*self.peer_urls, *self.client_urls)))

    @property
    def started(self) -> bool:
        """Return whether the member has ever started. etcd lists a member without a name until its first start."""
        return bool(self.name)

    @property
    def label(self) -> str:
        """Return the member's name and ID for messages. A member without a name is shown by its peer URL."""
        return f"{format_name(self.name or self.peer_urls[0])} ({format_hex_id(self.id)})"


_MEMBER_ID_PATTERN = re.compile(r" \([0-9a-f]{12,16}\)")
_DUPLICATE_NAME_PATTERN = re.compile(
    r"(\S+) (\([0-9a-f]{12,16}\))(.* )\1 (?!\2)\([0-9a-f]{12,16}\)(?! \((?:old|new)\))"
)


def strip_member_ids(text: str) -> str:
    """Remove the hexadecimal member IDs from a message, so that ``etcd-1 (<ID>)`` becomes ``etcd-1``.

    During a replacement, a message can mention two members with the same name. The result then calls them "the old
    etcd-1" and "the new one", unless the message already says which is which.
    """
    return _MEMBER_ID_PATTERN.sub("", _DUPLICATE_NAME_PATTERN.sub(r"the old \1\3the new one", text))


@dataclass(frozen=True)
class Alarm(TextValue):
    """An active alarm of etcd. All releases send it as a string like ``NOSPACE on etcd-2 (8e9e05c52164694d)``."""

    kind: str
    member_id: int
    """The ID of the affected member, or 0 if it is unknown."""
    member_label: str
    """The label of that member, or only its ID if it has left the cluster."""

    def __str__(self) -> str:
        return f"{self.kind} on {self.member_label}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse the string form of an alarm."""
        kind, _, label = text.partition(" on ")
        match = re.search(r"(?:^|\()([0-9a-f]+)\)?$", label)
        return cls(kind, int(match[1], 16) if match else 0, label)


@dataclass(frozen=True)
class Outsider:
    """An etcd that answers at one of the endpoints, but not as a member of the cluster that a view describes."""

    url: str
    cluster_id: int
    revision: int
    has_split: bool
    """Whether it belongs to another cluster. Otherwise, it may simply not have noticed its removal."""


@dataclass(frozen=True)
class ClusterView:
    """The members and health of a cluster at one point in time."""

    cluster_id: int
    members: tuple[Member, ...]
    has_quorum: bool
    """Whether a voter has just answered a linearizable read."""
    alarms: tuple[Alarm, ...] = ()
    links: PeerLinks | None = None
    """The connections between the voters, or None if they have not been examined."""
    outsiders: tuple[Outsider, ...] = ()

    @property
    def voters(self) -> tuple[Member, ...]:
        """Return the voting members, in the order in which etcd lists them."""
        return tuple(member for member in self.members if not member.is_learner)

    @property
    def voter_hosts(self) -> frozenset[str]:
        """Return the hosts of all voting members."""
        return frozenset(host for voter in self.voters for host in voter.hosts)

    @property
    def learners(self) -> tuple[Member, ...]:
        """Return the members that do not vote."""
        return tuple(member for member in self.members if member.is_learner)

    @cached_property
    def leader(self) -> Member | None:
        """Return the voter that most of the healthy voters report as their leader."""
        reported_leader_ids = [member.health.leader for member in self.voters if member.health.serving]
        candidates = [member for member in self.voters if member.id in reported_leader_ids]
        return max(candidates, key=lambda member: reported_leader_ids.count(member.id), default=None)

    def find_alarms(self, kind: str) -> tuple[Alarm, ...]:
        """Return the active alarms of the given kind."""
        return tuple(alarm for alarm in self.alarms if alarm.kind == kind)

    def is_named_corrupt(self, member: Member) -> bool:
        """Return whether etcd has found that this member's data differs from that of the majority."""
        return any(alarm.member_id == member.id for alarm in self.find_alarms(CORRUPT_ALARM))

    @property
    def version(self) -> str:
        """Return the lowest etcd version among the members that responded."""
        versions = [member.health.version for member in self.members if member.health.version]
        return min(versions, key=lambda version: parse_version(version) or (), default="")

    @property
    def revision(self) -> int:
        """Return the highest revision among the members that serve, or else among all. It is 0 if it is unknown."""
        serving = [member for member in self.members if member.health.serving]
        return max((member.health.revision for member in serving or self.members), default=0)

    @property
    def downgrade_target(self) -> str:
        """Return the version to which a downgrade is enabled, or an empty string if no healthy member reports one."""
        targets = (member.health.downgrade_target for member in self.members if member.health.serving)
        return next(filter(None, targets), "")

    def has_any_host(self, hosts: Iterable[str]) -> bool:
        """Return whether the cluster lists a member at one of these addresses."""
        return not {host for member in self.members for host in member.hosts}.isdisjoint(hosts)

    def find_member_by_url(self, url: str) -> Member | None:
        """Return the member that runs on the host in ``url``, or None. The scheme and the port are ignored."""
        host = parse_host(url)
        return next((member for member in self.members if host in member.hosts), None)

    def find_member_by_name(self, name: str) -> Member | None:
        """Return the member with the given name, or None."""
        return next((member for member in self.members if member.name == name), None)
