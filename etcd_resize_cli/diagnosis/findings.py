"""What is wrong with a cluster, and the next command that mends it. PURE.

The health report has a remedy for most of its problems. Here are those that also need what EC2 and CloudFormation say.
``repairing`` and ``remedies`` do what ``etcd-resize repair`` promises.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import urlsplit

from etcd_resize.errors import REPAIR, REPLACE_ALL, Kind, Problem
from etcd_resize.etcd import releases
from etcd_resize.etcd.tuning import starts_slowly
from etcd_resize.model.membership import quorum
from etcd_resize.model.specs import TERMINATED, UNTUNED
from etcd_resize.planning.housekeeping import NEARLY_FULL
from etcd_resize.planning.rules import volume_obstacle
from etcd_resize_cli.diagnosis.earlier import problems

Report = Mapping[str, Any]
"""The answer of the function ``ClusterHealth``, see ``as_data`` in ``etcd_resize.upkeep.report``. Without ``state``,
there is no report."""

_NEVER_CREATED = Problem(
    "stack", "the first deploy has failed", "correct its parameters in the next one", "etcd-resize deploy"
)
_INCOMPLETE = Problem("stack", "the stack can only be deleted", command="etcd-resize delete")
_STUCK = "the rollback of the last change has failed, so the stack takes no other change"
STACK = {
    "UPDATE_ROLLBACK_FAILED": Problem("stack", _STUCK, command=REPAIR),
    **dict.fromkeys(("ROLLBACK_COMPLETE", "ROLLBACK_FAILED"), _NEVER_CREATED),
    **dict.fromkeys(("CREATE_FAILED", "DELETE_FAILED"), _INCOMPLETE),
}
"""What follows from the status of a stack, and the next command."""
SLOW_SECONDS = 0.5
"""A member answers a read within milliseconds. One whose volume is slow first has to apply the last writes."""
RESTART_SECONDS = (240.0, 3600.0)
"""If an instance was restarted so long ago, and its member is down, another restart does not help."""
OWN_NAME = re.compile(r"-[1-7]$")
"""The end of the names of a stack's members. Those that other stacks add with its function have other names."""
LARGEST_QUOTA = 8 * 1024**3
"""The largest QuotaBackendBytes that the template accepts."""
OFF, GONE = {"stopping", "stopped"}, {"shutting-down", TERMINATED}
ROOMY = 0.75
"""A defragmentation is enough if the database then fills less than this part of its quota. Below NEARLY_FULL, so that
the alarm ends."""
SIZES = ("small", "medium", "large", "xlarge")


@dataclass(frozen=True)
class Instance:
    """The instance of a member, as EC2 describes it."""

    member: str
    """Name of the member."""
    address: str
    id: str
    state: str
    """EC2's word. ``terminated`` also if EC2 does not know the instance any more."""
    restarted: float = float("inf")
    """Seconds since it was stopped and started again; infinite if it never was."""
    tagged: bool = True
    """Whether it has the tag without which the functions may not change it."""

    @property
    def label(self) -> str:
        """Its member and its ID, as messages name it."""
        return f"{self.member} ({self.id})"


@dataclass(frozen=True)
class Situation:
    """The input: what the functions, EC2 and CloudFormation say at one moment."""

    report: Report
    instances: Collection[Instance] = ()
    status: str = "UPDATE_COMPLETE"
    """The status of the stack."""
    parameters: Mapping[str, str] = field(default_factory=dict)
    """Those of the stack."""
    alarms: Collection[str] = ()
    """The short names of the CloudWatch alarms that fire."""
    idle: Collection[str] = ()
    """The schedules of the stack's functions that are turned off."""
    unreported: Problem | None = None
    """Why there is no report."""
    first: str = ""
    """The command that mends the cause of the stack's last failure, without which another change fails, too."""
    deleted: Sequence[Problem] = ()
    """The parts of the stack that somebody has deleted."""
    outdated_role: Problem | None = None
    """Set if the service role is known to be older than the stack's release."""

    @property
    def changes(self) -> bool:
        """Whether CloudFormation is changing the stack. Members join and leave then, and it accepts no other change."""
        return self.status.endswith("_IN_PROGRESS")

    @property
    def members(self) -> Sequence[Mapping[str, Any]]:
        """The members that the cluster lists, by name; none if no member answers."""
        return sorted(self.report.get("members", ()), key=lambda member: member["name"])

    def is_own(self, member: Mapping[str, Any]) -> bool:
        """Whether the member belongs to the stack. Functions of release 0.4 and older do not say it."""
        managed = self.report.get("managed")
        return not managed or host(member) in {own["address"] for own in managed}


