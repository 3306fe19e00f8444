"""Diagnose the problems of a cluster, and choose the command that fixes them. This module does no I/O.

The health report includes a remedy for most of its problems. This module adds the diagnoses that also need
information from EC2 and CloudFormation. The modules ``state_repair`` and ``cluster_repair`` implement the fixes for
which it suggests ``etcd-resize repair``.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import urlsplit

from etcd_resize.errors import REPAIR_COMMAND, REPLACE_ALL_COMMAND, Problem
from etcd_resize.etcd import releases
from etcd_resize.etcd.tuning import is_quota_larger_than_memory
from etcd_resize.model.membership import compute_quorum_size
from etcd_resize.model.specs import ETCD_DEFAULTS, TERMINATED
from etcd_resize.planning.housekeeping import NEARLY_FULL_FRACTION
from etcd_resize.planning.rules import find_volume_size_error
from etcd_resize_cli.diagnosis import member_causes
from etcd_resize_cli.diagnosis.report_problems import list_affected_members, parse_report_problems
from etcd_resize_cli.diagnosis.slow_members import (
    find_delayed_members,
    find_followers_with_unexplained_delay,
    find_leader_that_should_step_down,
    find_slow_leader_id,
    find_slow_members,
)

HealthReport = Mapping[str, Any]
"""The JSON response of the health function. A response without the key ``state`` contains no report."""

_NEVER_CREATED_PROBLEM = Problem(
    "stack", "the first deploy has failed", "correct its parameters in the next one", "etcd-resize deploy"
)
_INCOMPLETE_STACK_PROBLEM = Problem("stack", "the stack can only be deleted", command="etcd-resize delete")
_ROLLBACK_FAILED_MESSAGE = "the rollback of the last change has failed, so the stack accepts no other change"
PROBLEMS_BY_STACK_STATUS = {
    "UPDATE_ROLLBACK_FAILED": Problem("stack", _ROLLBACK_FAILED_MESSAGE, command=REPAIR_COMMAND),
    **dict.fromkeys(("ROLLBACK_COMPLETE", "ROLLBACK_FAILED"), _NEVER_CREATED_PROBLEM),
    **dict.fromkeys(("CREATE_FAILED", "DELETE_FAILED"), _INCOMPLETE_STACK_PROBLEM),
}
"""The problem that each failed stack status implies, with the command that fixes it."""
RECENT_RESTART_RANGE_SECONDS = (240.0, 3600.0)
"""If a member is down although its instance was restarted within this range of time ago, another restart will not
help."""
OWN_MEMBER_NAME_PATTERN = re.compile(r"-[1-7]$")
"""The name suffix of the stack's own members. Members that other stacks add through its function have other names."""
MAX_QUOTA_BYTES = 8 * 1024**3
"""The largest QuotaBackendBytes that the template accepts."""
STOPPED_STATES, TERMINATED_STATES = {"stopping", "stopped"}, {"shutting-down", TERMINATED}
MAX_QUOTA_FRACTION_AFTER_DEFRAGMENT = 0.75
"""Defragmentation is sufficient if the database then uses less than this fraction of its quota.

The value is below ``NEARLY_FULL_FRACTION``, so that the alarm clears.
"""
REPLACE_COMMAND = "etcd-resize replace"
INSTANCE_SIZES = ("small", "medium", "large", "xlarge")


@dataclass(frozen=True)
class MemberInstance:
    """The EC2 instance of a member."""

    member: str
    """The name of the member."""
    address: str
    id: str
    state: str
    """The EC2 state name. It is also ``terminated`` if EC2 no longer knows the instance."""
    seconds_since_restart: float = float("inf")
    """The time since the instance was stopped and started again, or infinity if that never happened."""
    has_provider_tag: bool = True
    """Whether the instance has the tag that permits the Lambda functions to modify it."""
    zone: str = ""
    """The name of the availability zone, or empty if EC2 no longer knows the instance."""
    launched_at: float = 0.0
    """The time of the last launch or start, in seconds since the epoch."""
    state_reason: str = ""
    """EC2's code for the last change of the state, such as ``Server.InsufficientInstanceCapacity``."""
    state_changed_at: float | None = None
    """The time at which a stop or a termination was requested, in seconds since the epoch, or None if it is unknown."""

    @property
    def label(self) -> str:
        """Return the member name and the instance ID, as messages show them."""
        return f"{self.member} ({self.id})"


