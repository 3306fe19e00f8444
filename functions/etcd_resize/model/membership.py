"""The members of a cluster: their URLs, their identity, and the state of all at one moment, by their answers."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache
from typing import Any
from urllib.parse import urlsplit

from etcd_resize.errors import REPAIR, Kind, Problem, Refused, Retryable

PEER_PORT = 2380
CLIENT_PORT = 2379
METRICS_PORT = 2381
HEALTH_KEY = "/etcd-resize/health"
"""The only key that the health report writes: its time. Compaction removes the older ones."""


def peer_url(address: str, *, tls: bool = False) -> str:
    """The URL under which the member at ``address`` talks to its peers."""
    return f"{scheme(tls=tls)}://{address}:{PEER_PORT}"


def client_url(address: str, *, tls: bool = False) -> str:
    """The URL under which the member at ``address`` serves clients."""
    return f"{scheme(tls=tls)}://{address}:{CLIENT_PORT}"


def metrics_url(address: str) -> str:
    """Where Prometheus reads the metrics of the member at ``address``.

    It needs no certificate, and can read no keys of etcd.
    """
    return f"http://{address}:{METRICS_PORT}"


def scheme(*, tls: bool) -> str:
    """What a member's URLs begin with."""
    return "https" if tls else "http"


def is_tls(url: str) -> bool:
    """Whether a member's URL uses TLS."""
    return url.startswith("https://")


@lru_cache
def host_of(url: str) -> str:
    """The address, or the name, in a member's URL."""
    return urlsplit(url).hostname or ""


@dataclass(frozen=True)
class Identity:
    """Who a member is for CloudFormation: ``<cluster>/<name>@<address>``, the physical resource ID."""

    cluster: str
    name: str
    address: str
    tls: bool = field(default=False, compare=False)
    """Whether the member uses TLS. Not part of the physical ID, and ignored when two identities are compared."""

    def __str__(self) -> str:
        return f"{self.cluster}/{self.name}@{self.address}"

    @property
    def peer_url(self) -> str:
        """The URL for its peers, under which etcd has registered it."""
        return peer_url(self.address, tls=self.tls)

    @property
    def client_url(self) -> str:
        """The URL for clients."""
        return client_url(self.address, tls=self.tls)

    def names(self, domain: str) -> tuple[str, ...]:
        """Its DNS names: its own, and the name of the whole cluster; none without a domain."""
        return (f"{self.name}.{domain}", domain) if domain else ()

    @classmethod
    def parse(cls, physical_id: str, *, tls: bool = False) -> Identity | None:
        """The identity in a physical resource ID, or None if the ID has another form."""
        cluster, slash, rest = physical_id.partition("/")
        name, at, address = rest.partition("@")
        if not (cluster and slash and name and at and address) or "/" in rest or "@" in address:
            return None
        return cls(cluster, name, address, tls)


@dataclass(frozen=True)
class DesiredMember:
    """One entry of the stack's list: a member, and the instance that it runs on. As text ``etcd-1@10.0.0.5/i-0abc``."""

    identity: Identity
    instance: str

    def __str__(self) -> str:
        return f"{self.name}@{self.identity.address}/{self.instance}"

    @property
    def name(self) -> str:
        """Its name in etcd."""
        return self.identity.name

    @classmethod
    def parse(cls, text: str) -> DesiredMember | None:
        """The entry in a text, or None if the text has another form. The text does not have the cluster."""
        member, _, instance = text.partition("/")
        identity = Identity.parse(f"?/{member}")
        return cls(identity, instance) if identity and instance else None

    def of(self, cluster: str, *, tls: bool) -> DesiredMember:
        """The same entry, as a member of that cluster."""
        return replace(self, identity=replace(self.identity, cluster=cluster, tls=tls))


@dataclass(frozen=True)
class Credentials:
    """The certificate and key of a client, and the certificate authority of the members, all in PEM.

    The ``repr`` leaves the key out.
    """

    authority: str
    """Certificate of the cluster's certificate authority."""
    certificate: str
    key: str = field(repr=False)


@dataclass(frozen=True)
class User:
    """A user in etcd. The ``repr`` leaves the password out."""

    name: str
    password: str = field(repr=False)


NO_SPACE, CORRUPT = "NOSPACE", "CORRUPT"
"""etcd's alarms (https://etcd.io/docs/v3.6/op-guide/maintenance/). Under both it refuses writes."""
UNKNOWN = "an unknown member"
"""The name in an alarm if etcd does not know which member it is about."""
LATE = "no answer in time"
"""The problem of a member that is too slow for a call."""
MISTRUSTED = "TLS: "
"""How the problem of a member begins that answers, but has or wants another certificate."""


def hex_id(member_id: int) -> str:
    """An ID as etcdctl writes it: hexadecimal, without leading zeros."""
    return f"{member_id:x}"


def quorum(voters: int) -> int:
    """How many of ``voters`` must agree before a write, or a change of the membership, counts."""
    return voters // 2 + 1


