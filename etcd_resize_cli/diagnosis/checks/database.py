"""Check for databases that are corrupt, deleted, full, nearly full, or too large for the memory."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from etcd_resize.model.etcd_options import ETCD_DEFAULTS, MAX_QUOTA_BYTES
from etcd_resize.model.report import HealthReport, ReportedMember
from etcd_resize.planning.health.assessment import (
    Condition,
)
from etcd_resize.planning.health.evidence import MIB
from etcd_resize.planning.housekeeping import NEARLY_FULL_FRACTION
from etcd_resize.planning.safety import judge_removal
from etcd_resize_cli.diagnosis import sizing
from etcd_resize_cli.diagnosis.actions import (
    DEFRAGMENT,
    REPAIR,
    Replace,
    Subcommand,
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
            list_snapshots = Subcommand(("snapshot", "--list"))
            yield Finding("corrupt", text, remedy, (list_snapshots,), Severity.OUTAGE)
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
    own_quotas = {managed.address: managed.quota for managed in report.managed}
    quota = min(own_quotas.values(), default=int(ETCD_DEFAULTS["QuotaBackendBytes"]))
    foreign_names = [
        member.name for member in _find_members_with_too_much_data(report) if member.address not in own_quotas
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
        yield replace(
            finding,
            remedy="" if report.live_data else load.UNMEASURED_HISTORY_REMEDY,
            actions=(Replace(parameters=sizing.suggest_larger_quota(situation.parameters, quota)),),
        )


def check_database_fits_memory(situation: Situation) -> Iterator[Finding]:
    """Warn of the stack's members whose data has outgrown their memory, and advise larger instances.

    Only the bytes in use count, because a compaction does not read the free pages of the database file.
    """
    launch_types = {managed.address: managed.launch_type for managed in situation.report.managed}
    names, descriptions = [], []
    for member in situation.assessment.members:
        current_type = member.instance.instance_type if member.instance else ""
        instance_type = current_type or launch_types.get(member.address, "")
        capacity = sizing.estimate_page_cache_bytes(instance_type)
        if member.is_own and capacity is not None and member.reported.db_in_use > capacity:
            names.append(member.name)
            descriptions.append(f"about {capacity / MIB:,.0f} MiB on {instance_type}")
    if not names:
        return
    in_use = max(member.db_in_use for member in situation.report.members)
    new_type = sizing.find_instance_type_for_database(situation.parameters.instance_type, in_use)
    if new_type == situation.parameters.instance_type:
        action = Replace(tuple(names))
    else:
        action = Replace(parameters=(f"InstanceType={new_type}",))
    yield Finding(
        "memory",
        f"the database has {in_use / MIB:,.0f} MiB in use, which is more than {', '.join(names)} can keep in memory"
        f" ({', '.join(dict.fromkeys(descriptions))}), so each compaction can delay writes for seconds",
        "replace the members with an InstanceType that has more memory, or shrink the data"
        " (docs/guides/production.md#memory)",
        (action,) if new_type else (),
        Severity.WARNING,
        tuple(names),
        obstacle=LOCKOUT_OBSTACLE if situation.locks_out_new_clients else "",
    )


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
