"""Simulate an etcd cluster in memory for unit tests, following etcd's rules.

``tests/integration/etcd/test_client.py`` runs the same tests against this fake and real etcd, so that both behave the
same.
"""

from __future__ import annotations

import hashlib
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any

from etcd_resize.errors import LockedOut, Refused, Retryable, before_disruption
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.etcd.client.maintenance import DEFRAGMENT_TIMEOUT_SECONDS
from etcd_resize.etcd.client.rpc_errors import diagnose_auth_error
from etcd_resize.model.credentials import Credentials, User
from etcd_resize.model.health.split_brain import choose_reference_probe
from etcd_resize.model.membership import (
    SPLIT_PROBLEM,
    TIMEOUT_PROBLEM,
    Alarm,
    ClusterView,
    Health,
    Member,
    Outsider,
    compute_quorum_size,
    format_hex_id,
)
from etcd_resize.model.probes.endpoints import Probe
from etcd_resize.model.probes.member_activity import MemberActivity
from etcd_resize.model.probes.member_metrics import MemberMetrics
from etcd_resize.model.probes.port_probes import PortProbe, PortProbes
from etcd_resize.model.recovery.snapshots import KeyspaceSummary
from etcd_resize.model.urls import build_client_url, build_peer_url, is_tls, parse_host
from tests.support.fakes.clock import FakeClock

SERVING = Health(serving=True, reachable=True, version="3.5.16")
DOWN = Health(serving=False, problem="cannot be reached")
_replace_cached = lru_cache(replace)
SNAPSHOT_CHUNK_SECONDS = 10.0
SETTLING_SECONDS = 5.0
"""etcd adds a member only if a quorum of the enlarged cluster has been connected for this long."""


def compute_bootstrap_member_id(url: str, token: str) -> int:
    """Return the ID that etcd gives to a member that bootstraps a cluster alone.

    etcd hashes the sorted peer URLs and the cluster token. For a member that joins later, it also hashes the time
    (``computeMemberId`` in etcd's ``server/etcdserver/api/membership/member.go``).
    """
    return int.from_bytes(hashlib.sha1(f"{url}{token}".encode(), usedforsecurity=False).digest()[:8], "big")


def compute_bootstrap_cluster_id(member_id: int) -> int:
    """Return the ID of the cluster that this member bootstraps alone (``genID`` in ``membership/cluster.go``)."""
    hashed = hashlib.sha1(member_id.to_bytes(8, "big"), usedforsecurity=False).digest()
    return int.from_bytes(hashed[:8], "big")


