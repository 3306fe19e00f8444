"""Define the steps of a plan as values that can be printed, compared and logged."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import ClassVar, Literal, Protocol

from etcd_resize.errors import Problem
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.membership import Member, strip_member_ids


class Clock(Protocol):
    """The part of the ``time`` module that this package uses."""

    def monotonic(self) -> float:
        """Return the value of a monotonic clock, in seconds."""

    def time(self) -> float:
        """Return the current time in seconds since the epoch."""

    def sleep(self, seconds: float) -> None:
        """Sleep for the given number of seconds."""


CHECK_STATUS_REMEDY = "run etcd-resize status"


def format_replacement_remedy(names: Iterable[str]) -> str:
    """Return the remedy for members of the stack that are down, with the parameters that replace them."""
    parameters = [f"Replace{number[1]}" for name in names if (number := re.search(r"-([1-7])$", name))]
    if not parameters:  # A user's own template can name its members differently.
        return CHECK_STATUS_REMEDY
    return (
        f"if a member cannot be started again, replace it by switching its parameter ({', '.join(parameters)})"
        f" between blue and green. For the cause, {CHECK_STATUS_REMEDY}"
    )


class Step:
    """The base class of all steps of a plan."""

    text: ClassVar[str]
    """A format string that describes the step. It can refer to the step's fields in braces."""

    def __str__(self) -> str:
        return self.text.format_map(vars(self))


WaitCause = Literal[
    # Any plan
    "lock", "retry", "silence", "transfer",
    # A resize
    "caches", "data", "dead", "instances", "learner", "no quorum", "not serving", "probation", "probe", "propagation",
    "start", "starting", "unhealthy", "unreachable", "unstarted", "weak",
    # A recovery, or another command to an agent
    "patroni", "replay", "rest", "resume", "silent", "stage", "upload",
    # The automatic replacement of members
    "another", "busy", "cluster", "diverged", "healing", "history", "hour", "key", "nobody", "others", "outage",
    "recovery", "snapshot", "stack", "tried", "unclear", "upgrade", "zone",
]  # fmt: skip
"""What a plan can wait for."""


@dataclass(frozen=True)
class Wait(Step):
    """Wait, and then observe the cluster again."""

    cause: WaitCause
    """The key that identifies what is being waited for. The timeout restarts when the cause changes."""
    reason: str
    timeout: float = float("inf")
    """The number of seconds to wait for the same ``cause`` before the change is refused."""
    poll_quickly: bool = False
    """Whether the wait is usually short, so that the cluster should be polled again almost immediately."""
    remedy: str = ""
    """What the user should do after a timeout. If it is empty, ``CHECK_STATUS_REMEDY`` is used."""
    command: str = ""
    """The command that the user can run to end the wait."""
    restarts_stabilization: bool = True
    """Whether the members must stay healthy for the whole period again. A wait that follows that period must not
    restart it, or the two would alternate, and the wait would never time out."""
    extends_for_starts: bool = False
    """Whether the wait outlasts its timeout while a member is still starting."""
    member_id: int = 0
    """The member that is awaited, if the timeout also restarts for each member."""
    unready_members: tuple[str, ...] = ()
    """The names of the members whose instances must become ready, if ``TimeoutSeconds`` limits the wait."""
    text = "wait: {reason}"


@dataclass(frozen=True)
class Refuse(Step):
    """Refuse the change, with an error message for the stack's events."""

    reason: str
    remedy: str
    text = "refuse: {reason}: {remedy}"


@dataclass(frozen=True)
class JoinCommand(Step):
    """Tell an instance which cluster its etcd must start or join.

    The learner is added only afterwards, and the instance's etcd retries until the cluster knows it. This order
    ensures that a learner never waits for a function that has crashed.
    """

    desired: DesiredMember
    initial_cluster: str
    """The members in etcd's format, ``name=url,name=url``."""
    state: str = "existing"
    """etcd's initial cluster state, either ``new`` or ``existing``."""
    sent_early: bool = field(default=False, compare=False)
    """Whether the command is sent while the plan still waits for other instances. If so, it does not reset their
    timeout."""

    def __str__(self) -> str:
        return f"tell {self.desired.name} to {'start' if self.state == 'new' else 'join'} the cluster"


