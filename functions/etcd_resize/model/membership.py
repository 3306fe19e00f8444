"""Model the members of a cluster: their URLs, their identities, and a view of the cluster built from probes."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from functools import cached_property, lru_cache
from ipaddress import ip_address
from typing import Any, Self
from urllib.parse import urlsplit

from etcd_resize.errors import REPAIR_COMMAND, Problem, ProblemKind, Retryable
from etcd_resize.model.formats.serialization import TextValue, json_keys
from etcd_resize.model.formats.text import format_name
from etcd_resize.model.formats.versions import parse_version
from etcd_resize.model.probes.member_metrics import MemberMetrics
from etcd_resize.model.probes.peer_links import PeerLinks

PEER_PORT = 2380
CLIENT_PORT = 2379
METRICS_PORT = 2381
HEALTH_KEY = "/etcd-resize/health"
"""The only etcd key that the health report writes. Its value is the time of the report, and compaction removes the
older values."""


def build_peer_url(address: str, *, tls: bool = False) -> str:
    """Build the URL at which the member at ``address`` serves its peers."""
    return f"{get_url_scheme(tls=tls)}://{address}:{PEER_PORT}"


def build_client_url(address: str, *, tls: bool = False) -> str:
    """Build the URL at which the member at ``address`` serves clients."""
    return f"{get_url_scheme(tls=tls)}://{address}:{CLIENT_PORT}"


def build_metrics_url(address: str) -> str:
    """Build the URL at which Prometheus scrapes the member at ``address``.

    This endpoint requires no certificate, and gives no access to etcd's keys.
    """
    return f"http://{address}:{METRICS_PORT}"


def get_url_scheme(*, tls: bool) -> str:
    """Return the scheme of a member's URLs."""
    return "https" if tls else "http"


def is_tls(url: str) -> bool:
    """Return whether a member's URL uses TLS."""
    return url.startswith("https://")


@lru_cache
def parse_host(url: str) -> str:
    """Extract the IP address or host name from a member's URL."""
    return urlsplit(url).hostname or ""


def is_ip_address(host: str) -> bool:
    """Return whether a host is an IPv4 or IPv6 address, and not a name."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


@dataclass(frozen=True)
class Identity:
    """A member's identity in CloudFormation. Its string form ``<cluster>/<name>@<address>`` is the physical ID."""

    cluster: str
    name: str
    address: str
    tls: bool = field(default=False, compare=False)
    """Whether the member uses TLS. This is not part of the physical ID, and is ignored when identities are compared."""

    def __str__(self) -> str:
        return f"{self.cluster}/{self.name}@{self.address}"

    @property
    def peer_url(self) -> str:
        """Return the peer URL under which the member is registered in etcd."""
        return build_peer_url(self.address, tls=self.tls)

    @property
    def client_url(self) -> str:
        """Return the URL at which the member serves clients."""
        return build_client_url(self.address, tls=self.tls)

    def build_dns_names(self, domain: str) -> tuple[str, ...]:
        """Return the member's DNS name, ``<name>.<domain>``, and the cluster's DNS name, ``<domain>``.

        Return an empty tuple if ``domain`` is empty.
        """
        return (f"{self.name}.{domain}", domain) if domain else ()

    @classmethod
    def parse(cls, physical_id: str, *, tls: bool = False) -> Identity | None:
        """Parse a physical resource ID. Return None if the ID does not have the expected format."""
        cluster, slash, rest = physical_id.partition("/")
        name, at, address = rest.partition("@")
        if not (cluster and slash and name and at and address) or "/" in rest or "@" in address:
            return None
        return cls(cluster, name, address, tls)


@dataclass(frozen=True)
class DesiredMember:
    """A member that the template declares, and its instance. Its string form is ``etcd-1@10.0.0.5/i-0abc``."""

    identity: Identity
    instance: str

    def __str__(self) -> str:
        return f"{self.name}@{self.identity.address}/{self.instance}"

    @property
    def name(self) -> str:
        """Return the member's name in etcd."""
        return self.identity.name

    @classmethod
    def parse(cls, text: str) -> DesiredMember | None:
        """Parse a string like ``etcd-1@10.0.0.5/i-0abc``. Return None if the string has another format.

        The string does not contain the cluster name, so the caller must add the name with ``with_cluster``.
        """
        member, _, instance = text.partition("/")
        identity = Identity.parse(f"?/{member}")
        return cls(identity, instance) if identity and instance else None

    def with_cluster(self, cluster: str, *, tls: bool) -> DesiredMember:
        """Return a copy with the given cluster name and TLS setting."""
        return replace(self, identity=replace(self.identity, cluster=cluster, tls=tls))


@dataclass(frozen=True)
class Credentials:
    """A client's certificate and private key, and the certificate of the members' CA, all in PEM.

    The ``repr`` omits the private key.
    """

    authority: str
    """The certificate of the cluster's CA."""
    certificate: str
    key: str = field(repr=False)