@dataclass(frozen=True)
class Situation:
    """The input of a diagnosis: what the Lambda functions, EC2 and CloudFormation report at one moment."""

    report: HealthReport
    instances: Collection[MemberInstance] = ()
    status: str = "UPDATE_COMPLETE"
    """The status of the stack."""
    parameters: Mapping[str, str] = field(default_factory=dict)
    """The parameters of the stack."""
    alarms: Collection[str] = ()
    """The short names of the CloudWatch alarms that are firing."""
    disabled_schedules: Collection[str] = ()
    """The names of the disabled EventBridge rules that should run the stack's functions."""
    report_error: Problem | None = None
    """The reason why there is no health report, if it is missing."""
    prerequisite_command: str = ""
    """The command that fixes the cause of the stack's last failure. Any other change would fail until it has run."""
    resource_problems: Sequence[Problem] = ()
    """The problems caused by stack resources that were deleted outside CloudFormation."""
    outdated_role: Problem | None = None
    """The problem to report if the service role is known to be older than the stack's release."""
    failed_zones: Collection[str] = ()
    """The availability zones that are known to have an outage or no capacity."""
    zone_problems: Sequence[Problem] = ()
    """The problems caused by an availability zone that has an outage or no capacity."""
    layout_warning: Problem | None = None
    """The warning that the loss of one zone would cost the quorum. Its command is never suggested as the next one,
    because the zone that it names may still be out of order."""

    @property
    def is_changing(self) -> bool:
        """Return whether a stack operation is in progress, during which members may join and leave.

        CloudFormation accepts no other change in the meantime.
        """
        return self.status.endswith("_IN_PROGRESS")

    @property
    def members(self) -> Sequence[Mapping[str, Any]]:
        """Return the cluster's members sorted by name, or an empty list if no member responds."""
        return sorted(self.report.get("members", ()), key=lambda member: member["name"])

    def is_own_member(self, member: Mapping[str, Any]) -> bool:
        """Return whether a member belongs to this stack.

        Reports of release 0.4 and older do not include this information, so all their members count as the stack's
        own.
        """
        managed = self.report.get("managed")
        return not managed or get_member_address(member) in {
            managed_member["address"] for managed_member in managed
        }


def get_member_address(member: Mapping[str, Any]) -> str:
    """Return the host part of the endpoint of a member in the report."""
    return urlsplit(member["endpoint"]).hostname or str(member["endpoint"])


def format_member_label(member: Mapping[str, Any]) -> str:
    """Return the name of a member, or its endpoint if the member has never started and has no name."""
    return str(member["name"] or member["endpoint"])


def diagnose_problems(situation: Situation) -> list[Problem]:
    """Return all problems of the cluster and its stack, the most severe first."""
    severe = (
        diagnose_unfenced_instances,
        _diagnose_quorum,
        _diagnose_causes,
        diagnose_hidden_voters,
        _diagnose_deleted_resources,
        _diagnose_downgrade,
        _diagnose_corruption,
        _diagnose_database_space,
        _diagnose_missing_tags_and_disabled_schedules,
        _diagnose_foreign_members,
        _diagnose_failed_zones,
        _diagnose_restartable_members,
        _diagnose_stack_status,
    )
    checks = (
        *severe,
        _diagnose_slow_leader,
        _diagnose_outdated_role,
        _diagnose_version_mismatch,
        _diagnose_members_to_replace_or_remove,
        _diagnose_slow_members,
        _diagnose_unexplained_delay,
        _diagnose_remaining_problems,
        _diagnose_orphaned_instances,
    )
    diagnosed = [
        finding
        for check in (
            checks
            if "state" in situation.report
            else (
                _diagnose_deleted_resources,
                _diagnose_stack_status,
                _diagnose_missing_tags_and_disabled_schedules,
                _diagnose_outdated_role,
            )
        )
        for finding in check(situation)
    ]
    diagnosed += filter(None, [situation.report_error])
    diagnosed += _diagnose_alarms(situation, has_no_other_problems=not diagnosed)
    if situation.is_changing:  # Other commands must wait until the stack operation has finished.
        return [
            problem if problem.kind == "unhealthy" else replace(problem, command="") for problem in diagnosed
        ]
    if _explain_why_repair_should_wait(situation):
        # No command works until the operator has removed the cause.
        return [replace(problem, command="") for problem in diagnosed]
    if find_hidden_voters(situation):
        # The functions can neither replace a member, nor send the revocation list to one that they cannot reach.
        diagnosed = [
            replace(problem, command="")
            if problem.command.startswith(REPLACE_COMMAND) or problem.kind == "revocation"
            else problem
            for problem in diagnosed
        ]
    return [
        _prepend_command(situation.prerequisite_command, problem) if problem.kind == "stack" else problem
        for problem in diagnosed
    ]