@dataclass(frozen=True)
class StopEtcd(Step):
    """Tell an instance to stop its etcd and keep the data, until it receives another command."""

    desired: DesiredMember
    is_serving: bool = False
    """Whether etcd has just served clients, so that the agent can stop it immediately."""
    text = "stop the etcd of {desired.name}"


@dataclass(frozen=True)
class AddLearner(Step):
    """Register a peer URL as a learner, which cannot affect the quorum, whatever its instance does."""

    identity: Identity
    text = "add {identity.name} as a learner"


@dataclass(frozen=True)
class StartEtcd(Step):
    """Tell an instance to start etcd as soon as its member is added, instead of waiting a second for systemd."""

    desired: DesiredMember
    text = "start the etcd of {desired.name}"


@dataclass(frozen=True)
class Promote(Step):
    """Promote a learner to a voter. etcd refuses this until the learner has caught up with the leader."""

    member: Member
    obstacle: Problem | None = None
    """What is known to hold the learner up. It explains a failed attempt."""
    text = "promote {member.label}"


@dataclass(frozen=True)
class PublishAddresses(Step):
    """Make the DNS names lead to exactly these addresses of the stack's voters."""

    addresses: frozenset[str]
    text = "publish the addresses of the voters in DNS"


@dataclass(frozen=True)
class WithdrawAddresses(Step):
    """Take the addresses of all leaving members out of DNS in one change, and publish those of the other voters."""

    leaving: frozenset[str]
    remaining: frozenset[str]
    text = "withdraw the addresses of the leaving members from DNS"


@dataclass(frozen=True)
class WaitUntilStable(Step):
    """Wait until the members have been continuously healthy for ``seconds``."""

    seconds: float
    text = "watch the members for {seconds:g} s"


@dataclass(frozen=True)
class TakeSnapshot(Step):
    """Save a snapshot of ``source``, a healthy voter, to the bucket."""

    source: Member
    last: bool = False
    """Whether this is the final snapshot before the whole stack is deleted."""
    text = "snapshot from {source.label}"


@dataclass(frozen=True)
class MoveLeader(Step):
    """Transfer the leadership to ``target``, so that removing the old leader does not cause an election."""

    leader: Member
    target: Member
    text = "move the leadership from {leader.label} to {target.label}"


@dataclass(frozen=True)
class RemoveMember(Step):
    """Remove a member from the cluster. Its etcd then exits by itself."""

    member: Member
    text = "remove {member.label}"


@dataclass(frozen=True)
class ProtectInstance(Step):
    """Enable EC2's stop and termination protection for an instance, for as long as its member votes."""

    instance: str
    text = "protect the instance {instance}"


@dataclass(frozen=True)
class UnprotectInstance(Step):
    """Disable the protection of an instance whose member has left, so that CloudFormation can terminate it."""

    instance: str
    text = "lift the protection of the instance {instance}"


@dataclass(frozen=True)
class Drain(Step):
    """Restart a member gracefully, so that its clients move their streams to other members and stay there."""

    member: Member
    text = "send the clients of {member.label} to other members"


@dataclass(frozen=True)
class Defragment(Step):
    """Defragment a member's database to return unused space to the file system.

    The member does not respond during the defragmentation.
    """

    member: Member
    text = "defragment {member.label}"


@dataclass(frozen=True)
class DisarmAlarm(Step):
    """Disarm the NOSPACE alarm of all members, so that etcd accepts writes again."""

    text = "disarm the alarm NOSPACE"