@dataclass
class FakeCluster:
    """The state of a simulated cluster. ``down`` holds the IDs of the members whose instances do not respond."""

    clock: FakeClock
    members: list[Member] = field(default_factory=list)
    leader: int = 0
    down: set[int] = field(default_factory=set)
    hidden: set[int] = field(default_factory=set)
    """The IDs of the members that are healthy but do not respond to the function."""
    unready: set[int] = field(default_factory=set)
    """The IDs of the members that have not had a quorum since their restart. Their client ports are silent."""
    alarms: tuple[str, ...] = ()
    history: list[str] = field(default_factory=list)
    cluster_id: int = 0
    started_at: dict[int, float] = field(default_factory=dict)
    root: User | None = None
    """The only user, if authentication is enabled."""
    forbidden: str = ""
    """The error that etcd returns if the user lacks the role root."""
    patroni_prefixes: tuple[str, ...] | None = ()
    """The prefixes of the Patroni clusters in its keys, or None if a search for them times out."""
    presented_credentials: list[Credentials | None] = field(default_factory=list)
    written: dict[str, str] = field(default_factory=dict)
    certificate_expiries: dict[int, float] = field(default_factory=dict)
    """The expiry time of each member's certificate, by member ID."""
    size: int = 0
    """The size of the database in bytes."""
    sizes: dict[int, tuple[int, int]] = field(default_factory=dict)
    """The total and the used bytes of the database, by member ID, for members that differ from ``size``."""
    versions: dict[int, str] = field(default_factory=dict)
    """The etcd version by member ID. Members that are not listed have the version of SERVING."""
    serves_v2: bool = False
    """Whether the members serve the v2 API, if their version has it."""
    v2_requests: int | None = 0
    """The requests for v2 keys that each member has received, or None if its metrics cannot be read."""
    snapshot_seconds: float = 0.0
    """How many seconds a snapshot takes."""
    defragment_seconds: float = 0.0
    """How many seconds the defragmentation of a member takes."""
    defragments_until: dict[int, float] = field(default_factory=dict)
    """The time at which the latest slow defragmentation ends, by member ID. Until then, the member does not respond."""
    failing_snapshots: int = 0
    """How many of the next snapshots fail halfway."""
    open_streams: dict[int, int] = field(default_factory=dict)
    """The number of streams that clients have open, by member ID."""
    broken_links: set[tuple[int, int]] = field(default_factory=set)
    """The pairs of member IDs in which the first member reports no connection to the second."""
    metrics: dict[int, dict[str, Any]] = field(default_factory=dict)
    """The fields of ``MemberMetrics`` that differ from the defaults, by member ID."""
    downgrade_target: str = ""
    elects_at: float = 0.0
    """The time before which there is no leader, even if all members are up."""
    revision: int = 0
    """The revision of the members that serve, or 0 if they report none."""
    split: dict[str, tuple[int, int]] = field(default_factory=dict)
    """The cluster ID and the revision of each address that answers for another cluster. Its member must be down."""
    misses_request: Callable[[Member], bool] = lambda _: False
    """A hook that decides whether a running member misses one probe, or one request for a snapshot."""
    stalled: set[int] = field(default_factory=set)
    """The IDs of the members that miss the current probe."""

    @classmethod
    def bootstrap(
        cls,
        clock: FakeClock,
        addresses: Sequence[str],
        token: str = "t",
        *,
        name: str = "m",
        tls: bool = False,
    ) -> FakeCluster:
        """Create a healthy cluster of voters ``m1``, ``m2`` … that have been connected for a minute."""
        ids = [compute_bootstrap_member_id(build_peer_url(address), token) for address in addresses]
        cluster = cls(clock, leader=ids[0], cluster_id=compute_bootstrap_cluster_id(ids[0]))
        for number, (member_id, address) in enumerate(zip(ids, addresses, strict=True), 1):
            cluster.members.append(
                Member(
                    member_id,
                    f"{name}{number}",
                    (build_peer_url(address, tls=tls),),
                    (build_client_url(address, tls=tls),),
                )
            )
            cluster.started_at[member_id] = clock.now - 60
        return cluster

    def probe_ports(
        self, client_urls: Sequence[str], peer_urls: Sequence[str], _: object, __: object, user: User | None
    ) -> PortProbes:
        """Describe members that have etcd's default quota, and are otherwise configured like the stack's."""
        probe = PortProbe(
            "", "accepted", requires_certificate=True, has_authentication=False, quota=2 * 1024**3
        )
        probe = replace(probe, v2_requests=self.v2_requests)
        if self.root:
            probe = replace(probe, has_authentication=True, issues_jwt=False, is_user_root=user == self.root)
        return PortProbes(
            tuple(replace(probe, url=url) for url in client_urls),
            tuple(PortProbe(url, "accepted") for url in peer_urls),
        )

    def connect(
        self, endpoints: Sequence[str], credentials: Credentials | None = None, user: User | None = None
    ) -> EtcdClient:
        """Return a client for this cluster, as the proxy function's connection factory does."""
        self.presented_credentials.append(credentials)
        return FakeGateway(self, tuple(endpoints), user)

    def start_member(self, address: str, name: str, version: str = SERVING.version) -> None:
        """Start the etcd of the member at ``address``."""
        for index, member in enumerate(self.members):
            tls = is_tls(member.peer_urls[0])
            if build_peer_url(address, tls=tls) in member.peer_urls:
                self.members[index] = replace(
                    member, name=name, client_urls=(build_client_url(address, tls=tls),)
                )
                self.started_at.setdefault(member.id, self.clock.now)
                self.versions[member.id] = version

    def mark_ready_members(self) -> None:
        """Let the restarted members that have found a quorum answer from now on, even if they lose it again."""
        if self.unready:
            self.unready = {
                member.id
                for member in self.members
                if member.id in self.unready and not self.is_serving(member)
            }

    def is_serving(self, member: Member) -> bool:
        is_running = member.started and member.id not in self.down
        return is_running and (
            member.is_learner or (self.has_quorum and self.are_connected(self._find_leader(), member.id))
        )

    def are_connected(self, first: int, second: int) -> bool:
        return (first, second) not in self.broken_links and (second, first) not in self.broken_links

    def _find_leader(self) -> int:
        """Return the ID of a voter that reaches a majority, preferably the current leader, or 0 if there is none."""
        running, needed = [voter.id for voter in self.running_voters], compute_quorum_size(len(self.voters))
        if not self.broken_links and self.leader in running:  # This shortcut saves time in most tests.
            return self.leader if len(running) >= needed else 0
        for candidate in sorted(running, key=lambda voter: voter != self.leader):
            if sum(self.are_connected(candidate, voter) for voter in running) >= needed:
                return candidate
        return 0

    @contextmanager
    def stall_members(self) -> Iterator[None]:
        """Keep the members that miss this probe silent while the block runs."""
        self.stalled = {member.id for member in self.members if self.misses_request(member)}
        try:
            yield
        finally:
            self.stalled = set()

    def get_health(self, member: Member) -> Health:
        if member.id in self.stalled:
            return _replace_cached(DOWN, problem=TIMEOUT_PROBLEM)
        if member.id in self.hidden or self.clock.now < self.defragments_until.get(member.id, 0):
            return DOWN
        if self.is_serving(member):
            size, in_use = self.sizes.get(member.id, (self.size, self.size))
            version = self.versions.get(member.id, SERVING.version)
            return _replace_cached(
                SERVING,
                version=version,
                leader=self.leader,
                db_size=size,
                db_in_use=in_use,
                downgrade_target=self.downgrade_target,
                revision=self.revision,
            )
        if member.hosts & self.split.keys():
            return replace(DOWN, problem=SPLIT_PROBLEM)
        if member.id in self.unready - self.down:
            return _replace_cached(DOWN, problem=TIMEOUT_PROBLEM)
        return _replace_cached(DOWN, reachable=member.started and member.id not in self.down)

    @property
    def voters(self) -> list[Member]:
        return [member for member in self.members if not member.is_learner]

    @property
    def running_voters(self) -> list[Member]:
        return [member for member in self.voters if member.started and member.id not in self.down]

    @property
    def has_quorum(self) -> bool:
        return bool(self._find_leader()) and self.clock.now >= self.elects_at

    def check_free_space(self) -> None:
        """Raise Refused if the database is full and cannot accept a write."""
        if self.alarms:
            raise Refused("database space exceeded", remedy="")

    def elect_leader(self) -> None:
        """Elect a new leader if the current one no longer reaches a majority, and another member does."""
        if self.has_quorum:
            self.leader = self._find_leader()


