"""Warn of trouble that has not stopped a member yet, such as old snapshots and expiring certificates."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from etcd_resize.cloudformation.properties import Settings
from etcd_resize.cloudformation.schemas import MAX_TIMEOUT_SECONDS
from etcd_resize.errors import REPAIR_COMMAND, REPLACE_ALL_COMMAND, Problem
from etcd_resize.etcd.tuning import is_quota_larger_than_memory
from etcd_resize.maintenance.report.results import (
    DAY_SECONDS,
    Observations,
    Topic,
    find_managed_member,
    get_days_until_function_certificate_expires,
)
from etcd_resize.model.formats.text import format_command
from etcd_resize.model.health.report import ReportedMember
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.membership import Member
from etcd_resize.model.specs import AGENT_VERSION
from etcd_resize.planning.access import clients
from etcd_resize.planning.boot_errors import find_boot_warning
from etcd_resize.planning.health.authorities import find_expiring_ca_warning
from etcd_resize.planning.health.evidence import find_early_warnings
from etcd_resize.planning.maintenance.housekeeping import NEARLY_FULL_FRACTION
from etcd_resize.planning.recovery.patroni import find_pause_warnings
from etcd_resize.planning.rules import (
    DOWNGRADE_CANCEL_COMMAND,
    format_member_labels,
    plan_refusal_if_downgrade_enabled,
)

SNAPSHOT_COMMAND = "etcd-resize snapshot"
_UNIT_SECONDS = {"minute": 60.0, "hour": 3600.0, "day": DAY_SECONDS}
MAX_CHECK_AGE_HOURS = 30
"""The maximum age of the last snapshot check, which runs every day."""
OVERDUE_AGE_RATIO = 2.0
"""A ratio of age to maximum age that fires the alarm, as any value above 1 does."""
MAX_SNAPSHOT_AGE_INTERVALS = 2
"""The default maximum age of the newest snapshot, in intervals of the schedule."""


def find_warnings(members: Mapping[Member, ReportedMember], observed: Observations) -> Iterable[Problem]:
    """Yield the warnings about the members' resources, snapshots, certificates, quotas, old releases and images."""
    if observed.view and (refusal := plan_refusal_if_downgrade_enabled(observed.view)):
        yield Problem("downgrade", refusal.reason, refusal.remedy, DOWNGRADE_CANCEL_COMMAND)
    yield from (
        Problem("unknown", f"{topic} is unknown ({reason})") for topic, reason in observed.unknown.items()
    )
    yield from filter(None, [observed.key_problem])
    yield from _find_dns_warnings(observed)
    yield from observed.join_problems
    yield from find_pause_warnings(observed.paused_patroni)

    yield from find_early_warnings(observed.evidence, observed.now)
    yield from filter(None, [find_boot_warning(_collect_user_data_errors(observed))])
    yield from (
        describe_scheduled_stop(managed.desired, stop_date)
        for managed in observed.state.members
        if (stop_date := observed.scheduled_stops.get(managed.desired.instance))
    )

    yield from _find_snapshot_warnings(observed)
    if check_problem := find_snapshot_check_problem(observed):
        yield Problem("snapshot", check_problem, command=_suggest_command_to_fix_snapshot_check(observed))
    yield from _find_certificate_warnings(members, observed)

    nearly_full = [
        member
        for member, entry in members.items()
        if entry.quota_used >= NEARLY_FULL_FRACTION and _has_outdated_quota(member, observed)
    ]
    if nearly_full:
        labels = format_member_labels(nearly_full)
        text = f"the quota of {labels} is smaller than QuotaBackendBytes"
        yield Problem("outdated", text, "replace all members", REPLACE_ALL_COMMAND)

    managed_by_name = {managed.name: managed for managed in observed.state.members}
    if slow_members := [
        name
        for name, candidate in managed_by_name.items()
        if is_quota_larger_than_memory(candidate.launch_settings.get("InstanceType", ""), candidate.quota)
    ]:
        yield Problem(
            "memory",
            f"the quota of {', '.join(slow_members)} is not smaller than the memory of the instance, so etcd would need"
            " minutes to start with a full database",
            "replace all members, with an InstanceType that has twice the quota as memory",
        )

    if outdated_members := [
        name
        for name, managed in managed_by_name.items()
        if managed.launch_settings["Release"] != AGENT_VERSION
    ]:
        text = f"an older release has made {', '.join(outdated_members)}, without later fixes"
        yield Problem("outdated", text, "replace all members", REPLACE_ALL_COMMAND)

    if observed.image_lookup_problem:
        yield observed.image_lookup_problem
    if observed.newest_image and observed.image_creation_times.get(observed.newest_image) is None:
        text = f"new members would get the image {observed.newest_image}, which no longer exists"
        yield Problem("outdated", text, "change ImageId")