@dataclass(frozen=True)
class RenewMemberCertificate(Step):
    """Give a member a certificate from the current signing CA, without restarting its etcd."""

    member: Member
    text = "renew the certificate of {member.label}"


@dataclass(frozen=True)
class RestartMember(Step):
    """Restart a member, which makes etcd read its CAs again and closes the connections of its clients."""

    member: Member
    text = "restart {member.label}"


@dataclass(frozen=True)
class StartInstance(Step):
    """Start a stopped instance, whose member still has its data."""

    desired: DesiredMember
    text = "start {desired.instance}, the instance of {desired.name}"


@dataclass(frozen=True)
class RebootInstance(Step):
    """Reboot an instance whose etcd does not respond, but whose member still has its data."""

    desired: DesiredMember
    text = "restart {desired.instance}, the instance of {desired.name}"


@dataclass(frozen=True)
class ReplaceMember(Step):
    """Start a stack update that replaces one member."""

    desired: DesiredMember
    text = "replace {desired.name}"


@dataclass(frozen=True)
class ReplaceAllMembers(Step):
    """Start a stack update that replaces all members with instances of the given image."""

    image: str
    text = "replace all members, which get {image}"


Generation = Literal["old", "new"]
"""Whether a member is replaced by an update, or is the replacement. A rollback keeps these words."""


@dataclass(frozen=True)
class Plan:
    """The remaining steps towards a goal, in order. A plan without steps means that the goal has been reached.

    After executing the first step, the function observes the cluster again and makes a new plan.
    """

    goal: str
    steps: tuple[Step, ...] = ()
    symptom: str = "{member} has not changed"
    """A format string that says what is still wrong with a member that the plan restarts or pauses."""
    generations: Mapping[str, Generation] = field(default_factory=dict, compare=False)
    """Which of two members with the same name is the old one, and which is the new one, by address."""

    def __str__(self) -> str:
        return f"{self.goal}: " + ("; ".join(map(self._describe_step, self.steps)) or _DONE_TEXT)

    def _describe_step(self, step: Step) -> str:
        """Describe a step, and add the generation to each of its members that takes part in a replacement."""
        text = str(step)
        for value in vars(step).values():
            match value:
                case (
                    DesiredMember(Identity(name=label, address=address))
                    | Identity(name=label, address=address)
                ):
                    addresses = {address}
                case Member():
                    label = value.label
                    addresses = set(value.hosts)
                case _:
                    continue

            if generation := next(filter(None, map(self.generations.get, addresses)), None):
                text = text.replace(label, f"{label} ({generation})")
        return text


PLAN_LOG_PREFIX = "plan: "
"""The function logs its plan before each step."""
_DONE_TEXT = "done"
"""The text that stands for the steps of a plan that has none left."""
WAIT_LOG_PREFIX = "waiting: "
"""The function repeats the reason for a wait in its log, also if the wait is the retry of a step."""
UNREADY_LOG_PREFIX = "unready members: "
"""The function logs the ``unready_members`` of a wait as a JSON array, after each line that gives its reason."""
DIAGNOSIS_LOG_PREFIX = "diagnosis: "
"""The function logs what holds up a learner. If the update is cancelled, only the log keeps that."""
_FIRST_STEP_PATTERN = re.compile(rf"{PLAN_LOG_PREFIX}[^:]+: ([^;]+)")


def parse_first_step_from_log_line(line: str) -> tuple[str, bool]:
    """Parse a log line that contains a plan, and describe the plan's first step.

    Return the description of the step, and a flag that is true for a ``Wait`` step. The description is empty if the
    log line contains no step.
    """
    match = _FIRST_STEP_PATTERN.search(line)
    wait_prefix = Wait.text.format(reason="")
    text = match[1].strip() if match and match[1].strip() != _DONE_TEXT else ""
    return strip_member_ids(text.removeprefix(wait_prefix)), text.startswith(wait_prefix)
