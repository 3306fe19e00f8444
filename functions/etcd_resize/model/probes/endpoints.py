"""Describe the results of probing the members' client endpoints, and build the view of the cluster from them."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from etcd_resize.errors import REPAIR_COMMAND, Problem, ProblemKind, Retryable
from etcd_resize.model.formats.serialization import json_keys
from etcd_resize.model.membership import (
    UNKNOWN_MEMBER_LABEL,
    Alarm,
    ClusterView,
    Health,
    Member,
    ProbeFailure,
    classify_probe_problem,
    format_hex_id,
)
from etcd_resize.model.probes.member_metrics import MemberMetrics
from etcd_resize.model.urls import build_client_url, is_ip_address, is_tls, parse_host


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
    has_authentication: bool | None = None
    """Whether etcd's authentication is enabled, or None if that is unknown."""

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