def describe_scheduled_stop(member: DesiredMember, stop_date: str) -> Problem:
    """Return the warning that AWS will stop or retire a member's instance."""
    command = f"etcd-resize replace {format_command(member.name)}"
    text = f"AWS stops {member.instance}, the instance of {member.name}, on {stop_date}"
    return Problem("instance", text, f"{command} moves the member to a new instance", command)


def _collect_user_data_errors(observed: Observations) -> dict[str, tuple[str, ...]]:
    """Return cloud-init's errors on each member that was launched with a ``BaseUserData``, by the member's name."""
    evidence = observed.evidence_by_instance
    return {
        managed.name: evidence[managed.instance].status.boot_errors
        for managed in observed.state.members
        if managed.user_data_hash and evidence[managed.instance].status.joined
    }


def _find_dns_warnings(observed: Observations) -> Iterable[Problem]:
    if observed.dns_problem:
        text = f"the DNS records may be out of date ({observed.dns_problem})"
        yield Problem("automatic", text, "the stack tries again every minute")

    if observed.dns_lookup_command and observed.state.dns_names_unresolvable:
        remedy = f"to look it up again, run {observed.dns_lookup_command}"
        yield Problem("unknown", "the domain did not resolve in the VPC", remedy)


def format_dns_lookup_command(settings: Settings) -> str:
    """Return a deployment that looks up the domain again. That takes a changed setting, and this one is harmless."""
    timeout = settings.timeout + 1 if settings.timeout < MAX_TIMEOUT_SECONDS else settings.timeout - 1
    return f"etcd-resize deploy TimeoutSeconds={timeout}"


def _find_certificate_warnings(
    members: Mapping[Member, ReportedMember], observed: Observations
) -> Iterable[Problem]:
    """Yield the warnings about the CA, and about the certificates that expire before it, so that a renewal helps."""
    expiry = observed.ca_expiry
    now = observed.now
    if warning := find_expiring_ca_warning(expiry, observed.authorities, now, is_joined=observed.is_joined):
        yield warning

    limit = min(clients.CERTIFICATE_WARNING_DAYS, (expiry.signer - now) / DAY_SECONDS)
    lifetimes = {
        f"the certificate of {member.label}": entry.certificate_days for member, entry in members.items()
    }
    lifetimes |= {
        f"the certificate of {member.name}": member.status.certificate_days for member in observed.evidence
    }

    for name, days in {
        "the function's certificate": get_days_until_function_certificate_expires(observed),
        **lifetimes,
    }.items():
        # Provider renews certificates two years before they expire.
        if days is not None and days < limit:
            text = f"{name} {f'ends in {days:.0f} days' if days > 0 else 'has expired'}, and was not renewed"
            remedy = "see the log of Provider" + (", or replace the member" if name in lifetimes else "")
            yield Problem("certificate", text, remedy, REPAIR_COMMAND)

    yield from _find_client_certificate_warnings(members, observed, limit)


def _find_client_certificate_warnings(
    members: Iterable[Member], observed: Observations, limit: float
) -> Iterable[Problem]:
    if isinstance(observed.clients, Problem):
        yield observed.clients
        return
    names = {host: member.name or host for member in members for host in member.hosts}
    names |= {managed.identity.address: managed.name for managed in observed.state.members}
    copy_bucket = observed.copy_status.bucket if observed.copy_status else ""
    yield from clients.find_crl_delivery_problems(
        observed.clients, names, copy_bucket, observed.state.members
    )
    yield from clients.find_certificate_warnings(observed.clients, observed.authorities, observed.now, limit)


