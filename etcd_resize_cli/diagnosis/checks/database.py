"""Check for databases that are corrupt, deleted, full, nearly full, or too large for the memory."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from etcd_resize.etcd.tuning import estimate_page_cache_bytes
from etcd_resize.model.etcd_options import ETCD_DEFAULTS, MAX_QUOTA_BYTES
from etcd_resize.model.formats.text import format_hash_comparison_command
from etcd_resize.model.health.report import HealthReport, ReportedMember
from etcd_resize.planning.health.assessment import (
    Condition,
)
from etcd_resize.planning.health.evidence import MIB
from etcd_resize.planning.maintenance.housekeeping import NEARLY_FULL_FRACTION
from etcd_resize.planning.rules import DISARM_QUOTA_FRACTION
from etcd_resize.planning.safety import judge_removal
from etcd_resize_cli.diagnosis import sizing
from etcd_resize_cli.diagnosis.actions import (
    DEFRAGMENT,
    REPAIR,
    ExternalCommand,
    Replace,
)
from etcd_resize_cli.diagnosis.checks import load
from etcd_resize_cli.diagnosis.checks.stack import RECENT_SNAPSHOT_SECONDS
from etcd_resize_cli.diagnosis.findings import Finding, Severity
from etcd_resize_cli.diagnosis.preconditions import LOCKOUT_OBSTACLE, find_obstacle
from etcd_resize_cli.diagnosis.situation import Situation

MAX_QUOTA_FRACTION_AFTER_DEFRAGMENT = 0.75
"""Defragmentation is sufficient if the database then uses less than this fraction of its quota.

The value is below ``NEARLY_FULL_FRACTION``, so that the alarm clears.
"""


def check_deleted_files(situation: Situation) -> Iterator[Finding]:
    """Report the members whose files were deleted under a running etcd.

    If they cannot be replaced yet, only a snapshot is advised. Once that exists, the finding has no command, so that
    the one which removes the obstacle comes next.
    """
    names = tuple(member.name for member in situation.assessment.members if member.figures.deleted_files)
    age = situation.report.snapshot_age
    for problem in situation.report.select_problems("deleted-files"):
        finding = replace(Finding.from_problem(problem, Severity.WARNING), members=names)
        if (age is None or age >= RECENT_SNAPSHOT_SECONDS) and find_obstacle(Replace(names), situation):
            saving = tuple(action for action in finding.actions if not isinstance(action, Replace))
            finding = replace(finding, actions=saving)
        yield finding


def check_corruption(situation: Situation) -> Iterator[Finding]:
    """Report each of etcd's CORRUPT alarms."""
    for member_id in situation.report.list_affected_members("corrupt"):
        if not member_id:
            text = "alarm CORRUPT: the members have different data, and etcd does not say which one is wrong"
            remedy = (
                "compare their hashes as docs/incidents/corrupt-data.md describes. Restore a snapshot only if no"
                " majority agrees, because that loses all later writes"
            )
            voters = (member for member in situation.report.members if not member.learner)
            comparison = ExternalCommand(format_hash_comparison_command(voter.endpoint for voter in voters))
            yield Finding("corrupt", text, remedy, (comparison,), Severity.OUTAGE)
            continue

        members = [member for member in situation.assessment.members if member.id == member_id]
        text = (
            f"the data of {members[0].name} differ from those of the others"
            if members
            else "a member has left"
        )
        verdict = judge_removal(situation.assessment, members)
        yield Finding(
            "corrupt",
            f"alarm CORRUPT: {text}, so clients cannot write",
            actions=(REPAIR,),
            severity=Severity.OUTAGE,
            members=tuple(member.name for member in members),
            obstacle=verdict.reason if verdict.is_unsafe else "",
        )


def check_database_space(situation: Situation) -> Iterator[Finding]:
    """Report a database that is full or nearly full, and advise a defragmentation, a compaction or a larger quota."""
    report = situation.report
    is_full = bool(report.select_problems("no-space"))
    used = max((member.quota_used for member in report.members), default=0.0)
    if not is_full and used < NEARLY_FULL_FRACTION:
        return

    text = f"the database has reached {used:.0%} of its quota. At 100%, clients cannot write"
    if is_full:
        text = "alarm NOSPACE: the database is full, so clients can only read and delete"
    finding = Finding("no-space", text, severity=Severity.OUTAGE if is_full else Severity.WARNING)

    own_addresses = {managed.address for managed in report.managed}
    quota = _get_smallest_own_quota(report)
    foreign_names = [
        member.name
        for member in _find_members_with_too_much_data(report)
        if member.address not in own_addresses
    ]
    # A defragmentation needs all voters, and a lost one cannot be replaced while the database is full.
    is_deadlocked = is_full and any(
        voter.condition == Condition.LOST for voter in situation.assessment.voters
    )

    if can_defragment_free_enough_space(report) and not is_deadlocked:
        action = REPAIR if is_full else DEFRAGMENT
        yield replace(finding, actions=(action,), obstacle=find_obstacle(DEFRAGMENT, situation))
    elif not is_deadlocked and (history_finding := load.attribute_to_history(finding, situation)):
        yield history_finding
    elif foreign_names:
        remedy = (
            f"raise --quota-backend-bytes on {', '.join(foreign_names)}, which this stack does not manage"
        )
        yield replace(finding, remedy=remedy)
    elif quota >= MAX_QUOTA_BYTES:
        text += ". The quota cannot be larger"
        yield replace(finding, text=text, remedy="first delete keys", actions=(DEFRAGMENT,))
    else:
        in_use = max((member.db_in_use for member in report.members), default=0)
        yield replace(
            finding,
            remedy="" if report.live_data else load.UNMEASURED_HISTORY_REMEDY,
            actions=(
                Replace(parameters=sizing.suggest_room_for_growth(situation.parameters, in_use, quota)),
            ),
        )


