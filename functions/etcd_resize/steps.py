"""Carries out a plan: look, plan, take the first step, look again.

``Loop`` is the only loop of the package. It knows no resource and no rule. It knows how long to wait, and then refuses
with the last reason for waiting. ``Actions`` has the steps of a resize: in etcd, on instances, in EC2 and in the
bucket. What the next event must know is written down before each step.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from itertools import takewhile
from typing import Any, TypeAlias, TypeVar

from etcd_resize.cloudformation.request import Request
from etcd_resize.errors import GaveUp, OutOfTime, Overtaken, Refused, Retryable, Unanswered, Unfinished
from etcd_resize.instance.agent import OWN_DATA, to_join, to_rest, to_start
from etcd_resize.model import snapshot_names
from etcd_resize.model.membership import Identity, Member
from etcd_resize.model.plan import (
    LOGGED,
    STATUS,
    AddLearner,
    Clock,
    Defragment,
    Disarm,
    Drain,
    Hold,
    MoveLeader,
    Order,
    Plan,
    Promote,
    Protect,
    Refuse,
    Remove,
    Rest,
    Restart,
    Snapshot,
    StartEtcd,
    Step,
    Unprotect,
    Wait,
)
from etcd_resize.model.records import ManagedMember, Recovery, cluster_token
from etcd_resize.model.specs import InstanceStatus
from etcd_resize.planning.rules import HEALTH_PATIENCE, Progress
from etcd_resize.services import COPY_SECONDS, Gateway, Services
from etcd_resize.stack import Stack

POLL_SECONDS = 0.1
"""Pause between two looks."""
SOON_SHARE = 0.03
"""In a wait that is mostly short, the pause is this part of the time waited so far. While a member receives a large
database, the others have enough to do without looks."""
LONGEST_SOON_SECONDS = 1.0
LOG_SECONDS = 10.0
"""A wait is logged this often, so that people who watch see that the function is alive."""

logger = logging.getLogger(__name__)

Sight = TypeVar("Sight")
Action: TypeAlias = Callable[[Any], None]


@dataclass
class Loop:
    """Looks, plans and takes the first step, until no step is left."""

    actions: Mapping[type, Action]
    """The function that carries out a step, by the type of the step."""
    clock: Clock
    deadline: float
    """In the clock's monotonic seconds. The deadline limits the waiting, not a step that has begun."""
    progress: Progress = field(default_factory=Progress)
    _obstacle: str = ""
    _since: float = 0.0
    _logged: float = 0.0
    _healthy_since: float | None = None
    _printed: str = ""

    def run(self, look: Callable[[], Sight], plan: Callable[[Sight, Progress], Plan]) -> Sight:
        """Go on until nothing is left to do; the last look. ``look`` raises Retryable if no member answers.

        Raises Refused, GaveUp, or OutOfTime.
        """
        while True:
            try:
                observed = look()
            except Retryable as silence:
                self._wait(
                    Wait("silence", silence.problem.text, HEALTH_PATIENCE, remedy=silence.problem.remedy)
                )
                continue
            current_plan = plan(observed, self.progress)
            self._print(current_plan)
            if not current_plan.steps:
                return observed
            step = current_plan.steps[0]
            try:
                for step in _first(current_plan.steps):
                    self._take(step)
            except Retryable as obstacle:
                wait = Wait("retry", obstacle.problem.text, remedy=obstacle.problem.remedy)
                if isinstance(step, Order | Rest):  # an instance says what is wrong
                    self._wait(replace(wait, patience=HEALTH_PATIENCE))
                else:  # etcd may need long, and its own pause ends within seconds
                    self._wait(replace(wait, soon=True))

    def carry_out(self, steps: Iterable[Step]) -> None:
        """Take steps that need no look in between."""
        for step in steps:
            self._take(step)

    def _take(self, step: Step) -> None:
        if isinstance(step, Refuse):
            raise Refused(step.reason, step.remedy)
        if isinstance(step, Wait):
            self._wait(step)
            return
        if isinstance(step, Hold):
            self._hold()
            return
        self.actions[type(step)](step)
        if not (isinstance(step, Order) and step.meanwhile):
            self._obstacle = ""
        self.progress = _after(step, self.progress)
        if not self.progress.healthy_for:
            self._healthy_since = None

    def _hold(self) -> None:
        now = self.clock.monotonic()
        self._obstacle = ""
        if self._healthy_since is None:
            self._healthy_since = now
        self.progress = replace(self.progress, healthy_for=now - self._healthy_since)
        self._pause("the members have not been healthy for long enough", POLL_SECONDS)

    def _wait(self, obstacle: Wait) -> None:
        now = self.clock.monotonic()
        self._healthy_since = None
        self.progress = replace(self.progress, healthy_for=0.0)
        if obstacle.cause != self._obstacle:
            self._obstacle, self._since = obstacle.cause, now
        self.progress = replace(self.progress, waited_for=obstacle.cause, waited=now - self._since)
        if now - self._since >= obstacle.patience:
            raise GaveUp(f"{obstacle.reason} (waited {now - self._since:.0f} s)", obstacle.remedy or STATUS)
        if now - self._logged >= LOG_SECONDS:
            self._logged = now
            logger.info("waiting: %s", obstacle.reason)
        seconds = POLL_SECONDS
        if obstacle.soon:
            seconds = min(max(POLL_SECONDS / 5, SOON_SHARE * (now - self._since)), LONGEST_SOON_SECONDS)
        self._pause(obstacle.reason, seconds, obstacle.remedy)

    def _pause(self, reason: str, seconds: float, remedy: str = "") -> None:
        remaining = self.deadline - self.clock.monotonic()
        if remaining <= 0:
            raise OutOfTime(f"{reason} (timed out)", remedy or STATUS)
        self.clock.sleep(min(seconds, remaining))

    def _print(self, plan: Plan) -> None:
        if str(plan) != self._printed:
            self._printed = str(plan)
            logger.info("%s%s", LOGGED, plan)


