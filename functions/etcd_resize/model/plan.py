"""The steps of a plan, in a form that can be printed, compared and logged; ``steps`` alone carries them out."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import ClassVar, Protocol

from etcd_resize.model.membership import DesiredMember, Identity, Member, without_ids


class Clock(Protocol):
    """What the module ``time`` has."""

    def monotonic(self) -> float:
        """Seconds that only ever grow."""

    def time(self) -> float:
        """Seconds since the epoch."""

    def sleep(self, seconds: float) -> None:
        """Wait."""


STATUS = "run etcd-resize status"


class Step:
    """One step of a plan."""

    text: ClassVar[str]
    """What it does, with its fields in braces."""

    def __str__(self) -> str:
        return self.text.format_map(vars(self))


@dataclass(frozen=True)
class Wait(Step):
    """Wait, then look again."""

    cause: str
    """What the timeout belongs to. Another cause starts a new timeout."""
    reason: str
    patience: float = float("inf")
    """Timeout in seconds for the same ``cause``. After that, the change is refused."""
    soon: bool = False
    """Whether the wait is usually short. Then the next look follows almost at once."""
    remedy: str = ""
    """What to do after the timeout; empty for ``STATUS``."""
    command: str = ""
    """The command that ends the wait."""
    text = "wait: {reason}"


@dataclass(frozen=True)
class Refuse(Step):
    """Refuse the change, with the error message for the stack's events."""

    reason: str
    remedy: str
    text = "refuse: {reason}: {remedy}"


@dataclass(frozen=True)
class Order(Step):
    """Tell the instance which cluster its etcd starts with.

    The learner is added after that. So its etcd tries until the cluster knows it, and no learner waits for a function
    that has died.
    """

    listed: DesiredMember
    initial_cluster: str
    """Members in etcd's format, ``name=url,name=url``."""
    state: str = "existing"
    """``new`` or ``existing``."""
    meanwhile: bool = field(default=False, compare=False)
    """Whether the plan still waits for other instances. Their timeout then continues."""

    def __str__(self) -> str:
        return f"tell {self.listed.name} to {'start' if self.state == 'new' else 'join'} the cluster"


@dataclass(frozen=True)
class Rest(Step):
    """Let the instance stop its etcd and keep the data, until it gets another order."""

    listed: DesiredMember
    text = "stop the etcd of {listed.name}"


@dataclass(frozen=True)
class AddLearner(Step):
    """Register the peer URL as a learner: it costs no quorum, whatever its instance does."""

    identity: Identity
    text = "add {identity.peer_url} as a learner"


@dataclass(frozen=True)
class StartEtcd(Step):
    """Let an instance start its etcd at once, when its member was added: systemd would wait for a second."""

    listed: DesiredMember
    text = "start the etcd of {listed.name}"


@dataclass(frozen=True)
class Promote(Step):
    """Make the learner a voter; etcd refuses until it is in sync with the leader."""

    member: Member
    text = "promote {member.label}"


@dataclass(frozen=True)
class Hold(Step):
    """Watch the members stay healthy without a break, for ``seconds``."""

    seconds: float
    text = "watch the members for {seconds:g} s"


@dataclass(frozen=True)
class Snapshot(Step):
    """Copy the data of ``source``, a healthy voter, into the bucket."""

    source: Member
    last: bool = False
    """Whether this is the last snapshot before the whole stack is deleted."""
    text = "snapshot from {source.label}"


@dataclass(frozen=True)
class MoveLeader(Step):
    """Let ``target`` lead, so that the removal of the leader costs no election."""

    leader: Member
    target: Member
    text = "move the leadership from {leader.label} to {target.label}"


@dataclass(frozen=True)
class Remove(Step):
    """Take the member out of the cluster. Its etcd then exits by itself."""

    member: Member
    text = "remove {member.label}"


@dataclass(frozen=True)
class Protect(Step):
    """Let EC2 refuse to stop and to terminate the instance, as long as its member votes."""

    instance: str
    text = "protect the instance {instance}"


@dataclass(frozen=True)
class Unprotect(Step):
    """Let CloudFormation terminate the instance: its member has left."""

    instance: str
    text = "lift the protection of the instance {instance}"


@dataclass(frozen=True)
class Drain(Step):
    """Restart the member gracefully. Its clients move their streams to other members, where they stay."""

    member: Member
    text = "send the clients of {member.label} to other members"


@dataclass(frozen=True)
class Defragment(Step):
    """Let the member give unused space back to its file system. It does not answer meanwhile."""

    member: Member
    text = "defragment {member.label}"


@dataclass(frozen=True)
class Disarm(Step):
    """Turn off the alarm NOSPACE of all members, so that etcd takes writes again."""

    text = "disarm the alarm NOSPACE"


@dataclass(frozen=True)
class Certify(Step):
    """Give the member a certificate of the authority that signs now. Its etcd goes on."""

    member: Member
    text = "renew the certificate of {member.label}"


@dataclass(frozen=True)
class Restart(Step):
    """Let the member trust other authorities, which etcd reads only when it starts."""

    member: Member
    text = "restart {member.label} with the new authorities"


@dataclass(frozen=True)
class Start(Step):
    """Start an instance that was stopped. Its member still has its data."""

    listed: DesiredMember
    text = "start {listed.instance}, the instance of {listed.name}"


@dataclass(frozen=True)
class Reboot(Step):
    """Restart an instance whose etcd does not answer. Its member still has its data."""

    listed: DesiredMember
    text = "restart {listed.instance}, the instance of {listed.name}"


@dataclass(frozen=True)
class Replace(Step):
    """Update the stack, so that it replaces this member."""

    listed: DesiredMember
    text = "replace {listed.name}"


@dataclass(frozen=True)
class ReplaceAll(Step):
    """Update the stack, so that it replaces all members, which get this image."""

    image: str
    text = "replace all members, which get {image}"


@dataclass(frozen=True)
class Plan:
    """What is left to do, in order. Empty: the goal is reached.

    After the first step, the function looks at the cluster again, and makes a new plan.
    """

    goal: str
    steps: tuple[Step, ...] = ()

    def __str__(self) -> str:
        return f"{self.goal}: " + ("; ".join(map(str, self.steps)) or _DONE)


LOGGED, _DONE = "plan: ", "done"
"""The function logs its plan before each step. The commands of earlier releases read these lines, too."""
_FIRST_STEP = re.compile(rf"{LOGGED}[^:]+: ([^;]+)")


def first_step(line: str) -> tuple[str, bool]:
    """What the function does next, by a line of its log, and whether it only waits; empty if there is no step."""
    match, waits = _FIRST_STEP.search(line), Wait.text.format(reason="")
    text = match[1].strip() if match and match[1].strip() != _DONE else ""
    return without_ids(text.removeprefix(waits)), text.startswith(waits)