@dataclass(frozen=True)
class Health:
    """What one member reports about itself, at its own client URL."""

    serving: bool
    """Whether a voter has answered a linearizable read, or a learner its status."""
    reachable: bool = False
    """Whether the member has answered its status. A voter without a quorum still does that."""
    leader: int = 0
    """ID of the leader that the member knows; 0 for none."""
    version: str = ""
    applied: int = 0
    """Raft index (entries), including the last ``pending`` entries."""
    term: int = 0
    db_size: int = 0
    """Size of the database in bytes."""
    problem: str = ""
    """Why the member is not healthy; empty if it is."""
    pending: int = 0
    """Raft entries that are not applied to the database yet."""
    db_in_use: int = 0
    """Bytes of ``db_size`` that hold data."""
    read_seconds: float = 0.0
    """Duration of the linearizable read; 0 if there was none."""


@dataclass(frozen=True)
class Member:
    """One member as the cluster lists it. An unstarted one has neither a name nor client URLs."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...] = ()
    is_learner: bool = False
    health: Health = Health(serving=False)

    @cached_property
    def hosts(self) -> frozenset[str]:
        """The hosts in its URLs, which identify it. Ports and schemes do not count.

        ``etcdctl member update`` can change the peer URLs. The client URLs are what the member itself advertises.
        """
        return frozenset(map(host_of, (*self.peer_urls, *self.client_urls)))

    @property
    def started(self) -> bool:
        """Whether it has ever told the cluster its name."""
        return bool(self.name)

    @property
    def label(self) -> str:
        """Its name in an error message: by peer URL as long as it has no name."""
        return f"{self.name or self.peer_urls[0]} ({hex_id(self.id)})"


_IDS = re.compile(r" \([0-9a-f]{12,16}\)")
_SAME_NAME = re.compile(r"(\S+) (\([0-9a-f]{12,16}\))(.* )\1 (?!\2)\([0-9a-f]{12,16}\)")


def without_ids(text: str) -> str:
    """The text with only the names of its ``Member.label``s. During a replacement, two members have the same name."""
    return _IDS.sub("", _SAME_NAME.sub(r"the old \1\3the new one", text))


@dataclass(frozen=True)
class ClusterView:
    """The cluster at one moment."""

    cluster_id: int
    members: tuple[Member, ...]
    has_quorum: bool
    """Whether a voter has just answered a linearizable read."""
    alarms: tuple[str, ...] = ()
    """Texts like ``NOSPACE on etcd-2``."""

    @property
    def voters(self) -> tuple[Member, ...]:
        """The members that vote, in the order of the list."""
        return tuple(member for member in self.members if not member.is_learner)

    @property
    def learners(self) -> tuple[Member, ...]:
        """The members that do not vote."""
        return tuple(member for member in self.members if member.is_learner)

    @property
    def leader(self) -> Member | None:
        """The voter that most of the voters that answered call their leader."""
        leaders = [member.health.leader for member in self.voters if member.health.serving]
        candidates = [member for member in self.voters if member.id in leaders]
        return max(candidates, key=lambda member: leaders.count(member.id), default=None)

    def raised(self, kind: str) -> tuple[str, ...]:
        """The alarms of one kind."""
        return tuple(alarm for alarm in self.alarms if alarm.startswith(kind))

    @property
    def version(self) -> str:
        """The lowest version of etcd among the members that answered."""
        versions = [member.health.version for member in self.members if member.health.version]
        return min(versions, key=_version_key, default="")

    def at(self, url: str) -> Member | None:
        """The member at the host of ``url``."""
        host = host_of(url)
        return next((member for member in self.members if host in member.hosts), None)

    def named(self, name: str) -> Member | None:
        """The member called ``name``."""
        return next((member for member in self.members if member.name == name), None)


def _version_key(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in version.partition("-")[0].split(".") if part.isdigit())


@dataclass(frozen=True)
class Tried:
    """The test of a voter that answers."""

    member: int
    """ID of the voter."""
    write_seconds: float | None = None
    """Duration of a write through the voter; None if it was refused, not answered or not tried."""
    problem: str = ""
    """Why the write was not answered."""
    ends: float | None = None
    """Expiry of the certificate, in seconds since the epoch; None without TLS."""
    serves_v2: bool = False
    """Whether the voter answers requests of the v2 API."""


@dataclass(frozen=True)
class Examined:
    """The cluster at one moment, and the test of its voters."""

    view: ClusterView
    tried: tuple[Tried, ...] = ()
    forbidden: str = ""
    """Why the functions may not take snapshots or change members; empty if they may."""

    @property
    def serving_v2(self) -> list[str]:
        """The names of the members that serve the v2 API."""
        serving = {tried.member for tried in self.tried if tried.serves_v2}
        return [member.name for member in self.view.members if member.id in serving]


@dataclass(frozen=True)
class Probe:
    """The answer of one endpoint. If it is ``serving``, ``members`` is as new as a linearizable read."""

    cluster_id: int
    member_id: int
    is_learner: bool
    health: Health
    members: tuple[Member, ...]
    errors: tuple[str, ...]


def probe(status: Any, listed: Iterable[Any], problem: str, read_seconds: float) -> Probe:
    """The answer of an endpoint: its status, its list of members, and a linearizable read.

    ``problem``: why the read failed, else empty. ``read_seconds``: how long it took.
    """
    serving = not problem and status.leader != 0
    return Probe(
        cluster_id=status.header.cluster_id,
        member_id=status.header.member_id,
        is_learner=status.isLearner,
        health=Health(
            serving=serving,
            reachable=True,
            leader=status.leader,
            version=status.version,
            applied=status.raftIndex,
            term=status.raftTerm,
            db_size=status.dbSize,
            pending=max(0, status.raftIndex - status.raftAppliedIndex),
            db_in_use=status.dbSizeInUse,
            read_seconds=0.0 if problem else read_seconds,
            problem=problem or ("" if serving else "it knows no leader"),
        ),
        members=tuple(map(_member, listed)),
        errors=tuple(status.errors),
    )


def problem_of(answer: Probe | str) -> str:
    """Why the endpoint is not healthy, in a few words; empty if it is."""
    return answer if isinstance(answer, str) else answer.health.problem


def with_problem(answer: Probe | str, problem: str) -> Probe | str:
    """The same answer with another reason why the endpoint is not healthy."""
    if isinstance(answer, str):
        return problem
    return replace(answer, health=replace(answer.health, problem=problem))


def _member(listed: Any) -> Member:
    return Member(
        id=listed.ID,
        name=listed.name,
        peer_urls=tuple(listed.peerURLs),
        client_urls=tuple(listed.clientURLs),
        is_learner=listed.isLearner,
    )


def newest_list(probes: Mapping[str, Probe | str]) -> tuple[Member, ...]:
    """The newest list of members. ``probes``: the answer of each client URL, or the reason why there is none.

    Retryable if nobody answers, Refused if they belong to different clusters.
    """
    answered = {url: probe for url, probe in probes.items() if isinstance(probe, Probe)}
    if not answered:
        reasons = "; ".join(f"{url}: {problem}" for url, problem in list(probes.items())[:3])
        kind: Kind = "refused"
        remedy = "check that the members run, and that their security group opens ports 2379 and 2380"
        if any(str(problem).startswith(MISTRUSTED) for problem in probes.values()):
            kind = "certificate"
            remedy = f"check ExistingEndpoints and ExistingTlsBucketKey. If a certificate has expired, run {REPAIR}"
        raise Retryable.of(Problem(kind, f"no endpoint answers: {reasons}", remedy))
    _same_cluster(answered)
    return max(answered.values(), key=_freshness).members


def _freshness(probe: Probe) -> tuple[bool, bool, int]:
    return (bool(probe.members), probe.health.serving and not probe.is_learner, probe.health.applied)


def _same_cluster(answered: Mapping[str, Probe]) -> None:
    clusters: dict[int, str] = {}
    for url, probe in answered.items():
        clusters.setdefault(probe.cluster_id, url)
    if len(clusters) > 1:
        answers = ", ".join(f"{url} to {hex_id(cluster_id)}" for cluster_id, url in clusters.items())
        raise Refused(
            f"the endpoints belong to different clusters: {answers}",
            "set ExistingEndpoints to those of one cluster",
        )


def assemble(listed: tuple[Member, ...], probes: Mapping[str, Probe | str]) -> ClusterView:
    """The view: each listed member with its health. Retryable if the list is empty."""
    answered = {probe.member_id: probe for probe in probes.values() if isinstance(probe, Probe)}
    if not listed:
        raise Retryable("only learners answer, and a learner cannot list the members")
    members = tuple(replace(member, health=_health(member, answered, probes)) for member in listed)
    names = {member.id: member.label for member in members}
    return ClusterView(
        cluster_id=next(iter(answered.values())).cluster_id,
        members=members,
        has_quorum=any(member.health.serving and not member.is_learner for member in members),
        alarms=tuple(sorted({alarm for probe in answered.values() for alarm in _alarms(probe, names)})),
    )


def _health(member: Member, answered: Mapping[int, Probe], probes: Mapping[str, Probe | str]) -> Health:
    if member.id in answered:
        return answered[member.id].health
    problems = [problem for url in member.client_urls if isinstance(problem := probes.get(url), str)]
    otherwise = "another member answers at its URL" if member.started else "it has not started"
    return Health(serving=False, problem=problems[0] if problems else otherwise)


def alarmed(alarm: str) -> str:
    """The ID of the member that one of ``_alarms`` is about; empty if etcd does not know which one."""
    return "" if alarm.endswith(UNKNOWN) else alarm.rsplit(maxsplit=1)[-1].strip("()")


def _alarms(probe: Probe, names: dict[int, str]) -> Iterator[str]:
    """etcd reports an alarm among a status's errors, as ``memberID:<decimal> alarm:NOSPACE``.

    The ID is 0 if it has found different data, and no majority that agrees.
    """
    for error in probe.errors:
        fields = dict(part.split(":", 1) for part in error.split() if ":" in part)
        if "alarm" in fields:
            member = fields.get("memberID", "0")
            number = int(member) if member.isdigit() else 0
            yield f"{fields['alarm']} on {names.get(number, hex_id(number)) if number else UNKNOWN}"
