"""Conclude from the observations of a health check which problems the cluster has."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace

from etcd_resize.errors import Problem, ProblemKind
from etcd_resize.maintenance.report.results import (
    DAY_SECONDS,
    HealthCheck,
    Observations,
    find_managed_member,
    format_member_name_address_and_instance,
)
from etcd_resize.maintenance.report.warnings import (
    compute_snapshot_age_ratio,
    find_warnings,
)
from etcd_resize.model.health.report import (
    DEGRADED,
    HEALTHY,
    UNAVAILABLE,
    ReportedMember,
    build_reported_member,
)
from etcd_resize.model.membership import (
    CORRUPT_ALARM,
    DATA_GONE_PROBLEM,
    ClusterView,
    Member,
    ProbeFailure,
    compute_quorum_size,
    format_hex_id,
)
from etcd_resize.model.probes.endpoints import VoterCheck
from etcd_resize.planning.health.assessment import Quorum, assess_view
from etcd_resize.planning.health.authorities import find_expired_ca_problem
from etcd_resize.planning.health.causes import find_partition
from etcd_resize.planning.health.dns_check import NameVerdict, judge_names
from etcd_resize.planning.replacement.refresh import is_newer_image


def build_report(observed: Observations) -> HealthCheck:
    """Build the health report from the observations of a cluster."""
    view = observed.view
    state = observed.state
    size = observed.size or len(state.reconciled_member_lists[0])
    members = {member: _build_member_entry(member, observed, view) for member in view.members} if view else {}
    own = [(member, managed) for member in members if (managed := find_managed_member(state, member))]

    unexpected = tuple(
        member for member, managed in own if str(managed.desired) not in state.reconciled_member_lists[0]
    )
    recorded_members = (managed.desired for managed in state.members)
    missing_members = tuple(
        desired
        for desired in recorded_members
        if view and view.has_quorum and not view.find_member_by_url(desired.identity.peer_url)
    )

    problems = list(filter(None, [find_expired_ca_problem(observed.ca_expiry, observed.now)]))
    problems += [*_find_majority_data_loss(observed), *_find_cluster_problems(observed, members)]
    condition = (
        "is in the cluster, and no stack knows it"
        if observed.is_stack_changing is False
        else "may be joining or leaving in an update of the stack"
    )
    for leftover in unexpected:
        text = f"{leftover.label} {condition}"
        problems.append(Problem("ghost", text, member=format_hex_id(leftover.id)))
    for missing in missing_members:
        text = f"{format_member_name_address_and_instance(missing)} should be in the cluster, and is not"
        problems.append(Problem("stray", text, member=missing.name))
    problems += filter(None, [find_partition(observed.links), observed.problem])
    problems += observed.comparison.problems
    if not problems and len(own) != size:
        problems = [Problem("size", f"{size} members are wanted, and {len(own)} are there")]

    is_serving = view.has_quorum if view else observed.locked_out
    verdict = UNAVAILABLE if not is_serving else DEGRADED if problems else HEALTHY
    snapshot_age_ratio = compute_snapshot_age_ratio(observed)
    names = _judge_names(observed)
    warnings = (*observed.comparison.warnings, *names.warnings, *find_warnings(members, observed))

    return HealthCheck(
        observed,
        verdict,
        size,
        len(own),
        tuple(members.values()),
        unexpected,
        missing_members,
        snapshot_age_ratio,
        (*problems, *names.problems),
        warnings,
        names,
    )


def _judge_names(observed: Observations) -> NameVerdict:
    """Return what a new client sees. The stored members count even if the cluster does not respond."""
    if not observed.names:
        return NameVerdict()
    listed = observed.view.members if observed.view else ()
    members = {host: member.name for member in listed for host in member.hosts}
    members |= {managed.identity.address: managed.name for managed in observed.state.members}
    certificates = {
        identity: status.certificate
        for identity, status in observed.instance_statuses.items()
        if identity.tls
    }
    return judge_names(observed.names, members, certificates, observed.now, has_member_list=bool(listed))


def _build_member_entry(member: Member, observed: Observations, view: ClusterView) -> ReportedMember:
    """Build a member's entry in the report from etcd's view and the results of the check."""
    health = member.health
    managed = find_managed_member(observed.state, member)
    voter_test = observed.voter_tests.get(member.id, VoterCheck(member.id))
    problem = health.problem or voter_test.problem
    if managed and managed.identity in observed.members_without_data:
        problem = DATA_GONE_PROBLEM

    highest_applied = max(member.health.raft_index - member.health.pending_entries for member in view.members)
    reported_quotas = (observed.metrics[host].quota for host in member.hosts if host in observed.metrics)
    quota = managed.quota if managed else None if member.is_learner else next(reported_quotas, None)

    image = managed.image if managed else ""
    created = observed.image_creation_times.get(image)
    newest = observed.newest_image

    return replace(
        build_reported_member(member, view),
        healthy=health.serving and not problem,
        lag=highest_applied - (health.raft_index - health.pending_entries) if health.reachable else 0,
        quota_used=health.db_size / quota if quota else 0.0,
        write_seconds=voter_test.write_seconds,
        certificate_days=None
        if voter_test.certificate_expiry is None
        else (voter_test.certificate_expiry - observed.now) / DAY_SECONDS,
        problem=problem,
        image=image,
        image_days=None if created is None else round((observed.now - created) / DAY_SECONDS, 1),
        newer_image=newest if image and is_newer_image(newest, image, observed.image_creation_times) else "",
        serves_v2=voter_test.serves_v2,
    )


def _find_majority_data_loss(observed: Observations) -> Iterable[Problem]:
    """Yield a problem if so many members have lost their data that the others cannot form a quorum."""
    size = len(observed.state.members)
    if size - len(observed.members_without_data) < compute_quorum_size(size):
        names = ", ".join(sorted(identity.name for identity in observed.members_without_data))
        advice = f", or create a new stack with RestoreFrom={observed.snapshot}" if observed.snapshot else ""
        text = f"the data of {names} is gone, so etcd does not start"
        yield Problem("instance", text, f"mount the volume again{advice}")


def _find_cluster_problems(
    observed: Observations, members: Mapping[Member, ReportedMember]
) -> Iterable[Problem]:
    """Yield the problems that the cluster view shows: a lost quorum, alarms, unhealthy members and learners."""
    if not (view := observed.view):
        return

    if not view.has_quorum:
        text = "no quorum: nothing can be written, and no member added or removed"
        if assess_view(view).quorum == Quorum.UNKNOWN:
            text = "no quorum among the members that answer, so no member can be added or removed"
        yield Problem("quorum", text)

    for alarm in view.alarms:
        kind: ProblemKind = "corrupt" if alarm.kind == CORRUPT_ALARM else "no-space"
        yield Problem(
            kind, f"alarm {alarm}", member=format_hex_id(alarm.member_id) if alarm.member_id else ""
        )

    # A member that is cut off also responds late, but not because it is slow.
    cut_off = {cause.member for cause in observed.causes if cause.kind == "partition"}
    for member, entry in members.items():
        if not entry.healthy:
            kind = (
                "data-gone"
                if entry.failure is ProbeFailure.DATA_GONE
                else "slow"
                if entry.failure is ProbeFailure.TIMEOUT and member.name not in cut_off
                else "unhealthy"
            )
            yield Problem(kind, f"{member.label}: {entry.problem}", member=entry.id)

    for learner in view.learners:
        yield Problem(
            "learner", f"{learner.label} is a learner: it has no vote", member=format_hex_id(learner.id)
        )
