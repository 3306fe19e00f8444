"""A cluster in memory that follows the rules of etcd. For unit tests.

``tests/integration/test_gateway.py`` runs the same tests with it and with real etcd, so both behave the same.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import lru_cache

from etcd_resize.errors import LockedOut, Refused, Retryable
from etcd_resize.etcd.client import EtcdClient, unwanted
from etcd_resize.model.membership import (
    ClusterView,
    Credentials,
    Health,
    Member,
    User,
    client_url,
    is_tls,
    peer_url,
    quorum,
)
from etcd_resize.model.records import (
    Contents,
)
from tests.support.fake_clock import FakeClock

SERVING = Health(serving=True, reachable=True, version="3.5.16")
DOWN = Health(serving=False, problem="cannot be reached")
_health = lru_cache(replace)
SETTLING_SECONDS = 5.0
"""etcd adds a member only if enough voters have been connected for so long: a quorum of the larger cluster."""


def bootstrap_member_id(url: str, token: str) -> int:
    """The ID that etcd gives to a member that bootstraps a cluster alone.

    etcd hashes the sorted peer URLs and the cluster token; a member that joins later gets the time
    hashed in as well (``computeMemberId`` in etcd's ``server/etcdserver/api/membership/member.go``).
    """
    return int.from_bytes(hashlib.sha1(f"{url}{token}".encode(), usedforsecurity=False).digest()[:8], "big")


def bootstrap_cluster_id(member_id: int) -> int:
    """The ID of the cluster which that member bootstraps alone (``genID`` in etcd's ``membership/cluster.go``)."""
    hashed = hashlib.sha1(member_id.to_bytes(8, "big"), usedforsecurity=False).digest()
    return int.from_bytes(hashed[:8], "big")


@dataclass
class FakeCluster:
    """The cluster. ``down`` has the IDs of members whose instances do not answer."""

    clock: FakeClock
    members: list[Member] = field(default_factory=list)
    leader: int = 0
    down: set[int] = field(default_factory=set)
    hidden: set[int] = field(default_factory=set)
    """The IDs of members that are healthy, but do not answer the function."""
    alarms: tuple[str, ...] = ()
    history: list[str] = field(default_factory=list)
    cluster_id: int = 0
    started_at: dict[int, float] = field(default_factory=dict)
    root: User | None = None
    """The only user, if auth is enabled."""
    forbidden: str = ""
    """What etcd answers if the user lacks the role root."""
    shown: list[Credentials | None] = field(default_factory=list)
    published: dict[str, str] = field(default_factory=dict)
    written: dict[str, str] = field(default_factory=dict)
    ends: dict[int, float] = field(default_factory=dict)
    """When the members' certificates expire, by ID."""
    size: int = 0
    """The size of the database in bytes."""
    sizes: dict[int, tuple[int, int]] = field(default_factory=dict)
    """For single members, by ID: the size of the database in bytes, and how many of them are in use."""
    versions: dict[int, str] = field(default_factory=dict)
    """The etcd version of each member, by ID. The others have that of SERVING."""
    serves_v2: bool = False
    """Whether members of a version with the v2 API serve it."""
    streaming: float = 0.0
    """How many seconds a snapshot takes."""
    breaking: int = 0
    """How many of the next snapshots fail halfway."""
    elects_at: float = 0.0
    """Before this time there is no leader, even if all members are up."""

    @classmethod
    def bootstrapped(
        cls,
        clock: FakeClock,
        addresses: Sequence[str],
        token: str = "t",
        *,
        name: str = "m",
        tls: bool = False,
    ) -> FakeCluster:
        """A healthy cluster of voters ``m1``, ``m2`` … that have been connected for a minute."""
        ids = [bootstrap_member_id(peer_url(address), token) for address in addresses]
        cluster = cls(clock, leader=ids[0], cluster_id=bootstrap_cluster_id(ids[0]))
        for number, (member_id, address) in enumerate(zip(ids, addresses, strict=True), 1):
            cluster.members.append(
                Member(
                    member_id,
                    f"{name}{number}",
                    (peer_url(address, tls=tls),),
                    (client_url(address, tls=tls),),
                )
            )
            cluster.started_at[member_id] = clock.now - 60
        return cluster

    def connect(
        self, endpoints: Sequence[str], credentials: Credentials | None = None, user: User | None = None
    ) -> EtcdClient:
        """A gateway to this cluster, for ``Inside.connect``."""
        self.shown.append(credentials)
        return FakeGateway(self, tuple(endpoints), user)

    def boot(self, address: str, name: str, version: str = SERVING.version) -> None:
        """Let the instance at ``address`` start its etcd."""
        for place, member in enumerate(self.members):
            tls = is_tls(member.peer_urls[0])
            if peer_url(address, tls=tls) in member.peer_urls:
                self.members[place] = replace(member, name=name, client_urls=(client_url(address, tls=tls),))
                self.started_at.setdefault(member.id, self.clock.now)
                self.versions[member.id] = version

    def serving(self, member: Member) -> bool:
        return member.started and member.id not in self.down and (member.is_learner or self.has_quorum)

    def health(self, member: Member) -> Health:
        if member.id in self.hidden:
            return DOWN
        if self.serving(member):
            size, in_use = self.sizes.get(member.id, (self.size, self.size))
            version = self.versions.get(member.id, SERVING.version)
            return _health(SERVING, version=version, leader=self.leader, db_size=size, db_in_use=in_use)
        return _health(DOWN, reachable=member.started and member.id not in self.down)

    @property
    def voters(self) -> list[Member]:
        return [member for member in self.members if not member.is_learner]

    @property
    def up(self) -> list[Member]:
        return [member for member in self.voters if member.started and member.id not in self.down]

    @property
    def has_quorum(self) -> bool:
        return len(self.up) >= quorum(len(self.voters)) and self.clock.now >= self.elects_at

    def spend(self) -> None:
        """Use space for a write. Raises Refused if the database is full."""
        if self.alarms:
            raise Refused("database space exceeded", remedy="")

    def elect(self) -> None:
        """Elect a new leader if the old one is down."""
        if self.has_quorum and self.leader not in {member.id for member in self.up}:
            self.leader = self.up[0].id


@dataclass
class FakeGateway:
    """The interface ``Etcd`` to a ``FakeCluster``."""

    cluster: FakeCluster
    endpoints: tuple[str, ...]
    user: User | None = None

    def view(self) -> ClusterView:
        cluster = self.cluster
        cluster.elect()
        reached = [
            member
            for member in cluster.members
            if member.started
            and member.id not in cluster.down | cluster.hidden
            and set(member.client_urls) & set(self.endpoints)
        ]
        if not any(not member.is_learner for member in reached):
            raise Retryable(f"no endpoint answers: {self.endpoints[0]}: cannot be reached")
        if cluster.root and cluster.has_quorum and self.user != cluster.root:
            refusal = unwanted("authentication failed" if self.user else "user name is empty", self.user)
            assert refusal
            raise LockedOut.of(refusal)
        members = tuple(replace(member, health=cluster.health(member)) for member in cluster.members)
        has_quorum = any(member.health.serving for member in members if not member.is_learner)
        return ClusterView(cluster.cluster_id, members, has_quorum, cluster.alarms)

    def authorize(self) -> None:
        if self.cluster.forbidden:
            raise Refused(self.cluster.forbidden, remedy="")

    def asks_for_users(self) -> bool:
        return self.cluster.root is not None

    def add_learner(self, peer_url: str) -> None:
        cluster = self.cluster
        settled = [
            member
            for member in cluster.up
            if cluster.clock.now - cluster.started_at.get(member.id, cluster.clock.now) >= SETTLING_SECONDS
        ]
        if len(cluster.voters) > 1 and len(settled) < quorum(len(cluster.voters) + 1):
            raise Retryable(f"add {peer_url}: unhealthy cluster")
        if any(peer_url in member.peer_urls for member in cluster.members):
            raise Retryable(f"add {peer_url}: Peer URLs already exists")
        if any(member.is_learner for member in cluster.members):
            raise Retryable(f"add {peer_url}: too many learner members in cluster")
        member_id = bootstrap_member_id(peer_url, str(cluster.clock.now))
        cluster.members.append(Member(member_id, "", (peer_url,), is_learner=True))
        cluster.history.append(f"add {peer_url}")

    def promote(self, member: Member) -> None:
        place = self._place(member, "promote")
        listed = self.cluster.members[place]
        if not listed.started or listed.id in self.cluster.down:
            raise Retryable("can only promote a learner member which is in sync with leader")
        if not listed.is_learner:
            raise Retryable("can only promote a learner member")
        self.cluster.members[place] = replace(listed, is_learner=False, health=Health(serving=False))
        self.cluster.started_at[listed.id] = self.cluster.clock.now
        self.cluster.history.append(f"promote {listed.name}")

    def remove(self, member: Member) -> None:
        place, cluster = self._place(member, "remove"), self.cluster
        rest = [voter for voter in cluster.up if voter.id != member.id]
        if not member.is_learner and len(rest) < quorum(len(cluster.voters) - 1):
            raise Retryable("unhealthy cluster")
        if not cluster.has_quorum:
            raise Retryable("no answer in time")
        del cluster.members[place]
        cluster.history.append(f"remove {member.name or member.peer_urls[0]}")
        cluster.elect()

    @contextmanager
    def keeping_up(self, member: Member) -> Iterator[Callable[[], bool]]:
        yield lambda: all(listed.id != member.id for listed in self.cluster.members)

    def answers(self, member: Member) -> bool:
        return self.cluster.health(member).reachable

    def move_leader(self, leader: Member, target: Member) -> None:
        if leader.id != self.cluster.leader:
            raise Retryable("not leader")
        self.cluster.leader = target.id
        self.cluster.history.append(f"lead {target.name}")

    def revision(self, member: Member) -> int:
        del member
        return 7

    def contents(self, member: Member, revision: int) -> Contents:
        return Contents(revision, 3, 4, 5)

    def snapshot(self, source: Member) -> Iterator[bytes]:
        yield b"half of the data"
        self.cluster.clock.sleep(self.cluster.streaming)
        if self.cluster.breaking or source.id in self.cluster.down:
            self.cluster.breaking -= 1
            raise Retryable(f"snapshot from {source.label}: broke off")
        self.cluster.history.append(f"snapshot {source.name}")
        yield b"the other half"

    def defragment(self, member: Member) -> None:
        if not self.cluster.serving(member):
            raise Retryable(f"defragment {member.label}: cannot be reached")
        self.cluster.history.append(f"defragment {member.name}")
        in_use = self.cluster.health(member).db_in_use
        self.cluster.sizes[member.id] = (in_use, in_use)

    def disarm(self) -> None:
        if not self.cluster.has_quorum:
            raise Retryable("no answer in time")
        self.cluster.alarms = tuple(alarm for alarm in self.cluster.alarms if not alarm.startswith("NOSPACE"))
        self.cluster.history.append("disarm")

    def publish(self, key: str, text: str) -> None:
        if not self.cluster.has_quorum:
            raise Retryable("no answer in time")
        self.cluster.spend()
        self.cluster.published[key] = text

    def write(self, member: Member, key: str, value: str) -> float:
        if not self.cluster.serving(member):
            raise Retryable(f"write through {member.label}: cannot be reached")
        self.cluster.spend()
        self.cluster.written[key] = value
        return 0.002

    def shown_until(self, member: Member) -> float | None:
        return self.cluster.ends.get(member.id)

    def serves_v2(self, member: Member) -> bool:
        return self.cluster.serves_v2 and self.cluster.serving(member)

    def leave_out(self, removed: Mapping[str, int]) -> Mapping[str, int]:
        return removed

    def close(self) -> None:
        """There is no connection to close."""

    def _place(self, member: Member, action: str) -> int:
        for place, listed in enumerate(self.cluster.members):
            if listed.id == member.id:
                return place
        raise Retryable(f"{action} {member.label}: member not found")