def concerned(report: Report, kind: Kind) -> list[str]:
    """The ``member`` of each problem or warning of this kind."""
    return [problem.member for problem in problems(report, "problems", "warnings") if problem.kind == kind]


def host(member: Mapping[str, Any]) -> str:
    """The address of a member in the report."""
    return urlsplit(member["endpoint"]).hostname or str(member["endpoint"])


def label(member: Mapping[str, Any]) -> str:
    """The name of a member, or where it was expected if it has never started."""
    return str(member["name"] or member["endpoint"])


def findings(situation: Situation) -> list[Problem]:
    """All that is wrong, the most severe first."""
    severe = (_quorum, _deleted, _corrupt, _space, _functions, _foreign, _down, _stack)
    checks = (*severe, _check_role, _outgrown, _absent, _slow, _others, _left_over)
    problems = [
        finding
        for check in (checks if "state" in situation.report else (_deleted, _stack, _functions, _check_role))
        for finding in check(situation)
    ]
    problems += filter(None, [situation.unreported])
    problems += _alarms(situation, is_well=not problems)
    if situation.changes:  # every other command waits for the end of the change
        return [
            problem if problem.kind == "unhealthy" else replace(problem, command="") for problem in problems
        ]
    return [_after(situation.first, problem) if problem.kind == "stack" else problem for problem in problems]


def _after(first: str, problem: Problem) -> Problem:
    commands = dict.fromkeys(filter(None, (first, *problem.command.split(" && "))))
    return replace(problem, command=" && ".join(commands)) if problem.command else problem


def next_command(problems: Iterable[Problem], options: str = "") -> str:
    """The one command to run next; empty if all is well. ``options``: those that the user has typed."""
    command = next((finding.command for finding in problems if finding.command), "")
    # etcdctl's arguments can have the user etcd-resize
    return re.sub(r"(?:^|(?<=&& ))etcd-resize ", f"etcd-resize {options} ", command) if options else command


def slow_leader(report: Report) -> str:
    """The ID of a leader that a majority follows, although no read is answered; empty if there is none."""
    return str(report.get("elected", "")) if report.get("state") == "unavailable" else ""


def slow_members(report: Report) -> list[Mapping[str, Any]]:
    """The members that answer too late, although the cluster has a quorum. Every read also waits for the leader."""
    late = concerned(report, "slow")
    slow = [
        member
        for member in report.get("members", ())
        if member["version"]
        and (member["id"] in late or (member["healthy"] and (member["read_seconds"] or 0) > SLOW_SECONDS))
    ]
    return ([member for member in slow if member["leader"]] or slow) if report.get("has_quorum") else []


def _quorum(situation: Situation) -> Iterator[Problem]:
    if situation.report.get("recovering"):
        text = "an etcd-resize repair or restore has not ended, so the stack takes no change"
        yield Problem("quorum", text, command=REPAIR)
    if situation.report["state"] != "unavailable":
        return
    if identity := slow_leader(situation.report):
        names = [label(member) for member in situation.members if member["id"] == identity]
        text = f"the leader {' '.join(names)} works too slowly, so clients cannot write"
        yield Problem("slow", f"{text}. Its volume may be slow", command=REPAIR)
        return
    gone = [instance.member for instance in situation.instances if instance.state in GONE]
    off = [
        f"{instance.member} ({instance.state})" for instance in situation.instances if instance.state in OFF
    ]
    text = "the cluster has no quorum, so clients cannot write"
    text += f". The instances of {', '.join(gone)} no longer exist" if gone else ""
    text += f". These instances do not run: {', '.join(off)}" if off else ""
    yield Problem("quorum", text, command=REPAIR)