def _prepend_command(prerequisite: str, problem: Problem) -> Problem:
    """Return a copy of the problem whose suggested shell command runs ``prerequisite`` first.

    A problem that suggests no command is returned unchanged.
    """
    commands = dict.fromkeys(filter(None, (prerequisite, *problem.command.split(" && "))))
    return replace(problem, command=" && ".join(commands)) if problem.command else problem


def choose_next_command(problems: Iterable[Problem], options: str = "") -> str:
    """Return the command of the first problem that has one, or an empty string.

    The user's global ``options`` are inserted into each call of ``etcd-resize``.
    """
    command = next((finding.command for finding in problems if finding.command), "")
    # Match only at the start of a command, because etcdctl's arguments can name the user etcd-resize.
    return re.sub(r"(?:^|(?<=&& ))etcd-resize ", f"etcd-resize {options} ", command) if options else command


def _diagnose_quorum(situation: Situation) -> Iterator[Problem]:
    """Yield the problems of an unfinished recovery, a leader that is too slow, or a lost quorum."""
    if situation.report.get("recovering"):
        text = "an etcd-resize repair or restore has not finished, so the stack accepts no change"
        yield Problem("quorum", text, command=REPAIR_COMMAND)
    if situation.report["state"] != "unavailable":
        return
    if leader_id := find_slow_leader_id(situation.report):
        name = "".join(
            format_member_label(member) for member in situation.members if member["id"] == leader_id
        )
        cause, _ = member_causes.describe_slowness(situation.report, name)
        text = f"the leader {name} works too slowly, {cause}. Clients cannot write"
        yield Problem("slow", text, command=REPAIR_COMMAND)
        return
    terminated = [instance.member for instance in situation.instances if instance.state in TERMINATED_STATES]
    stopped = [
        f"{instance.member} ({instance.state})"
        for instance in situation.instances
        if instance.state in STOPPED_STATES
    ]
    text = "the cluster has no quorum, so clients cannot write"
    text += f". The instances of {', '.join(terminated)} no longer exist" if terminated else ""
    text += f". These instances do not run: {', '.join(stopped)}" if stopped else ""
    text += f". {reason}" if (reason := _explain_why_repair_should_wait(situation)) else ""
    yield Problem("quorum", text, command=REPAIR_COMMAND)


def _explain_why_repair_should_wait(situation: Situation) -> str:
    """Return why a lost quorum returns without ``etcd-resize repair``, or an empty string in any other situation."""
    if situation.report.get("state") != "unavailable" or situation.report.get("recovering"):
        return ""
    return member_causes.explain_why_repair_should_wait(
        situation.report,
        terminated=[
            instance.member for instance in situation.instances if instance.state in TERMINATED_STATES
        ],
        stopped=[instance.member for instance in situation.instances if instance.state in STOPPED_STATES],
    )


def _diagnose_causes(situation: Situation) -> Iterator[Problem]:
    """Yield the broken links between members, and the reason why each unhealthy member is down.

    A member is left out if another problem gives the reason: its instance does not run, it is slow or cut off, or it
    waits for the leader.
    """
    yield from (
        problem
        for problem in parse_report_problems(situation.report, "problems")
        if problem.kind == "partition"
    )
    explained = {
        *(
            instance.member
            for instance in situation.instances
            if instance.state in STOPPED_STATES | TERMINATED_STATES
        ),
        *(member["name"] for member in find_delayed_members(situation.report)),
    }
    # While the stack changes, members start and stop without any fault.
    hidden_kinds = {"partition", "starting", "unknown"} if situation.is_changing else {"partition"}
    yield from member_causes.group_causes(
        cause
        for name, cause in member_causes.parse_causes(situation.report).items()
        if name not in explained and cause.kind not in hidden_kinds
    )


