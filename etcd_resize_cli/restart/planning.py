"""Decide which members may restart next. This module does no I/O."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from etcd_resize.errors import REPAIR_COMMAND
from etcd_resize.model.membership import compute_quorum_size
from etcd_resize.planning.links import NETWORK_REMEDY
from etcd_resize_cli.diagnosis import summary
from etcd_resize_cli.diagnosis.findings import HealthReport
from etcd_resize_cli.diagnosis.report_problems import parse_peer_links

MIN_FAULT_TOLERANT_VOTERS = 3
"""A smaller cluster loses its quorum during every restart, so refusing would make a restart impossible."""
DOWN_CAUSE_KINDS = frozenset({"crash", "disk", "port", "stopped"})
"""The kinds of causes with which an agent shows that its etcd does not serve any client."""
UNKNOWN_HEALTH_WARNING = (
    "The stack's functions cannot see etcd, but clients may still be using it. So the members restart one at a"
    " time, without a check that the others keep the quorum."
)


@dataclass(frozen=True)
class RestartBatch:
    """Restart these members together."""

    members: tuple[str, ...]
    warning: str = ""
    """A sentence about the effect on clients, if they will notice the restart."""


@dataclass(frozen=True)
class RestartRefusal:
    """Restart no member."""

    reason: str
    """The message for the user, which includes the remedy."""
    may_be_transient: bool = False
    """Whether the reason can disappear within seconds, as it does while a restarted member reconnects."""


def plan_next_restart(
    report: HealthReport, names: Sequence[str], stopped: Collection[str] = ()
) -> RestartBatch | RestartRefusal:
    """Decide which of the named members restart next, or refuse the restart.

    Members that are down go first and together, because a quorum may need all of them. Healthy members follow one
    at a time. A restart is refused if it would take the quorum away from a cluster that could tolerate a failure.
    The caller must fetch a new report before it plans the next batch. ``stopped`` names the members whose instances
    are stopped, which matters only if the report lists no members.
    """
    if summary.is_login_rejected(report):  # All members would count as down, and restart together.
        return RestartRefusal("; ".join(report["problems"]))
    if refusal := _check_still_members(report, names):
        return refusal
    down = tuple(name for name in names if not summary.is_member_healthy(report, name))
    batch = down or (names[0],)
    if not report.get("members"):
        known_down = tuple(name for name in names if name in stopped or _is_reported_down(report, name))
        return RestartBatch(known_down) if known_down else RestartBatch(batch[:1], UNKNOWN_HEALTH_WARNING)
    if not report.get("has_quorum"):
        return RestartBatch(batch)
    return _plan_restart_with_quorum(report, batch, down)


def _plan_restart_with_quorum(
    report: HealthReport, batch: tuple[str, ...], down: tuple[str, ...]
) -> RestartBatch | RestartRefusal:
    """Decide how much of ``batch`` may restart in a cluster with a quorum. ``down`` has its unhealthy members."""
    voters = [member["name"] for member in report["members"] if not member["learner"]]
    if len(voters) < MIN_FAULT_TOLERANT_VOTERS:
        warning = "Clients cannot write meanwhile, because a cluster of this size needs all its members."
        return RestartBatch(batch, warning if {*batch} & {*voters} else "")
    if down and _can_others_form_quorum(report, down):
        return RestartBatch(down)
    # A member that is not healthy may still vote, so such members restart one at a time if the others are too few.
    return _check_quorum_without(report, batch[0]) or RestartBatch(
        batch[:1], _describe_unchecked_links(report, batch[0])
    )


def _describe_unchecked_links(report: HealthReport, name: str) -> str:
    """Return a warning if a healthy member restarts although the links between the others could not be checked."""
    if not summary.is_member_healthy(report, name):
        return ""
    subject = "the other members"
    if links := parse_peer_links(report):
        unchecked = {links.names.get(member, member) for member in (*links.unmeasured, *links.unwatched)}
        subject = ", ".join(sorted(unchecked - {name}))
    if not subject:
        return ""
    return (
        f"The connections of {subject} could not be fully checked. If they are broken, clients may be unable to"
        " write meanwhile."
    )


def _check_still_members(report: HealthReport, names: Sequence[str]) -> RestartRefusal | None:
    """Return a refusal if one of these members no longer belongs to the cluster, and otherwise None."""
    if removed := " ".join(name for name in names if summary.is_member_removed(report, name)):
        # A removed member's data could form a second cluster.
        return RestartRefusal(
            f"{removed}: no longer a member of the cluster. Run etcd-resize replace {removed}"
        )
    if abandoned := " ".join(name for name in names if name in report.get("abandoned", ())):
        return RestartRefusal(
            f"{abandoned}: left behind by a repair or restore, so a restart could bring the old cluster back."
            f" Restart only the other members, or run {REPAIR_COMMAND}"
        )
    return None


def _is_reported_down(report: HealthReport, name: str) -> bool:
    """Return whether a member's agent shows that its etcd is down, as opposed to merely out of the functions' reach."""
    evidence = report.get("evidence", {}).get(name, {})
    has_cause = any(
        cause.get("member") == name and cause["kind"] in DOWN_CAUSE_KINDS
        for cause in report.get("causes", ())
    )
    return not evidence.get("responding") and bool(
        has_cause or evidence.get("fatal_error") or evidence.get("data_lost")
    )


def _can_others_form_quorum(report: HealthReport, names: Collection[str]) -> bool:
    """Return whether the healthy voters, other than the named ones, are a majority and can reach each other.

    A report of release 0.6 has no links, so only the members are counted in that case.
    """
    voters = [member for member in report["members"] if not member["learner"]]
    excluded_ids = [member["id"] for member in voters if member["name"] in names or not member["healthy"]]
    if len(voters) - len(excluded_ids) < compute_quorum_size(len(voters)):
        return False
    links = parse_peer_links(report)
    return links is None or links.can_form_quorum(without=excluded_ids)


def _check_quorum_without(report: HealthReport, name: str) -> RestartRefusal | None:
    """Return a refusal if the cluster would lose its quorum while this member restarts, and otherwise None."""
    member = next(member for member in report["members"] if member["name"] == name)
    if member["learner"] or _can_others_form_quorum(report, [name]):
        return None
    links = parse_peer_links(report)
    broken_links = links.describe_broken_links() if links else ""
    if not member["healthy"] and not (
        links and links.can_form_quorum() and not links.can_form_quorum(without=[member["id"]])
    ):
        return (
            None  # Nothing shows that the quorum depends on this member, and a restart is its usual remedy.
        )
    remedies = [
        "first restart the members that are down" if summary.list_unhealthy_voters(report) else "",
        f"{broken_links}: {NETWORK_REMEDY}" if broken_links else "",
    ]
    details = ". Also, ".join(filter(None, remedies)) or "run etcd-resize status"
    return RestartRefusal(f"without {name}, the cluster has no quorum: {details}", may_be_transient=True)