@dataclass
class FakeGateway:
    """An etcd client that operates on a ``FakeCluster``."""

    cluster: FakeCluster
    endpoints: tuple[str, ...]
    user: User | None = None

    def observe_cluster(self, cluster_id: int = 0) -> ClusterView:
        """Return the view. Which of several clusters it shows is decided as in the real client."""
        with self.cluster.stall_members():
            return self._observe_clusters(cluster_id)

    def _observe_clusters(self, cluster_id: int) -> ClusterView:
        split = {member.client_urls[0]: member for member in self._list_split_members()}
        if not split:
            return self._observe_own_cluster()
        views = {
            url: ClusterView(self.cluster.split[parse_host(url)][0], (member,), has_quorum=True)
            for url, member in split.items()
        }
        outsiders = [Outsider(url, *self.cluster.split[parse_host(url)], has_split=True) for url in split]
        with suppress(Retryable):
            own = self._observe_own_cluster()
            views |= {member.client_urls[0]: own for member in own.members if member.health.reachable}
        probes = {
            url: Probe(view.cluster_id, 0, is_learner=False, health=SERVING, members=(), errors=())
            for url, view in views.items()
        }
        reference = choose_reference_probe(probes, self.endpoints, cluster_id)
        view = next(views[url] for url, probe in probes.items() if probe is reference)
        return replace(view, outsiders=tuple(outsiders))

    def _list_split_members(self) -> list[Member]:
        return [
            replace(member, health=replace(SERVING, leader=member.id, revision=revision))
            for address, (_, revision) in self.cluster.split.items()
            for member in self.cluster.members
            if address in member.hosts and member.id not in self.cluster.stalled
        ]

    def _observe_own_cluster(self) -> ClusterView:
        cluster = self.cluster
        cluster.elect_leader()
        cluster.mark_ready_members()
        reached = [
            member
            for member in cluster.members
            if member.started
            and member.id not in cluster.down | cluster.hidden | cluster.unready | cluster.stalled
            and set(member.client_urls) & set(self.endpoints)
        ]
        if not any(not member.is_learner for member in reached):
            raise Retryable(f"no endpoint answers: {self.endpoints[0]}: cannot be reached")
        if cluster.root and cluster.has_quorum and self.user != cluster.root:
            refusal = diagnose_auth_error(
                "authentication failed" if self.user else "user name is empty", self.user
            )
            assert refusal
            raise LockedOut.from_problem(refusal)
        members = tuple(replace(member, health=cluster.get_health(member)) for member in cluster.members)
        has_quorum = any(member.health.serving for member in members if not member.is_learner)
        return ClusterView(cluster.cluster_id, members, has_quorum, tuple(map(Alarm.parse, cluster.alarms)))

    def authorize(self) -> None:
        if self.cluster.forbidden:
            raise Refused(self.cluster.forbidden, remedy="")

    def first_keys(self, ranges: Iterable[tuple[str, str]]) -> list[str]:
        keys = sorted(key.encode() for key in self.cluster.written)
        bounds = [(b64decode(start), b64decode(end)) for start, end in ranges]
        found = (next((key for key in keys if start <= key < end), b"") for start, end in bounds)
        return [b64encode(key).decode() for key in found]

    def read_sibling_keys(self, names: Sequence[str]) -> dict[str, str]:
        if self.cluster.patroni_prefixes is None:
            raise Retryable("cannot search the keys: no answer in time")
        return {
            b64encode(f"{prefix}{name}".encode()).decode(): b64encode(value).decode()
            for prefix in self.cluster.patroni_prefixes
            for name, value in zip(names, (b"7000000001", b"{}"), strict=True)
        }

    def asks_for_users(self) -> bool:
        return self.cluster.root is not None

    def probe_authentication(self) -> bool | None:
        return self.asks_for_users()

    def add_learner(self, peer_url: str) -> None:
        cluster = self.cluster
        settled = [
            member
            for member in cluster.running_voters
            if cluster.clock.now - cluster.started_at.get(member.id, cluster.clock.now) >= SETTLING_SECONDS
        ]
        if len(cluster.voters) > 1 and len(settled) < compute_quorum_size(len(cluster.voters) + 1):
            raise Retryable(f"add {peer_url}: unhealthy cluster")
        if any(peer_url in member.peer_urls for member in cluster.members):
            raise Retryable(f"add {peer_url}: Peer URLs already exists")
        if any(member.is_learner for member in cluster.members):
            raise Retryable(f"add {peer_url}: too many learner members in cluster")
        member_id = compute_bootstrap_member_id(peer_url, str(cluster.clock.now))
        cluster.members.append(Member(member_id, "", (peer_url,), is_learner=True))
        cluster.history.append(f"add {peer_url}")

    # The real method has the last check before a promotion, so only the two calls that it makes are simulated.
    promote = EtcdClient.promote

    def _wait_for_learner(self, learner: Member, required_index: int) -> None:
        """Return immediately, because this fake has no Raft log."""

    def _call_rpc_on_voter(self, action: str, path: str, request: Any) -> None:
        assert path == "Cluster/MemberPromote"
        index = self._find_member_index(request.ID, action)
        current = self.cluster.members[index]
        if not current.started or current.id in self.cluster.down:
            raise Retryable("can only promote a learner member which is in sync with leader")
        if not current.is_learner:
            raise Retryable("can only promote a learner member")
        self.cluster.members[index] = replace(current, is_learner=False, health=Health(serving=False))
        self.cluster.started_at[current.id] = self.cluster.clock.now
        self.cluster.history.append(f"promote {current.name}")

    def remove(self, member: Member) -> None:
        index, cluster = self._find_member_index(member.id, f"remove {member.label}"), self.cluster
        remaining_voters = [voter for voter in cluster.running_voters if voter.id != member.id]
        if not member.is_learner and len(remaining_voters) < compute_quorum_size(len(cluster.voters) - 1):
            with before_disruption():
                raise Retryable("unhealthy cluster")
        if not cluster.has_quorum:
            raise Retryable("no answer in time")
        del cluster.members[index]
        cluster.history.append(f"remove {member.name or member.peer_urls[0]}")
        cluster.elect_leader()

    @contextmanager
    def hold_watch_stream(self, member: Member) -> Iterator[Callable[[], bool]]:
        yield lambda: all(listed.id != member.id for listed in self.cluster.members)

    def is_responding(self, member: Member) -> bool:
        return self.cluster.get_health(member).reachable

    def move_leader(self, leader: Member, target: Member) -> None:
        if leader.id != self.cluster.leader:
            raise Retryable("not leader")
        self.cluster.leader = target.id
        self.cluster.history.append(f"lead {target.name}")

    def read_revision(self, member: Member) -> int:
        del member
        return self.cluster.revision or 7

    def summarize_keyspace(self, member: Member, revision: int) -> KeyspaceSummary:
        return KeyspaceSummary(revision, 3)

    def stream_snapshot(self, source: Member) -> Iterator[bytes]:
        if self.cluster.misses_request(source):
            raise Retryable(f"snapshot from {source.label}: no answer in time")
        yield b"half of the data"
        clock = self.cluster.clock
        ends_at = clock.now + self.cluster.snapshot_seconds
        while ends_at - clock.now > SNAPSHOT_CHUNK_SECONDS:  # A timeout can strike between two chunks.
            clock.sleep(SNAPSHOT_CHUNK_SECONDS)
        clock.sleep(max(0.0, ends_at - clock.now))
        if self.cluster.failing_snapshots or source.id in self.cluster.down:
            self.cluster.failing_snapshots -= 1
            raise Retryable(f"snapshot from {source.label}: broke off")
        self.cluster.history.append(f"snapshot {source.name}")
        yield b"the other half"

    def compact(self) -> int:
        self.cluster.history.append("compact")
        return max(self.cluster.get_health(member).revision for member in self.cluster.members)

    def defragment(self, member: Member) -> None:
        if not self.cluster.is_serving(member):
            raise Retryable(f"defragment {member.label}: cannot be reached")
        self.cluster.history.append(f"defragment {member.name}")
        in_use = self.cluster.get_health(member).db_in_use
        self.cluster.sizes[member.id] = (in_use, in_use)
        if seconds := self.cluster.defragment_seconds:
            self.cluster.defragments_until[member.id] = self.cluster.clock.now + seconds
            self.cluster.clock.sleep(min(seconds, DEFRAGMENT_TIMEOUT_SECONDS))
            if seconds > DEFRAGMENT_TIMEOUT_SECONDS:  # etcd continues after the client has given up.
                raise Retryable(f"defragment {member.label}: no answer in time")

    def call_kv_service(self, action: str, call: object) -> None:
        raise Retryable(f"cannot {action}: this fake has no keys")

    def disarm(self, kind: str = "NOSPACE") -> None:
        if not self.cluster.has_quorum:
            raise Retryable("no answer in time")
        self.cluster.alarms = tuple(alarm for alarm in self.cluster.alarms if not alarm.startswith(kind))
        self.cluster.history.append("disarm")

    def disarm_nospace_of_member(self, member_id: int) -> None:
        disarmed = f"NOSPACE on {format_hex_id(member_id)}"
        self.cluster.alarms = tuple(alarm for alarm in self.cluster.alarms if alarm != disarmed)

    def delete_key(self, key: str) -> None:
        self.cluster.written.pop(key, None)

    def measure_write_latency(self, member: Member, key: str, value: str) -> float:
        if not self.cluster.is_serving(member):
            raise Retryable(f"write through {member.label}: cannot be reached")
        self.cluster.check_free_space()
        self.cluster.written[key] = value
        return 0.002

    def fetch_certificate_expiry(self, member: Member) -> float | None:
        return self.cluster.certificate_expiries.get(member.id)

    def is_serving_v2_api(self, member: Member) -> bool:
        return self.cluster.serves_v2 and self.cluster.is_serving(member)

    def fetch_activity(self, urls: Iterable[str]) -> list[MemberActivity]:
        member_ids = (metrics.member_id for metrics in self.fetch_metrics(urls).values())
        return [
            MemberActivity(member_id, {}, open_streams=self.cluster.open_streams.get(int(member_id, 16), 0))
            for member_id in member_ids
        ]

    def fetch_metrics(self, urls: Iterable[str]) -> dict[str, MemberMetrics]:
        cluster = self.cluster
        cluster.mark_ready_members()
        running = [member for member in cluster.members if member.started and member.id not in cluster.down]
        return {
            url: MemberMetrics(
                format_hex_id(member.id),
                tuple(
                    format_hex_id(peer.id)
                    for peer in running
                    if peer != member and (member.id, peer.id) not in cluster.broken_links
                ),
                **cluster.metrics.get(member.id, {}),
            )
            for url in urls
            for member in running
            if url in member.client_urls and member.id not in cluster.hidden | cluster.unready
        }

    def exclude_removed_members_from_probes(self, removed: Mapping[str, int]) -> Mapping[str, int]:
        return removed

    def close(self) -> None:
        """Do nothing, because there is no connection to close."""

    def _find_member_index(self, member_id: int, action: str) -> int:
        for index, candidate in enumerate(self.cluster.members):
            if candidate.id == member_id:
                return index
        raise Retryable(f"{action}: member not found")