def find_hidden_voters(situation: Situation) -> list[str]:
    """Return the silent voters that may be running, if the quorum proves that some of them are, and needs them.

    The functions count a voter that they cannot reach as down. They refuse to remove any member if too few others
    would answer, so no replacement can succeed until the functions reach these voters.
    """
    voters = [member for member in situation.members if not member["learner"]]
    responding_count = sum(bool(member["version"]) for member in voters)
    if not situation.report.get("has_quorum") or responding_count >= compute_quorum_size(len(voters) - 1):
        return []
    not_running = {
        instance.address
        for instance in situation.instances
        if instance.state in STOPPED_STATES | TERMINATED_STATES
    }
    evidence = situation.report.get("evidence", {})
    return [
        format_member_label(member)
        for member in voters
        if not member["version"]
        and get_member_address(member) not in not_running
        and not any(evidence.get(member["name"], {}).get(key) for key in ("fatal_error", "data_lost"))
    ]


def diagnose_hidden_voters(situation: Situation) -> Iterator[Problem]:
    """Yield a problem if the quorum depends on members that run, but that the functions cannot reach."""
    if names := find_hidden_voters(situation):
        subject = names[0] if len(names) == 1 else f"at least one of {', '.join(names)}"
        text = (
            f"the cluster has a quorum, so {subject} is running, although it does not answer the stack's functions."
            " No member can be replaced until it does, and restarting it would cost the quorum"
        )
        remedy = (
            "check that the security group, the network ACLs and any firewall on the instance let the functions reach"
            " the TCP ports 2378 and 2379"
        )
        yield Problem("unhealthy", text, remedy)


def _diagnose_deleted_resources(situation: Situation) -> Iterator[Problem]:
    """Yield the problems caused by stack resources that were deleted outside CloudFormation.

    These problems rank high, because the remedies for other problems need those resources.
    """
    yield from situation.resource_problems


def _diagnose_downgrade(situation: Situation) -> Iterator[Problem]:
    """Yield the problem of an enabled downgrade. It ranks high, because it blocks every replacement."""
    yield from (
        problem
        for problem in parse_report_problems(situation.report, "warnings")
        if problem.kind == "downgrade"
    )


def _diagnose_corruption(situation: Situation) -> Iterator[Problem]:
    """Yield a problem for each of etcd's CORRUPT alarms."""
    for member_id in list_affected_members(situation.report, "corrupt"):
        names = [format_member_label(member) for member in situation.members if member["id"] == member_id]
        text = f"the data of {names[0]} differ from those of the others" if names else "a member has left"
        if member_id:
            yield Problem(
                "corrupt", f"alarm CORRUPT: {text}, so clients cannot write", command=REPAIR_COMMAND
            )
        else:
            text = "alarm CORRUPT: the members have different data, and no majority agrees"
            yield Problem("corrupt", text, "restore one of the snapshots", "etcd-resize snapshot --list")


def can_defragment_free_enough_space(report: HealthReport) -> bool:
    """Return whether defragmentation would bring the database of every member well below its quota."""
    return all(
        member["db_in_use"] < MAX_QUOTA_FRACTION_AFTER_DEFRAGMENT * _get_quota_bytes(report, member)
        for member in report["members"]
        if member["version"]
    )


def _get_quota_bytes(report: HealthReport, member: Mapping[str, Any]) -> int:
    """Return the maximum size of a member's database in bytes."""
    quotas = {
        managed_member["address"]: int(managed_member["quota"])
        for managed_member in report.get("managed", ())
    }
    return quotas.get(get_member_address(member), int(ETCD_DEFAULTS["QuotaBackendBytes"]))


def _diagnose_database_space(situation: Situation) -> Iterator[Problem]:
    """Yield a problem if a database is full or nearly full, and suggest defragmentation or a larger quota."""
    is_full, defragment = list_affected_members(situation.report, "no-space"), "etcd-resize defragment"
    used = max((member["quota_used"] for member in situation.members), default=0.0)
    if not is_full and used < NEARLY_FULL_FRACTION:
        return
    text = f"the database has reached {used:.0%} of its quota. At 100%, clients cannot write"
    if is_full:
        text = "alarm NOSPACE: the database is full, so clients can only read and delete"
    if can_defragment_free_enough_space(situation.report):
        yield Problem("no-space", text, command=REPAIR_COMMAND if is_full else defragment)
    elif (
        quota := min(_get_quota_bytes(situation.report, member) for member in situation.members)
    ) >= MAX_QUOTA_BYTES:
        yield Problem("no-space", f"{text}. The quota cannot be larger", "first delete keys", defragment)
    else:
        yield Problem(
            "no-space",
            text,
            command=" ".join((REPLACE_ALL_COMMAND, *_suggest_larger_quota_parameters(situation, quota))),
        )