def _deleted(situation: Situation) -> Iterator[Problem]:
    """Early, because the other commands need the stack's parts."""
    yield from situation.deleted


def _corrupt(situation: Situation) -> Iterator[Problem]:
    for identity in concerned(situation.report, "corrupt"):
        names = [label(member) for member in situation.members if member["id"] == identity]
        text = f"the data of {names[0]} differ from those of the others" if names else "a member has left"
        if identity:
            yield Problem("corrupt", f"alarm CORRUPT: {text}, so clients cannot write", command=REPAIR)
        else:
            text = "alarm CORRUPT: the members have different data, and no majority agrees"
            yield Problem("corrupt", text, "restore one of the snapshots", "etcd-resize snapshot --list")


def has_free_space(report: Report) -> bool:
    """Whether a defragmentation gives each database enough room."""
    return all(
        member["db_in_use"] < ROOMY * _quota(report, member)
        for member in report["members"]
        if member["version"]
    )


def _quota(report: Report, member: Mapping[str, Any]) -> int:
    """Maximum size of the member's database in bytes."""
    quotas = {own["address"]: int(own["quota"]) for own in report.get("managed", ())}
    return quotas.get(host(member), int(UNTUNED["QuotaBackendBytes"]))


def _space(situation: Situation) -> Iterator[Problem]:
    is_full, defragment = concerned(situation.report, "no-space"), "etcd-resize defragment"
    used = max((member["quota_used"] for member in situation.members), default=0.0)
    if not is_full and used < NEARLY_FULL:
        return
    text = f"the database has reached {used:.0%} of its quota. At 100%, clients cannot write"
    if is_full:
        text = "alarm NOSPACE: the database is full, so clients can only read and delete"
    if has_free_space(situation.report):
        yield Problem("no-space", text, command=REPAIR if is_full else defragment)
    elif (quota := min(_quota(situation.report, member) for member in situation.members)) >= LARGEST_QUOTA:
        yield Problem("no-space", f"{text}. The quota cannot be larger", "first delete keys", defragment)
    else:
        yield Problem("no-space", text, command=" ".join((REPLACE_ALL, *_larger(situation, quota))))


def _larger(situation: Situation, quota: int) -> Iterator[str]:
    """The parameters that give new members a larger quota, with an instance that has the memory and the volume for it.

    None if the stack has them already, and only its members are older.
    """
    new_quota = int(situation.parameters.get("QuotaBackendBytes", str(quota)))
    if new_quota <= quota:
        new_quota = min(2 * quota, LARGEST_QUOTA)
        yield f"QuotaBackendBytes={new_quota}"
    if larger := with_memory(situation.parameters.get("InstanceType", ""), new_quota):
        yield f"InstanceType={larger}"
    volume = int(situation.parameters.get("VolumeSize", "20"))
    if volume_obstacle(volume, new_quota):
        fits = next(size for size in range(volume, 100) if not volume_obstacle(size, new_quota))
        yield f"VolumeSize={fits}"


def with_memory(instance_type: str, quota: int) -> str:
    """The smallest type of the same family with enough memory for a database; empty if the type itself has enough."""
    if not starts_slowly(instance_type, quota):
        return ""
    family = instance_type.partition(".")[0]
    return next(f"{family}.{size}" for size in SIZES if not starts_slowly(f"{family}.{size}", quota))


def _functions(situation: Situation) -> Iterator[Problem]:
    """What keeps the stack's functions from their work."""
    if untagged := [instance.label for instance in situation.instances if not instance.tagged]:
        text = f"the tag etcd-resize:provider is missing on the instances of {', '.join(untagged)}"
        yield Problem("instance", f"{text}, so the stack can neither protect nor replace them", "", REPAIR)
    if situation.idle:
        text = f"these schedules of the stack are turned off: {', '.join(situation.idle)}"
        yield Problem("automatic", text, command=REPAIR)