def _first(steps: tuple[Step, ...]) -> tuple[Step, ...]:
    """The first step, and those after it that need no new look, because they change no member."""
    return (
        steps[0],
        *takewhile(lambda step: isinstance(step, Order | Rest | StartEtcd | Protect), steps[1:]),
    )


def _after(step: Step, progress: Progress) -> Progress:  # noqa: C901 - one case for each step
    match step:
        case Order():
            changes = {"ordered": progress.ordered | {step}, "joined": progress.joined or step.state == "new"}
            changes |= {"waited_for": "", "waited": 0.0}
        case StartEtcd():
            changes = {"started": progress.started | {step}}
        case Promote() | Restart():
            changes = {"joined": True, "left": False, "healthy_for": 0.0}
        case Remove():  # if it joins again, it needs a new order
            unstarted = () if step.member.started else step.member.peer_urls
            changes = {
                "left": True,
                "healthy_for": 0.0,
                "disarmed": False,
                "ordered": frozenset(),
                "started": frozenset(),
                "waited_for": "",
                "waited": 0.0,
                "unstarted": (*progress.unstarted, *unstarted),
            }
        case Snapshot():
            changes = {"snapshot_taken": True}
        case Disarm():
            changes = {"disarmed": True}
        case Drain():
            changes = {"drained": progress.drained | {step.member.id}}
        case Defragment():
            changes = {"defragmented": progress.defragmented | {step.member.id}}
        case Protect():
            changes = {"protected": progress.protected | {step.instance}}
        case Unprotect():
            changes = {"released": progress.released | {step.instance}}
        case _:
            changes = {}
    return replace(progress, **changes)  # type: ignore[arg-type]


LOOK_SECONDS = 5.0
"""Between two looks whether a copy has arrived whose answer was lost."""


def take(
    stack: Stack, gateway: Gateway, source: Member, *, last: bool = False, comparable: bool = False
) -> str:
    """Copy the data of ``source`` into the bucket; the URI of the snapshot.

    ``last``: keep it for ever. ``comparable``: see ``inside.copy``.
    """
    clock = stack.services.clock
    until = clock.monotonic() + COPY_SECONDS
    begin = snapshot_names.beginning(clock.time(), last=last)
    try:
        where = gateway.copy(stack.cluster, begin, source, comparable=comparable)
    except Unanswered:
        if not (arrived := _arrived(stack.services, stack.cluster, begin, until)):
            raise
        where = arrived
    logger.info("snapshot from %s: %s", source.label, where)
    return where


def _arrived(services: Services, cluster: str, begin: str, until: float) -> str:
    """The URI of the snapshot whose name begins so; empty if there is none in time.

    The function may still be copying.
    """
    while True:
        newest = services.snapshots.newest(cluster)
        if newest and newest[1].rpartition("/")[2].startswith(f"{begin}-"):
            return newest[1]
        if services.clock.monotonic() >= until:
            return ""
        services.clock.sleep(LOOK_SECONDS)