def _suggest_larger_quota_parameters(situation: Situation, quota: int) -> Iterator[str]:
    """Yield the ``NAME=VALUE`` stack parameters that raise etcd's database quota above ``quota`` bytes.

    They include a larger instance type and a larger volume if the new quota needs them. A parameter whose current
    value is sufficient is omitted, even if existing members still use an older value.
    """
    new_quota = int(situation.parameters.get("QuotaBackendBytes", str(quota)))
    if new_quota <= quota:
        new_quota = min(2 * quota, MAX_QUOTA_BYTES)
        yield f"QuotaBackendBytes={new_quota}"
    if larger_type := find_instance_type_with_enough_memory(
        situation.parameters.get("InstanceType", ""), new_quota
    ):
        yield f"InstanceType={larger_type}"
    volume = int(situation.parameters.get("VolumeSize", "20"))
    if find_volume_size_error(volume, new_quota):
        volume_size = next(size for size in range(volume, 100) if not find_volume_size_error(size, new_quota))
        yield f"VolumeSize={volume_size}"


def find_instance_type_with_enough_memory(instance_type: str, quota: int) -> str:
    """Return the smallest instance type of the same family that has enough memory for a database of ``quota`` bytes.

    Return an empty string if ``instance_type`` itself has enough.
    """
    if not is_quota_larger_than_memory(instance_type, quota):
        return ""
    family = instance_type.partition(".")[0]
    return next(
        f"{family}.{size}"
        for size in INSTANCE_SIZES
        if not is_quota_larger_than_memory(f"{family}.{size}", quota)
    )


def _diagnose_missing_tags_and_disabled_schedules(situation: Situation) -> Iterator[Problem]:
    """Yield the problems that keep the Lambda functions from working: missing tags and disabled schedules."""
    if untagged := [instance.label for instance in situation.instances if not instance.has_provider_tag]:
        text = f"the tag etcd-resize:provider is missing on the instances of {', '.join(untagged)}"
        yield Problem(
            "instance", f"{text}, so the stack can neither protect nor replace them", "", REPAIR_COMMAND
        )
    if situation.disabled_schedules:
        text = f"these schedules of the stack are turned off: {', '.join(situation.disabled_schedules)}"
        yield Problem("automatic", text, command=REPAIR_COMMAND)


def find_removable_foreign_members(situation: Situation) -> list[Mapping[str, Any]]:
    """Return the unhealthy members that this stack did not add and that can safely be removed.

    If the stack has joined an existing cluster, a member that has run before is excluded, because its owner may
    start it again.
    """
    is_joined_cluster = bool(situation.parameters.get("ExistingEndpoints"))
    return [
        member
        for member in _find_unhealthy_foreign_members(situation)
        if not (is_joined_cluster and member["name"])
    ]


def _find_unhealthy_foreign_members(situation: Situation) -> list[Mapping[str, Any]]:
    return [
        member
        for member in situation.members
        if not member["healthy"] and not situation.is_own_member(member)
    ]


def _diagnose_foreign_members(situation: Situation) -> Iterator[Problem]:
    """Yield a problem for each unhealthy member that this stack did not add."""
    removable_members = find_removable_foreign_members(situation)
    voters = sum(not member["learner"] for member in situation.members)
    for member in _find_unhealthy_foreign_members(situation):
        text = (
            f"{format_member_label(member)} ({member['id']}) does not answer, and the stack has not added it"
        )
        if not member["learner"] and compute_quorum_size(voters) > compute_quorum_size(voters - 1):
            text += (
                f". Because of it, a quorum needs {compute_quorum_size(voters)} members,"
                f" and not {compute_quorum_size(voters - 1)}"
            )
        remedy = f"start it again. If it is lost, run etcdctl member remove {member['id']}"
        yield (
            Problem("foreign", text, "", REPAIR_COMMAND)
            if member in removable_members
            else Problem("foreign", text, remedy)
        )


def find_unfenced_instances(situation: Situation) -> list[MemberInstance]:
    """Return the instances that a recovery had to leave running, and that have not stopped since."""
    return [
        instance
        for instance in situation.instances
        if instance.id in situation.report.get("unstopped", ())
        and instance.state not in {"stopped", TERMINATED}
    ]


def diagnose_unfenced_instances(situation: Situation) -> Iterator[Problem]:
    """Yield a problem while instances may still run the cluster that a recovery has replaced."""
    if names := ", ".join(instance.label for instance in find_unfenced_instances(situation)):
        text = f"EC2 has not stopped {names} since the last recovery, so clients may still reach the old cluster there"
        remedy = f"the stack tries to stop them every minute, and so does {REPAIR_COMMAND}"
        yield Problem("unfenced", text, remedy)