def removable(situation: Situation) -> list[Mapping[str, Any]]:
    """The unhealthy members that others have added, and that can be removed.

    In a cluster that the stack has joined, a member that was healthy once belongs to somebody who may start it again.
    """
    shared = bool(situation.parameters.get("ExistingEndpoints"))
    return [member for member in _strangers(situation) if not (shared and member["name"])]


def _strangers(situation: Situation) -> list[Mapping[str, Any]]:
    return [member for member in situation.members if not member["healthy"] and not situation.is_own(member)]


def _foreign(situation: Situation) -> Iterator[Problem]:
    can_go = removable(situation)
    voters = sum(not member["learner"] for member in situation.members)
    for member in _strangers(situation):
        text = f"{label(member)} ({member['id']}) does not answer, and the stack has not added it"
        if not member["learner"] and quorum(voters) > quorum(voters - 1):
            text += f". Because of it, a quorum needs {quorum(voters)} members, and not {quorum(voters - 1)}"
        remedy = f"start it again. If it is lost, run etcdctl member remove {member['id']}"
        yield Problem("foreign", text, "", REPAIR) if member in can_go else Problem("foreign", text, remedy)


def _stack(situation: Situation) -> Iterator[Problem]:
    if situation.status in STACK:
        yield STACK[situation.status]


def _check_role(situation: Situation) -> Iterator[Problem]:
    """Report an outdated service role. It precedes the replacements, which are refused until it is updated."""
    if situation.outdated_role:
        yield situation.outdated_role


def _down(situation: Situation) -> Iterator[Problem]:
    """Members that a restart of their instances may bring back. That is the last thing to do without a quorum."""
    if down := _dead(situation, lost=False):
        yield Problem("unhealthy", ". ".join(down.values()), "", f"etcd-resize restart {' '.join(down)}")


def _dead(situation: Situation, *, lost: bool) -> dict[str, str]:
    """Why members are down, by name. ``lost``: those which no restart can help, or one has not helped; or the others.

    A member whose instance somebody has just stopped may still answer.
    """
    reasons, slow = {}, slow_members(situation.report)
    least, most = RESTART_SECONDS
    for member in _staying(situation):
        instance = next((it for it in situation.instances if it.address == host(member)), None)
        state, restarted = (instance.state, instance.restarted) if instance else ("", most)
        joins = situation.changes and member["learner"]
        is_down = state in OFF | GONE or not (member["healthy"] or joins or member in slow)
        is_lost = state in GONE or member["id"] in concerned(situation.report, "data-gone")
        if is_down and lost == (is_lost or (state == "running" and least < restarted < most)):
            its = f", and its instance {instance.id} is {state}" if instance else ""
            reasons[member["name"]] = (
                f"{member['name']} is not healthy: {member['problem'] or 'it stops'}{its}"
            )
    return reasons


def _absent(situation: Situation) -> Iterator[Problem]:
    """Members that only a replacement brings back, or that must leave."""
    if situation.changes:
        return
    reasons = _dead(situation, lost=True)
    reasons |= {name: f"{name} was removed from the cluster" for name in concerned(situation.report, "stray")}
    learners = [member["name"] for member in _staying(situation) if member["learner"] and member["healthy"]]
    reasons |= {name: f"{name} is still a learner, so it has no vote" for name in learners}
    if reasons:
        command = f"etcd-resize replace {' '.join(sorted(reasons))}"
        yield Problem("stray", ". ".join(reasons.values()), command=command)
    if ghosts := situation.report.get("ghosts"):
        text = f"{', '.join(ghosts)} should have left the cluster. The next change of the stack removes it"
        yield Problem("ghost", text, command=_replace_any(situation))


def _outgrown(situation: Situation) -> Iterator[Problem]:
    """An upgrade has failed after the old members had left, so its rollback could only keep the new ones."""
    wanted = releases.parse(situation.parameters.get("EtcdVersion", ""))
    versions = {member["version"] for member in situation.members if situation.is_own(member)} - {""}
    lowest = min(versions, key=lambda version: releases.parse(version) or (), default="")
    runs = releases.parse(lowest)
    if wanted and runs and runs[:2] > wanted[:2]:
        text = f"the members run etcd {lowest}, but new ones would get {'.'.join(map(str, wanted))}, and could not join"
        yield Problem("outdated", text, command=f"etcd-resize upgrade {lowest}")