def draining(stack: Stack, members: Iterable[Member]) -> dict[int, Identity]:
    """By the member's ID, the stack's instances that can send its clients away. Older ones do not know that order."""
    own = {managed.identity.address: managed.identity for managed in stack.state.members}
    identities = {member.id: own[host] for member in members for host in member.hosts & own.keys()}
    statuses = stack.services.members.ask(identities.values())
    return {member: identity for member, identity in identities.items() if statuses[identity].drains}


MAX_ATTEMPTS = 3
"""How often Lambda runs an event that does not end
(https://docs.aws.amazon.com/lambda/latest/dg/invocation-async-error-handling.html)."""


CHANGE_SECONDS = 11.0
"""How long a change may take that an interrupted function has asked for. It begins within 5 seconds, and etcd has 5
seconds for it."""
RELEASE_SECONDS = 40.0
"""How long EC2 may take to show that an instance is not protected any more: others have seen 25 seconds."""


@dataclass
class Actions:
    """The actions of one event."""

    stack: Stack
    """It holds the lock."""
    request: Request
    deadline: float
    """In the clock's monotonic seconds."""
    statuses: dict[Identity, InstanceStatus] = field(default_factory=dict)
    """What each instance said last."""
    stored: str = "the newest snapshot"
    """The last snapshot that this event has taken."""
    _sent: dict[Identity, str] = field(default_factory=dict)
    """The certificate, and the list of revoked ones, that each instance got with its order."""
    _drained: set[int] = field(default_factory=set)
    """IDs of the members whose clients were to be sent away."""

    def loop(self, gateway: Gateway | None, more: Mapping[type, Action] | None = None) -> Loop:
        """A loop that can take these steps, and ``more``. Without a gateway it changes no member."""
        actions: dict[type, Action] = {
            Protect: lambda step: self._protect(step.instance, protected=True),
            Unprotect: lambda step: self._protect(step.instance, protected=False),
            **(more or {}),
        }
        if gateway:
            actions |= {
                Order: self._order,
                AddLearner: lambda step: self._add(gateway, step),
                StartEtcd: self._start,
                Promote: lambda step: gateway.promote(step.member),
                MoveLeader: lambda step: gateway.move_leader(step.leader, step.target),
                Remove: lambda step: gateway.remove(step.member, self._drain(step.member)),
                Snapshot: lambda step: self._snapshot(gateway, step),
                Disarm: lambda _: gateway.disarm(),
            }
        locked = {kind: self._locked(action) for kind, action in actions.items()}
        return Loop(locked, self.stack.services.clock, self.deadline)

    def run(self, loop: Loop, look: Callable[[], Sight], plan: Callable[[Sight, Progress], Plan]) -> Sight:
        """Pursue a plan. What this run of the event cannot finish, Lambda's next run of it does."""
        try:
            return loop.run(look, plan)
        except OutOfTime as reason:
            if self.stack.state.turn.life < MAX_ATTEMPTS:
                raise Unfinished(str(reason)) from reason
            raise

    def wait_for_others(self) -> None:
        """Wait until a change has ended that an interrupted event has asked for."""
        if self.stack.lock.interrupts:
            self.stack.services.clock.sleep(CHANGE_SECONDS)
            self.stack.lock.interrupts = False

    def wait_until_free(self, instances: Iterable[str]) -> None:
        """Wait until EC2 shows that these instances may be terminated: CloudFormation does it next."""
        clock = self.stack.services.clock
        patience = clock.monotonic() + RELEASE_SECONDS
        for instance in instances:
            while self.stack.services.instances.is_protected(instance) and clock.monotonic() < patience:
                clock.sleep(1)

    def _locked(self, action: Action) -> Action:
        """The same action, but only while this event holds the lock.

        The stored state says first that something is being changed.
        """

        def taken(step: object) -> None:
            if self.stack.state.settled:
                self.stack.lock.write(replace(self.stack.state, settled=False))
            else:
                self.stack.lock.check()
            try:
                action(step)
            except Unanswered:
                self.stack.lock.unanswered = True
                raise

        return taken

    def _order(self, step: Order) -> None:
        """Write down the new member, then tell its instance which cluster to join."""
        listed, state = step.listed, self.stack.state
        if step.state == "new" and state.first not in {"", str(listed)}:
            raise Refused(
                f"{state.first} may have started this cluster already, and have its data",
                "start that instance again",
            )
        existing = next((managed for managed in state.members if managed.listed == listed), None)
        made_with = self.stack.services.state_store.member(listed.identity)
        managed = existing or ManagedMember(listed, settings=made_with.settings if made_with else ())
        managed, pem = self._certified(managed)
        restore = token = ""
        if step.state == "new":
            restore, token = self._beginning(state.recovery)
            state = replace(state, first=str(listed))
        self.stack.lock.write(state.with_member(managed))
        if status := self.statuses.get(listed.identity):
            self.statuses[listed.identity] = replace(status, words="")  # from before this order
        order = to_join(step.initial_cluster, step.state, pem, restore, token)
        self.stack.services.members.order(listed.identity, order)

    def _certified(self, managed: ManagedMember) -> tuple[ManagedMember, str]:
        """The member with a new certificate, which an order must contain, and the revocation list."""
        authority, listed = self.stack.authority, managed.listed
        if not authority:
            return managed, ""
        self.stack.services.instances.confirm(listed, self.request.stack_id)
        signed = authority.sign(listed.identity, self.statuses.get(listed.identity, InstanceStatus()).key)
        pem = self._sent[listed.identity] = signed.certificate + authority.revoked()
        return replace(managed, certificates=(*managed.certificates, (signed.serial, signed.expires))), pem

    def _beginning(self, recovery: Recovery) -> tuple[str, str]:
        """The data that the first member of a cluster begins with, and the cluster token if it is not the usual one."""
        restoration, token, bump = recovery.restoration, "", ""
        if recovery.number:
            token = cluster_token(self.stack.cluster, self.request.stack_id, recovery.number)
            bump = f" {recovery.bump}"
        else:
            restoration = self.stack.stored.restoration
        if restoration:
            return f"{self.stack.services.snapshots.lend(restoration.uri)} {restoration.sha256}{bump}", token
        return f"{OWN_DATA}{bump}" if recovery.number else "", token

    def rest(self, step: Rest) -> None:
        """Let an instance stop its etcd."""
        state = self.stack.state
        managed, pem = self._certified(
            next(managed for managed in state.members if managed.listed == step.listed)
        )
        self.stack.lock.write(state.with_member(managed))
        self.stack.services.members.order(step.listed.identity, to_rest(pem))

    def _add(self, gateway: Gateway, step: AddLearner) -> None:
        state = self.stack.state
        if step.identity.address in state.recovery.discarded:  # its instance has put that data aside
            discarded = tuple(
                address for address in state.recovery.discarded if address != step.identity.address
            )
            self.stack.lock.write(replace(state, recovery=replace(state.recovery, discarded=discarded)))
        gateway.add_learner(step.identity.peer_url)
        try:
            self.stack.lock.check()
        except Overtaken:  # a later event may have looked at the cluster before the add
            if added := gateway.view().at(step.identity.peer_url):
                gateway.remove(added)
            raise

    def _drain(self, member: Member) -> Identity | None:
        """The instance of a healthy voter that leaves, if it can send its clients away.

        Each member does that once. It restarts if etcd refuses its removal, and after a restart etcd may refuse again.
        """
        if member.is_learner or not member.health.serving or member.id in self._drained:
            return None
        self._drained.add(member.id)
        identity = draining(self.stack, [member]).get(member.id)
        self.stack.lock.check()  # an instance can take seconds to answer
        return identity

    def _start(self, step: StartEtcd) -> None:
        """This only saves time: an instance that does not hear it starts its etcd by itself."""
        identity = step.listed.identity
        try:
            self.stack.services.members.order(identity, to_start(self._sent.get(identity, "")))
        except Retryable as reason:
            logger.info("%s", reason)

    def _snapshot(self, gateway: Gateway, step: Snapshot) -> None:
        self.stored = take(self.stack, gateway, step.source, last=step.last)

    def _protect(self, instance: str, *, protected: bool) -> None:
        change = (
            self.stack.services.instances.protect if protected else self.stack.services.instances.unprotect
        )
        change(instance)
        state = self.stack.state
        members = (
            replace(managed, protected=protected) if managed.instance == instance else managed
            for managed in state.members
        )
        self.stack.lock.write(replace(state, members=tuple(members)))