def _diagnose_failed_zones(situation: Situation) -> Iterator[Problem]:
    """Yield the problems of failed zones. They rank above a restart or a replacement, which would fail there.

    A stack that accepts no update must be repaired before a member can move.
    """
    for problem in situation.zone_problems:
        is_blocked = problem.command and situation.status in PROBLEMS_BY_STACK_STATUS
        yield (
            replace(problem, command=PROBLEMS_BY_STACK_STATUS[situation.status].command)
            if is_blocked
            else problem
        )


def _diagnose_stack_status(situation: Situation) -> Iterator[Problem]:
    if situation.status in PROBLEMS_BY_STACK_STATUS:
        yield PROBLEMS_BY_STACK_STATUS[situation.status]


def _diagnose_outdated_role(situation: Situation) -> Iterator[Problem]:
    """Yield a problem if CloudFormation's service role is older than the stack's release requires.

    This problem ranks above those that suggest replacing a member, because a replacement needs an up-to-date role.
    """
    if situation.outdated_role:
        yield situation.outdated_role


def _diagnose_restartable_members(situation: Situation) -> Iterator[Problem]:
    """Yield a problem for the members that are down, and that a restart of their instances may bring back.

    A restart is the last remedy in the ranking that works without a quorum. It is not suggested for a member on which
    the quorum may depend.
    """
    if down := _describe_down_members(situation, lost=False):
        hidden = find_hidden_voters(situation)
        names = [name for name in down if name not in hidden]
        is_futile = not names or _is_any_in_failed_zone(situation, down)
        command = "" if is_futile else f"etcd-resize restart {' '.join(names)}"
        yield Problem("unhealthy", ". ".join(down.values()), "", command)


def _is_any_in_failed_zone(situation: Situation, names: Collection[str]) -> bool:
    """Return whether one of these members is in a zone in which a restart or a replacement is known to fail."""
    return any(
        instance.member in names and instance.zone in situation.failed_zones
        for instance in situation.instances
    )


def _describe_down_members(situation: Situation, *, lost: bool) -> dict[str, str]:
    """Return a mapping from the names of members that are down to a sentence that explains each failure.

    With ``lost=True``, include only the members that a restart cannot bring back, or has not brought back. With
    ``lost=False``, include only the other members that are down. A member whose instance was just stopped counts as
    down, even if it still responds.
    """
    reasons = {}
    delayed = find_delayed_members(situation.report)
    causes = member_causes.parse_causes(situation.report)
    min_seconds, max_seconds = RECENT_RESTART_RANGE_SECONDS
    for member in _list_own_members_that_should_stay(situation):
        instance = next(
            (
                candidate
                for candidate in situation.instances
                if candidate.address == get_member_address(member)
            ),
            None,
        )
        state, restarted = (instance.state, instance.seconds_since_restart) if instance else ("", max_seconds)
        is_joining = situation.is_changing and member["learner"]
        is_down = state in STOPPED_STATES | TERMINATED_STATES or not (
            member["healthy"] or is_joining or member in delayed
        )
        cause = causes.get(member["name"])
        is_lost = (
            state in TERMINATED_STATES
            or member["id"] in list_affected_members(situation.report, "data-gone")
            or (cause is not None and cause.kind in member_causes.KINDS_THAT_NEED_REPLACEMENT)
        )
        if is_down and lost == (is_lost or (state == "running" and min_seconds < restarted < max_seconds)):
            instance_text = f", and its instance {instance.id} is {state}" if instance else ""
            reasons[member["name"]] = (
                f"{member['name']} is not healthy: {member['problem'] or 'it stops'}{instance_text}"
            )
    return reasons


def _diagnose_members_to_replace_or_remove(situation: Situation) -> Iterator[Problem]:
    """Yield problems for members that must be replaced, and for members that should have left the cluster."""
    if situation.is_changing:
        return
    reasons = _describe_down_members(situation, lost=True)
    reasons |= {
        name: f"{name} was removed from the cluster"
        for name in list_affected_members(situation.report, "stray")
    }
    learners = [
        member["name"]
        for member in _list_own_members_that_should_stay(situation)
        if member["learner"] and member["healthy"]
    ]
    reasons |= {name: f"{name} is still a learner, so it has no vote" for name in learners}
    if reasons:
        command = " ".join((REPLACE_COMMAND, *sorted(reasons), *_suggest_more_memory(situation)))
        is_futile = _is_any_in_failed_zone(situation, reasons)
        yield Problem("stray", ". ".join(reasons.values()), command="" if is_futile else command)
    if unexpected_members := situation.report.get("ghosts"):
        text = f"{', '.join(unexpected_members)} should have left the cluster. The next change of the stack removes it"
        yield Problem("ghost", text, command=_suggest_replace_command_to_reconcile_members(situation))