def check_database_fits_memory(situation: Situation) -> Iterator[Finding]:
    """Warn of the stack's members whose data has outgrown their memory, and advise a compaction or larger instances.

    Only the bytes in use count, because a compaction does not read the free pages of the database file.
    """
    launch_types = {managed.address: managed.launch_type for managed in situation.report.managed}
    names = []
    descriptions = []
    capacities = []
    for member in situation.assessment.members:
        current_type = member.instance.instance_type if member.instance else ""
        instance_type = current_type or launch_types.get(member.address, "")
        capacity = estimate_page_cache_bytes(instance_type)
        if member.is_own and capacity is not None and member.reported.db_in_use > capacity:
            names.append(member.name)
            capacities.append(capacity)
            descriptions.append(f"about {capacity / MIB:,.0f} MiB on {instance_type}")

    if not names:
        return

    in_use = max(member.db_in_use for member in situation.report.members)
    finding = Finding(
        "memory",
        f"the database has {in_use / MIB:,.0f} MiB in use, which is more than {', '.join(names)} can keep in memory"
        f" ({', '.join(dict.fromkeys(descriptions))}), so each compaction can delay writes for seconds",
        severity=Severity.WARNING,
        members=tuple(names),
    )

    live = situation.report.live_data
    history_finding = load.attribute_to_history(finding, situation)
    if history_finding and live and live.estimated_bytes <= min(capacities):
        yield history_finding
    else:
        yield _advise_more_memory(finding, situation, in_use)


def _advise_more_memory(finding: Finding, situation: Situation, bytes_in_use: int) -> Finding:
    """Return the finding with the replacement that ends it. It also raises a quota that would soon need another one."""
    parameters = situation.parameters
    report = situation.report
    remedy = (
        "replace the members with an InstanceType that has more memory, or shrink the data"
        " (docs/guides/production.md#memory)"
    )
    if not report.live_data:
        remedy = f"{load.UNMEASURED_HISTORY_REMEDY}. Otherwise, {remedy}"

    new_type = sizing.find_instance_type_for_database(parameters.instance_type, bytes_in_use)
    if not new_type:
        return replace(finding, remedy=remedy)

    quota = _get_smallest_own_quota(report)
    # The smallest quota limits the whole cluster, so raising it helps only if the stack manages all members.
    owns_all_members = all(member.is_own for member in situation.assessment.members)
    if new_type == parameters.instance_type and len(finding.members) < len(report.managed):
        action = Replace(finding.members)
    elif owns_all_members and sizing.needs_larger_quota_soon(bytes_in_use, quota):
        action = Replace(parameters=sizing.suggest_room_for_growth(parameters, bytes_in_use, quota))
        remedy += ". A larger quota in the same update avoids a second replacement if the data keeps growing"
    else:
        action = Replace(parameters=sizing.suggest_room_for_growth(parameters, bytes_in_use))

    obstacle = LOCKOUT_OBSTACLE if situation.locks_out_new_clients else ""
    return replace(finding, remedy=remedy, actions=(action,), obstacle=obstacle)


def _get_smallest_own_quota(report: HealthReport) -> int:
    return min((managed.quota for managed in report.managed), default=int(ETCD_DEFAULTS["QuotaBackendBytes"]))


def is_too_full_for_new_members(report: HealthReport) -> bool:
    """Return whether the stack would refuse to replace members, because of an alarm that is raised or about to be."""
    used = max((member.quota_used for member in report.members), default=0.0)
    return used >= (DISARM_QUOTA_FRACTION if report.select_problems("no-space") else 1.0)


def can_defragment_free_enough_space(report: HealthReport) -> bool:
    """Return whether defragmentation would bring the database of every member well below its quota."""
    return not _find_members_with_too_much_data(report)


def _find_members_with_too_much_data(report: HealthReport) -> list[ReportedMember]:
    """Return the members whose database is known to stay close to its quota after a defragmentation."""
    return [
        member
        for member in report.members
        if member.db_in_use * member.quota_used > MAX_QUOTA_FRACTION_AFTER_DEFRAGMENT * member.db_size
    ]