def _staying(situation: Situation) -> list[Mapping[str, Any]]:
    """The members of the stack that its next change keeps."""
    ghosts = concerned(situation.report, "ghost")
    return [member for member in situation.members if situation.is_own(member) and member["id"] not in ghosts]


def _replace_any(situation: Situation) -> str:
    """A change that makes the list of members true, and changes nothing for clients."""
    names = [member["name"] for member in sorted(_staying(situation), key=lambda member: member["leader"])]
    if names:
        return f"etcd-resize replace {names[0]}"
    size = max((member["db_size"] for member in situation.members), default=0)
    return " ".join((REPLACE_ALL, *_larger(situation, size)))


def left_over(situation: Situation) -> list[Instance]:
    """Instances that a rollback could not delete, because their members still voted then. Nobody else deletes them.

    None as long as something is wrong with the cluster, because their data may be needed.
    """
    report = situation.report
    if report.get("state") != "healthy" or situation.changes:
        return []
    addresses = {host(member) for member in situation.members} | {
        own["address"] for own in report.get("managed", ())
    }
    return [
        instance
        for instance in situation.instances
        if instance.address not in addresses
        and OWN_NAME.search(instance.member)
        and instance.state not in GONE
    ]


def _left_over(situation: Situation) -> Iterator[Problem]:
    if names := ", ".join(instance.label for instance in left_over(situation)):
        text = f"these instances have no member any more, and cost money: {names}"
        yield Problem("instance", text, command=REPAIR)


def _slow(situation: Situation) -> Iterator[Problem]:
    if slow := slow_members(situation.report):
        names = " ".join(member["name"] for member in slow if situation.is_own(member))
        text = f"{', '.join(map(label, slow))} answers too late, probably because the volume is slow"
        yield Problem("slow", text, command=f"etcd-resize replace {names}" if names else "")


COVERED = {"quorum", "corrupt", "no-space", "unhealthy", "slow", "data-gone", "learner", "ghost", "stray"}
"""The kinds of which the other checks say more."""


def _others(situation: Situation) -> Iterator[Problem]:
    for problem in problems(situation.report, "problems", "warnings"):
        if problem.kind == "size":
            yield replace(problem, command=_replace_any(situation))
        elif problem.kind == "memory":
            yield replace(problem, command=" ".join((REPLACE_ALL, *_larger(situation, 0))))
        elif problem.kind not in COVERED:
            yield problem


PROVIDER_ERRORS, UPKEEP_ERRORS = "ProviderErrorsAlarm", "MaintenanceErrorsAlarm"
UNSEEN = {
    UPKEEP_ERRORS: ("etcd-resize logs upkeep shows why", "etcd-resize snapshot"),
    PROVIDER_ERRORS: ("etcd-resize logs shows why", REPAIR),
    "FailedResizeAlarm": ("etcd-resize why shows what has failed", ""),
    **dict.fromkeys(("HealthErrorsAlarm", "HealthSilentAlarm"), ("etcd-resize logs health shows why", "")),
}
"""The alarms whose cause the report does not show, with their remedy and command."""
RECENT_SECONDS = 300.0
"""A snapshot that is not older shows that the function takes snapshots again."""


def _alarms(situation: Situation, *, is_well: bool) -> Iterator[Problem]:
    """Only an alarm that the report raises can be said to be over, and only if the report has nothing to say."""
    age = situation.report.get("snapshot_age")
    for alarm in situation.alarms:
        remedy, command = UNSEEN.get(alarm, ("", ""))
        if alarm == UPKEEP_ERRORS and age is not None and age < RECENT_SECONDS:
            command = ""
        is_over = situation.report.get("state") == "healthy" and is_well and not remedy
        over = ", but its cause is over. It ends within minutes" if is_over else ""
        yield Problem("alarm", f"{alarm} fires{over}", remedy, command)