def _suggest_more_memory(situation: Situation) -> Iterator[str]:
    """Yield the stack parameter for a larger instance type if a member is down for lack of memory."""
    causes = member_causes.parse_causes(situation.report).values()
    larger_type = member_causes.find_type_with_twice_the_memory(situation.parameters.get("InstanceType", ""))
    if larger_type and any(cause.kind == "out-of-memory" for cause in causes):
        yield f"InstanceType={larger_type}"


def _diagnose_version_mismatch(situation: Situation) -> Iterator[Problem]:
    """Yield a problem if new members could not join, because the running ones have a newer minor version of etcd.

    New members get the version in the parameter ``EtcdVersion``. The mismatch arises when an upgrade fails after
    the old members have left, because the rollback must keep the new ones.
    """
    configured = releases.parse_version(situation.parameters.get("EtcdVersion", ""))
    versions = {member["version"] for member in situation.members if situation.is_own_member(member)} - {""}
    lowest = min(versions, key=lambda version: releases.parse_version(version) or (), default="")
    running = releases.parse_version(lowest)
    if configured and running and running[:2] > configured[:2]:
        configured_text = ".".join(map(str, configured))
        text = f"the members run etcd {lowest}, but new ones would get {configured_text}, and could not join"
        yield Problem("outdated", text, command=f"etcd-resize upgrade {lowest}")


def _list_own_members_that_should_stay(situation: Situation) -> list[Mapping[str, Any]]:
    """Return the members that belong to this stack, except those that should already have left the cluster."""
    unexpected_ids = list_affected_members(situation.report, "ghost")
    return [
        member
        for member in situation.members
        if situation.is_own_member(member) and member["id"] not in unexpected_ids
    ]


def _suggest_replace_command_to_reconcile_members(situation: Situation) -> str:
    """Return an ``etcd-resize replace`` command that makes the stack reconcile etcd's membership.

    To spare the clients, the command replaces a single member, preferably not the leader. If the stack has no
    member to keep, the command replaces all members.
    """
    names = [
        member["name"]
        for member in sorted(
            _list_own_members_that_should_stay(situation), key=lambda member: member["leader"]
        )
    ]
    if names:
        return f"etcd-resize replace {names[0]}"
    size = max((member["db_size"] for member in situation.members), default=0)
    return " ".join((REPLACE_ALL_COMMAND, *_suggest_larger_quota_parameters(situation, size)))


def find_orphaned_instances(situation: Situation) -> list[MemberInstance]:
    """Return the stack's EC2 instances that no longer belong to any member of the cluster.

    A rollback leaves such an instance behind if its member was still voting, and nothing else deletes it. Return an
    empty list while the cluster is unhealthy or changing, because the data on these instances may be needed.
    Instances in a failed zone are omitted, because EC2 may be unable to terminate them.
    """
    report = situation.report
    if report.get("state") != "healthy" or situation.is_changing:
        return []
    addresses = {get_member_address(member) for member in situation.members} | {
        managed_member["address"] for managed_member in report.get("managed", ())
    }
    return [
        instance
        for instance in situation.instances
        if instance.address not in addresses
        and OWN_MEMBER_NAME_PATTERN.search(instance.member)
        and instance.state not in TERMINATED_STATES
        and instance.zone not in situation.failed_zones
    ]


def _diagnose_orphaned_instances(situation: Situation) -> Iterator[Problem]:
    if names := ", ".join(instance.label for instance in find_orphaned_instances(situation)):
        text = f"these instances have no member any more, and cost money: {names}"
        yield Problem("instance", text, command=REPAIR_COMMAND)


def _diagnose_slow_leader(situation: Situation) -> Iterator[Problem]:
    """Yield a problem if a slow leader should step down. It ranks above the replacements, which it can make fail."""
    if leader := find_leader_that_should_step_down(situation.report):
        cause, _ = member_causes.describe_slowness(situation.report, leader["name"])
        yield Problem(
            "slow",
            f"{format_member_label(leader)} responds too slowly, {cause}. It is the leader, so all clients wait for it",
            "move the leadership to another member first",
            REPAIR_COMMAND,
        )