@dataclass(frozen=True)
class User:
    """The name and password of an etcd user. The ``repr`` omits the password."""

    name: str
    password: str = field(repr=False)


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
_DUPLICATE_NAME_PATTERN = re.compile(r"(\S+) (\([0-9a-f]{12,16}\))(.* )\1 (?!\2)\([0-9a-f]{12,16}\)")


def strip_member_ids(text: str) -> str:
    """Remove the hexadecimal member IDs from a message, so that ``etcd-1 (<ID>)`` becomes ``etcd-1``.

    During a replacement, a message can mention two members with the same name. The result then calls them "the old
    etcd-1" and "the new one".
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


@json_keys(member_id="member", certificate_expiry="ends")
@dataclass(frozen=True)
class VoterCheck:
    """The result of checking one healthy voter with a test write."""

    member_id: int
    """The ID of the voter."""
    write_seconds: float | None = None
    """The duration of a write through the voter, or None if the write was rejected, got no response, or was not
    attempted."""
    problem: str = ""
    """The reason why the write got no response."""
    certificate_expiry: float | None = None
    """The expiry of the voter's certificate in seconds since the epoch, or None without TLS."""
    serves_v2: bool | None = False
    """Whether the voter serves the v2 API, or None if the probe has failed."""


@json_keys(voter_checks="tried", permission_error="forbidden")
@dataclass(frozen=True)
class ClusterExamination:
    """A view of the cluster, together with the results of checking its voters."""

    view: ClusterView
    voter_checks: tuple[VoterCheck, ...] = ()
    permission_error: str = ""
    """The reason why the functions are not permitted to take snapshots or change members, or empty if they are."""
    metrics: tuple[MemberMetrics, ...] = ()
    """The metrics of the members from which they could be read."""
    paused_patroni: tuple[str, ...] | None = None
    """The prefixes of the Patroni clusters that are still paused by a recovery, or None if that is unknown."""

    @property
    def v2_member_names(self) -> list[str]:
        """Return the names of the members that serve the v2 API. Raises Retryable if a probe has failed."""
        if any(check.serves_v2 is None for check in self.voter_checks):
            raise Retryable(
                "it is unknown whether the members serve the v2 API", "see etcd-resize logs inside"
            )
        member_ids = {check.member_id for check in self.voter_checks if check.serves_v2}
        return [member.name for member in self.view.members if member.id in member_ids]


@dataclass(frozen=True)
class Probe:
    """The result of probing one endpoint.

    If the endpoint is healthy, ``members`` is as up to date as a linearizable read.
    """

    cluster_id: int
    member_id: int
    is_learner: bool
    health: Health
    members: tuple[Member, ...]
    errors: tuple[str, ...]


def build_probe(status: Any, raw_members: Iterable[Any], problem: str, read_seconds: float) -> Probe:
    """Build a probe result from an endpoint's status, its member list and the outcome of a linearizable read.

    ``problem`` is the reason why the read failed, or empty if it succeeded. ``read_seconds`` is the duration of the
    read.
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
            raft_index=status.raftIndex,
            term=status.raftTerm,
            db_size=status.dbSize,
            pending_entries=max(0, status.raftIndex - status.raftAppliedIndex),
            db_in_use=status.dbSizeInUse,
            read_seconds=0.0 if problem else read_seconds,
            problem=problem or ("" if serving else "it knows no leader"),
            downgrade_target=status.downgradeInfo.targetVersion if status.downgradeInfo.enabled else "",
            revision=status.header.revision,
        ),
        members=tuple(map(_parse_member, raw_members)),
        errors=tuple(status.errors),
    )


def get_probe_problem(result: Probe | str) -> str:
    """Return the reason why a probed endpoint is unhealthy, or an empty string if it is healthy.

    If the endpoint did not respond, ``result`` is a string that already is the reason.
    """
    return result if isinstance(result, str) else result.health.problem


def get_probe_failure(result: Probe | str) -> ProbeFailure | None:
    """Return the code of the reason why a probed endpoint is unhealthy, or None if it is healthy."""
    return classify_probe_problem(get_probe_problem(result))


def replace_probe_problem(result: Probe | str, problem: str) -> Probe | str:
    """Return a copy of a probe result with a different reason why the endpoint is unhealthy."""
    if isinstance(result, str):
        return problem
    return replace(result, health=replace(result.health, problem=problem))


def _parse_member(raw_member: Any) -> Member:
    """Convert a member from etcd's ``MemberList`` response to a ``Member``."""
    return Member(
        id=raw_member.ID,
        name=raw_member.name,
        peer_urls=tuple(raw_member.peerURLs),
        client_urls=tuple(raw_member.clientURLs),
        is_learner=raw_member.isLearner,
    )