def _has_outdated_quota(member: Member, observed: Observations) -> bool:
    """Return whether the member has a smaller quota than a new member would get."""
    managed = find_managed_member(observed.state, member)
    return managed is not None and managed.quota < observed.quota


def compute_max_snapshot_age(rate: str, hours: int) -> float | None:
    """Return how many seconds old the newest snapshot may be before it counts as overdue.

    The limit is ``hours``. If that is 0, the limit is two intervals of ``rate``, which is an EventBridge schedule
    such as ``rate(1 hour)``. If ``hours`` is 0 and the schedule is ``off`` or a ``cron`` expression, there is no
    limit, and the result is None.
    """
    if hours:
        return hours * 3600.0
    match = re.fullmatch(r"rate\(([0-9]+) (minute|hour|day)s?\)", rate)
    return MAX_SNAPSHOT_AGE_INTERVALS * int(match[1]) * _UNIT_SECONDS[match[2]] if match else None


def compute_snapshot_age_ratio(observed: Observations) -> float | None:
    """Return the age of the newest snapshot divided by its maximum age, or None if either is absent or unknown."""
    if Topic.SNAPSHOT in observed.unknown:
        return None
    since = observed.snapshot_at
    if since is None:
        since = observed.state.lock.started_at  # A new cluster has no snapshot yet.
    return (observed.now - since) / observed.max_snapshot_age if observed.max_snapshot_age else None


def compute_offsite_copy_age_ratio(observed: Observations) -> float | None:
    """Return the age of the newest offsite snapshot copy divided by the maximum age of a snapshot.

    The result is None if the stack makes no copies. If there is no maximum age, a failed copy counts as overdue,
    and the result is otherwise None.
    """
    if not observed.copy_status:
        return None
    if not observed.max_snapshot_age:
        return OVERDUE_AGE_RATIO if observed.copy_status.problem else None
    return (
        observed.now - (observed.copy_status.taken_at or observed.state.lock.started_at)
    ) / observed.max_snapshot_age


def _find_snapshot_warnings(observed: Observations) -> Iterable[Problem]:
    """Yield warnings if the newest snapshot is too old, or if its offsite copy has failed or is too old."""
    copy_status = observed.copy_status
    hours = (observed.max_snapshot_age or 0) / 3600
    if (compute_snapshot_age_ratio(observed) or 0) > 1:
        summary = "there is no snapshot" if observed.snapshot_at is None else "the newest snapshot is too old"
        yield Problem(
            "snapshot", f"{summary}; there should be one from the last {hours:g} hours", "", SNAPSHOT_COMMAND
        )
    if copy_status and copy_status.problem:
        yield Problem("snapshot", f"the newest snapshot was not copied: {copy_status.problem}")
    elif copy_status and (compute_offsite_copy_age_ratio(observed) or 0) > 1:
        yield Problem(
            "snapshot", f"{copy_status.bucket} has no copy of the last {hours:g} hours", "", SNAPSHOT_COMMAND
        )


def find_snapshot_check_problem(observed: Observations) -> str:
    """Return a message if the daily check of a snapshot has failed or is overdue, or an empty string."""
    last_check = observed.last_check
    max_age = observed.max_check_age
    if max_age is None or Topic.SNAPSHOT_CHECK in observed.unknown:
        return ""
    if last_check and last_check.problem:
        return f"the check of {last_check.snapshot} failed: {last_check.problem}"
    if observed.now - (last_check.finished_at if last_check else observed.state.lock.started_at) > max_age:
        return f"no snapshot was checked in the last {max_age / 3600:g} hours"
    return ""


def _suggest_command_to_fix_snapshot_check(observed: Observations) -> str:
    """Return the shell command that an operator should run after the check of a snapshot has failed.

    If the check hit a limit that is still in place, the command increases that limit. Otherwise, the command repeats
    the check.
    """
    last = observed.last_check
    if last and last.command and observed.check_memory_mb <= last.memory_mb:
        return last.command
    return f"{SNAPSHOT_COMMAND} --check"