def _diagnose_slow_members(situation: Situation) -> Iterator[Problem]:
    """Yield a problem for each slow member, except for a leader that should step down. One command replaces them."""
    leader = find_leader_that_should_step_down(situation.report)
    slow = [member for member in find_slow_members(situation.report) if member != leader]
    names = " ".join(member["name"] for member in slow if situation.is_own_member(member))
    for member in slow:
        cause, remedy = member_causes.describe_slowness(situation.report, member["name"])
        text = f"{format_member_label(member)} responds too slowly, {cause}"
        yield Problem("slow", text, remedy, f"etcd-resize replace {names}" if names else "")


def _diagnose_unexplained_delay(situation: Situation) -> Iterator[Problem]:
    """Yield a problem without a command if it is unknown whether the followers or the leader are too slow."""
    if followers := find_followers_with_unexplained_delay(situation.report):
        names = ", ".join(sorted(map(format_member_label, followers)))
        leader = next(format_member_label(member) for member in situation.members if member["leader"])
        yield Problem(
            "slow",
            f"requests to {names} take too long, and the cause is unknown. Every request involves the leader"
            f" {leader}, and nothing shows whether its volume is slow",
            f"run etcd-resize status again in a minute, and look for slow fsyncs with etcd-resize logs {leader}",
        )


DIAGNOSED_KINDS = {
    "quorum",
    "corrupt",
    "no-space",
    "unhealthy",
    "slow",
    "data-gone",
    "learner",
    "ghost",
    "stray",
    "partition",
    "downgrade",
    "capacity",
}
"""The kinds of problems that the checks above describe in more detail than the health report does."""


def _diagnose_remaining_problems(situation: Situation) -> Iterator[Problem]:
    """Yield the problems and warnings of the health report that no other check covers."""
    slow_ids = {member["id"] for member in find_slow_members(situation.report)}
    for problem in parse_report_problems(situation.report, "problems", "warnings"):
        if problem.kind == "size":
            yield replace(problem, command=_suggest_replace_command_to_reconcile_members(situation))
        elif problem.kind == "memory":
            yield replace(
                problem,
                command=" ".join((REPLACE_ALL_COMMAND, *_suggest_larger_quota_parameters(situation, 0))),
            )
        elif problem.kind == "slow-fsync" and problem.member in slow_ids:
            continue  # The problem of the slow member already has this figure.
        elif problem.kind not in DIAGNOSED_KINDS:
            yield problem


PROVIDER_ERRORS_ALARM, MAINTENANCE_ERRORS_ALARM = "ProviderErrorsAlarm", "MaintenanceErrorsAlarm"
ALARM_REMEDIES = {
    MAINTENANCE_ERRORS_ALARM: ("etcd-resize logs upkeep shows why", "etcd-resize snapshot"),
    PROVIDER_ERRORS_ALARM: ("etcd-resize logs shows why", REPAIR_COMMAND),
    "FailedResizeAlarm": ("etcd-resize why shows what has failed", ""),
    **dict.fromkeys(("HealthErrorsAlarm", "HealthSilentAlarm"), ("etcd-resize logs health shows why", "")),
}
"""The remedy and the command for each alarm whose cause does not appear in the health report."""
RECENT_SNAPSHOT_SECONDS = 300.0
"""A snapshot younger than this shows that the maintenance function is taking snapshots again."""


def _diagnose_alarms(situation: Situation, *, has_no_other_problems: bool) -> Iterator[Problem]:
    """Yield a problem for each CloudWatch alarm that is firing.

    An alarm's cause is described as resolved only if the alarm is based on the health report, the cluster is
    healthy, and there are no other problems.
    """
    age = situation.report.get("snapshot_age")
    for alarm in situation.alarms:
        remedy, command = ALARM_REMEDIES.get(alarm, ("", ""))
        if alarm == MAINTENANCE_ERRORS_ALARM and age is not None and age < RECENT_SNAPSHOT_SECONDS:
            command = ""
        is_resolved = situation.report.get("state") == "healthy" and has_no_other_problems and not remedy
        resolved_text = ", but its cause is over. It ends within minutes" if is_resolved else ""
        yield Problem("alarm", f"{alarm} fires{resolved_text}", remedy, command)