def omit_advertised_name(member: Member, own_addresses: Collection[str] | None) -> Member:
    """Return a member of the stack with only its address as client URL, and any other member unchanged.

    The stack's members also advertise the cluster's DNS name, which is meant for clients. It leads to any member, or
    even to another cluster after a change of ``Domain``. And if it is looked up before it is published, resolvers
    cache the miss for minutes.

    If ``own_addresses`` is None, every member counts as the stack's that advertises the address of its peer URL.
    """
    address_urls = {
        build_client_url(address, tls=is_tls(peer_url))
        for peer_url in member.peer_urls
        if is_ip_address(address := parse_host(peer_url))
        and (own_addresses is None or address in own_addresses)
    }
    if address_urls.isdisjoint(member.client_urls):
        return member
    return replace(
        member, client_urls=tuple(url for url in member.client_urls if is_ip_address(parse_host(url)))
    )


def select_newest_member_list(probes: Mapping[str, Probe | str]) -> tuple[Member, ...]:
    """Return the most up-to-date member list that any endpoint has reported.

    ``probes`` maps each client URL to its probe result, or to the reason why it did not respond.

    All probes must be from one cluster. Raises Retryable if no endpoint responded.
    """
    responses = {url: probe for url, probe in probes.items() if isinstance(probe, Probe)}
    if not responses:
        reasons = "; ".join(f"{url}: {problem}" for url, problem in list(probes.items())[:3])
        kind: ProblemKind = "refused"
        remedy = "check that the members run, and that their security group opens ports 2379 and 2380"
        if ProbeFailure.TLS in map(get_probe_failure, probes.values()):
            kind = "certificate"
            remedy = (
                "check ExistingEndpoints and ExistingTlsBucketKey."
                f" If a certificate has expired, run {REPAIR_COMMAND}"
            )
        raise Retryable.from_problem(Problem(kind, f"no endpoint answers: {reasons}", remedy))
    return max(responses.values(), key=_compute_freshness_sort_key).members


def _compute_freshness_sort_key(probe: Probe) -> tuple[bool, bool, int]:
    """Return a sort key that is highest for the probe with the most up-to-date member list."""
    return (bool(probe.members), probe.health.serving and not probe.is_learner, probe.health.raft_index)


def build_cluster_view(listed_members: tuple[Member, ...], probes: Mapping[str, Probe | str]) -> ClusterView:
    """Build a view of the cluster by combining the member list with each member's probe result.

    Raises Retryable if the member list is empty.
    """
    probes_by_id = {probe.member_id: probe for probe in probes.values() if isinstance(probe, Probe)}
    if not listed_members:
        raise Retryable("only learners answer, and a learner cannot list the members")

    members = tuple(
        replace(member, health=_get_member_health(member, probes_by_id, probes)) for member in listed_members
    )
    labels_by_id = {member.id: member.label for member in members}
    alarms = {alarm for probe in probes_by_id.values() for alarm in _parse_alarms(probe, labels_by_id)}

    return ClusterView(
        cluster_id=next(iter(probes_by_id.values())).cluster_id,
        members=members,
        has_quorum=any(member.health.serving and not member.is_learner for member in members),
        alarms=tuple(sorted(alarms, key=str)),
    )


def _get_member_health(
    member: Member, probes_by_id: Mapping[int, Probe], probes: Mapping[str, Probe | str]
) -> Health:
    """Return a member's health, as reported by the probe of that member.

    If the member did not respond, return an unhealthy status that contains the reason. A promoted member is unhealthy
    until it has applied its promotion, because it still refuses clients, and has answered no linearizable read.
    """
    if probe := probes_by_id.get(member.id):
        if probe.is_learner and not member.is_learner:
            return replace(probe.health, serving=False, problem="it still acts as a learner")
        return probe.health
    problems = [problem for url in member.client_urls if isinstance(problem := probes.get(url), str)]
    default_problem = "another member answers at its URL" if member.started else "it has not started"
    return Health(serving=False, problem=problems[0] if problems else default_problem)


def _parse_alarms(probe: Probe, labels_by_id: dict[int, str]) -> Iterator[Alarm]:
    """Yield each alarm in a probe result.

    etcd reports an alarm among the errors of a status response, as ``memberID:<decimal> alarm:NOSPACE``. The ID is
    0 if etcd has found inconsistent data, and no majority of the members agrees.
    """
    for error in probe.errors:
        fields = dict(part.split(":", 1) for part in error.split() if ":" in part)
        if "alarm" in fields:
            raw_id = fields.get("memberID", "0")
            member_id = int(raw_id) if raw_id.isdigit() else 0
            label = (
                labels_by_id.get(member_id, format_hex_id(member_id)) if member_id else UNKNOWN_MEMBER_LABEL
            )
            yield Alarm(fields["alarm"], member_id, label)
