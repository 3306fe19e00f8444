"""``Custom::EtcdCluster``: adds and removes members until they are those of the stack's list, or releases all of them.

``planning.resize`` decides, and ``steps`` carries it out. Before the stack is deleted, a last snapshot is taken.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property

from etcd_resize import takeover
from etcd_resize.aws import Forbidden
from etcd_resize.cloudformation import response
from etcd_resize.cloudformation.request import ClusterProperties, Request
from etcd_resize.errors import REPAIR, GaveUp, Missing, OutOfTime, Refused, Retryable, Unreached
from etcd_resize.model.membership import ClusterView, DesiredMember, Identity, hex_id
from etcd_resize.model.plan import Protect
from etcd_resize.model.records import CLEAN_UP, ManagedMember, State
from etcd_resize.model.specs import PROGRAMS, READY, SILENT, InstanceStatus
from etcd_resize.planning import resize
from etcd_resize.planning.resize import Desired, Observed
from etcd_resize.planning.rules import HEALTH_PATIENCE, Progress, labels
from etcd_resize.services import Answer, Gateway, Services
from etcd_resize.stack import Stack
from etcd_resize.steps import Actions
from etcd_resize.upkeep.renewal import change_authority, name_members, revoke

GOODBYE_SECONDS = 5.0
"""How long the deletion of a stack waits for a cluster whose members do not answer."""
LOOK_SECONDS = 0.5
"""Pause between two tries to reach the cluster."""

logger = logging.getLogger(__name__)


def find_members(stack: Stack, request: Request) -> None:
    """If the state was deleted from the bucket, write it again, with the members that the event lists.

    CloudFormation deletes the instances also after a refusal, unless EC2 protects them. Raises Missing, and all of them
    are protected, if no last snapshot can be taken because of other objects that were deleted.
    """
    services = stack.services
    state, version = services.state_store.state(stack.prefix)
    if not version:
        stored = services.state_store.settings(stack.prefix)
        tls = bool(stored and dict(stored.properties).get("Tls") == "on")
        named = (DesiredMember.parse(str(text)) for text in dict(request.raw).get("Members", ()))
        listed = tuple(desired.of(stack.cluster, tls=tls) for desired in named if desired)
        members = tuple(ManagedMember(desired, protected=True) for desired in listed)
        state = State(
            request.stack_id, accepted=(tuple(map(str, listed)),) if listed else (), members=members
        )
        services.state_store.write_state(request.prefix, state, version)
    if not state.members or state.deleting:
        return
    try:
        stack.check_for_snapshot()
    except Missing:
        for managed in state.members:
            with suppress(Refused):  # it may be gone
                services.instances.protect(managed.instance)
        raise


def delete_cluster(actions: Actions) -> None:
    """Raises Refused, and all instances stay protected, if a last snapshot cannot be taken of a healthy cluster."""
    stack, state = actions.stack, actions.stack.state
    if state.recovery.unfinished and not state.deleting:
        raise Refused(
            "the data of the cluster is only on its instances", "run etcd-resize repair, then delete it"
        )
    if state.has_data and not state.deleting:
        _take_last_snapshot(actions)
        _refuse_in_update(actions)
    stack.lock.write(replace(stack.state, deleting=True))
    protects = stack.settings.protect  # the stored state may lack a protection
    protected = [
        managed.instance for managed in state.members if managed.protected or (protects and managed.instance)
    ]
    for instance in protected:
        stack.services.instances.unprotect(instance)
    actions.wait_until_free(protected)


def _refuse_in_update(actions: Actions) -> None:
    """Raise Refused if the stack was updated with a template without a cluster: nobody means to delete it so.

    CloudFormation deletes the rest all the same, but EC2 keeps the instances, which are protected. This is only for the
    stack that has the function. A stack that uses the function of another one may remove its cluster.
    """
    name = actions.stack.name
    if not str(dict(actions.request.raw).get("ServiceToken", "")).endswith(f":{name}-etcd-resize"):
        return
    try:
        status = actions.stack.services.stacks.deployed(name).status
    except Forbidden:
        raise
    except Refused as reason:
        logger.warning("whether the whole stack is deleted is not known: %s", reason)
        return
    if status == CLEAN_UP:
        raise Refused(
            "the stack got another template, which would delete its cluster",
            f"to get the data back, create a new stack with RestoreFrom={actions.stored}",
        )


def _take_last_snapshot(actions: Actions) -> None:
    """Take the last snapshot. A cluster without a quorum can give none, and does not keep its stack from being deleted.

    Raises Unreached if nobody could ask the cluster, and Refused if it may be healthy: only the certificates are
    wrong, or instances are stopped.
    """
    clock = actions.stack.services.clock
    patience = clock.monotonic() + GOODBYE_SECONDS
    gateway = actions.stack.connected(actions.stack.state.endpoints)
    while True:
        try:
            view = gateway.view()
        except Unreached:
            raise
        except Retryable as silence:
            if clock.monotonic() >= patience:
                if silence.problem.kind == "certificate":
                    raise silence.within("cannot take the last snapshot") from silence
                _refuse_for_stopped(actions.stack)
                logger.warning("there is no last snapshot: %s", silence)
                return
            clock.sleep(LOOK_SECONDS)
        else:
            break
    try:
        actions.loop(gateway).run(gateway.view, resize.plan_last_snapshot)
    except GaveUp as reason:
        if _has_quorum(gateway):
            raise
        _refuse_for_stopped(actions.stack)
        logger.warning("there is no last snapshot: %s", reason)
    _refuse_for_others(view, actions)


def _refuse_for_stopped(stack: Stack) -> None:
    """Raise Refused if instances are stopped: started again, their members may have the newest data.

    An outage of EC2 does not keep anybody from deleting the stack, but a missing permission does.
    """
    instances = [managed.instance for managed in stack.state.members if managed.instance]
    try:
        states = {instance: stack.services.instances.condition(instance).state for instance in instances}
    except Forbidden as reason:
        raise reason.within("cannot take the last snapshot, and instances may be stopped") from reason
    except Refused as reason:
        logger.warning("whether instances are stopped is not known: %s", reason)
        return
    if stopped := ", ".join(
        instance for instance, state in states.items() if state in {"stopping", "stopped"}
    ):
        raise Refused("cannot take the last snapshot, because instances are stopped", f"start {stopped}")


def _refuse_for_others(view: ClusterView, actions: Actions) -> None:
    """Raise Refused if others have members in the cluster that works, which would lose their quorum.

    CloudFormation deletes the functions all the same, so the last snapshot is taken before.
    """
    own_hosts = actions.stack.state.quotas.keys()
    foreign = [member for member in view.voters if member.health.serving and not member.hosts & own_hosts]
    if foreign and view.has_quorum:
        raise Refused(
            f"{labels(foreign)} would lose the quorum",
            f"delete the stack of these members, then run etcd-resize delete"
            f" --without-snapshot. The last snapshot is {actions.stored}",
        )


def _has_quorum(gateway: Gateway) -> bool:
    try:
        return gateway.view().has_quorum
    except Unreached:
        return True  # unknown, and this is the safe answer
    except Retryable:
        return False


ASK_SECONDS = 0.2
"""How often new instances are asked how they are."""
AT_ONCE = 2
"""How many new members have an order: the one that joins, and the next one."""


def handle(services: Services, request: Request, budget: float) -> Answer:
    """The attributes to answer with. ``budget``: seconds that this run of the event may take.

    Raises Refused with the reason for the stack's events; Overtaken or Unfinished if nobody is to be answered.
    """
    deadline, stack = services.clock.monotonic() + budget, Stack(services, request.prefix)
    lock = stack.take_lock(request)
    if request.action == "Delete" and not lock.state.members:
        return {}
    try:
        event = ClusterEvent(Actions(stack, request, deadline))
        if request.action != "Delete":
            return event.reach_list()
        if stack.settings.endpoints and event.has_others():  # the cluster stays, without this stack's members
            event.resize(HEALTH_PATIENCE)
        else:
            delete_cluster(event.actions)
    except Refused:
        lock.end()
        raise
    return {}


class ClusterEvent:
    """One event that holds the lock."""

    def __init__(self, actions: Actions) -> None:
        self.actions, self._stack, self._request = actions, actions.stack, actions.request
        self._services, self._settings = self._stack.services, self._stack.settings
        self._asked_at = float("-inf")
        self._silent: list[Identity] = []
        """Members that were not in the cluster at the last look, or were not healthy."""
        self._rollback = False

    def has_others(self) -> bool:
        """Whether an existing cluster may have members that are not of this stack. None are left after a migration."""
        state = self._stack.state
        try:
            view = self._stack.gateway(state).view()
        except Retryable:
            return True  # unknown, and this is the safe answer
        return not view.has_quorum or any(not member.hosts & state.quotas.keys() for member in view.members)

    def reach_list(self) -> Answer:
        """Let the members of the list join, and the others leave. This is for a Create, an Update and a rollback.

        Nothing refuses a rollback. A member that cannot be brought back in time stays out, and the health report tells
        of it. CloudFormation terminates instances next, so EC2 then protects those of members that may still vote, also
        with ProtectMachines=false.
        """
        state, now = self._stack.state, tuple(map(str, self._listed))
        if state.recovery.unfinished:  # so this is a rollback. The command that stopped the members goes on
            logger.warning("the rollback leaves the cluster as it is: it has not begun anew yet")
            return self._answer()
        shrinks = {*now} < {str(managed.listed) for managed in state.members}
        # the list before the last one may also be a smaller one that somebody wants, and that may be refused. With an
        # instance whose member has left, it is a rollback: after a success, CloudFormation deletes such an instance
        self._rollback = state.accepted[:1] == (now,) or (now in state.accepted and not shrinks)
        if state.accepted[:1] == (now,) and state.settled and not state.others:
            self.actions.loop(None).carry_out(resize.plan_protection(self._target(0), Progress()))
            self._stack.lock.write(replace(self._stack.state, settled=True, digest=self._digest))
        else:
            self._resize_or_roll_back(now)
        change_authority(self.actions)
        return self._answer()

    def _resize_or_roll_back(self, now: tuple[str, ...]) -> None:
        try:
            self.resize(HEALTH_PATIENCE if self._rollback else self._settings.timeout)
        except Refused as reason:
            if not self._rollback:
                raise
            leaving = [
                managed.listed for managed in self._stack.state.members if str(managed.listed) not in now
            ]
            if not self._settings.protect:
                self._keep(leaving, reason)
            logger.warning("the rollback leaves the cluster as it is: %s", reason)
            # the health report then says which members are not those of the stack
            state = self._stack.state
            accepted = (now, *(text for text in state.accepted if text != now))[:2]
            self._stack.lock.write(replace(state, accepted=accepted, settled=False))

    def _keep(self, leaving: Sequence[DesiredMember], reason: Refused) -> None:
        """Protect the instances that CloudFormation terminates next. They may have the only data."""
        try:
            self.actions.loop(None).carry_out([Protect(desired.instance) for desired in leaving])
        except (Refused, Retryable) as problem:
            names = ", ".join(desired.name for desired in leaving)
            raise Refused(f"{reason}; {names} may still vote", f"fix this, then run {REPAIR}") from problem

    @cached_property
    def _listed(self) -> tuple[DesiredMember, ...]:
        """The members that the stack wants; none if the stack is deleted."""
        properties = self._request.properties
        members = properties.members if isinstance(properties, ClusterProperties) else ()
        return tuple(
            desired.of(self._stack.cluster, tls=self._settings.trust is not None) for desired in members
        )

    @property
    def _digest(self) -> str:
        properties = self._request.properties
        return properties.digest if isinstance(properties, ClusterProperties) else ""

    # --- the members ---

    def resize(self, patience: float) -> None:
        """Add and remove members until the list is reached, and write that down.

        ``patience``: how many seconds new instances may take, from the first run of the event on.
        """
        patience -= self._services.clock.time() - self._stack.state.turn.since
        if (named := takeover.with_instances(self._stack.state, self._listed)) != self._stack.state:
            self._stack.lock.write(named)
        self.actions.wait_for_others()
        first = (desired.identity.client_url for desired in self._listed[:1])  # of a new cluster
        gateway = self._stack.gateway(self._stack.state, *first)
        loop = self.actions.loop(gateway)
        try:
            observed = self.actions.run(
                loop,
                lambda: self._look(gateway),
                lambda observed, progress: resize.plan_list(self._target(patience), observed, progress),
            )
        except OutOfTime:
            raise
        except GaveUp as reason:
            raise Refused(reason.problem.text + self._last_line(), reason.problem.remedy) from reason
        if observed.view:  # None if there is no cluster
            revoke(self._stack, gateway, observed.view)
            self._accept(observed.view)
        self.actions.wait_until_free(loop.progress.released)

    def _target(self, patience: float) -> Desired:
        state = self._stack.state
        # release 0.2 did not protect instances from being stopped, so its members are protected once more
        rejoins = state.has_data and not state.accepted and self._settings.protect
        return Desired(
            self._listed,
            own_members=tuple(managed.listed for managed in state.members),
            before=len(state.accepted[0]) if state.accepted else 0,
            patience=patience,
            stabilization=self._settings.stabilization,
            protect=self._settings.protect,
            protected=frozenset(
                managed.instance for managed in state.members if managed.protected and not rejoins
            ),
            # in a recovery, the members come back with the data that they had, even if it fills their quota
            quota=float("inf") if state.recovery.unfinished else self._smallest_quota,
            quotas=state.quotas,
            rollback=self._rollback,
        )

    @cached_property
    def _smallest_quota(self) -> int:
        """The largest database that each member of the list can have that is not in the cluster.

        After a rollback, these can be old instances, with a smaller quota than the stack has now.
        """
        state = self._stack.state
        returning = [
            ManagedMember(desired, settings=record.settings).quota
            for desired in self._listed
            if desired.identity.address not in state.quotas
            and (record := self._services.state_store.member(desired.identity))
        ]
        return min([self._settings.quota, *returning])

    def _look(self, gateway: Gateway) -> Observed:
        """The cluster, and what the instances say whose members are not in it, or are not healthy yet."""
        now = self._services.clock.monotonic()
        due = now - self._asked_at >= ASK_SECONDS
        # an instance that is ready has nothing new to say until it is its turn
        identities = [
            since
            for number, since in enumerate(self._silent)
            if number < AT_ONCE or self.actions.statuses[since].state != READY
        ]
        view = self._view(gateway, identities if due else ())
        members = {desired.identity: view and view.at(desired.identity.peer_url) for desired in self._listed}
        silent = [
            identity
            for identity, member in members.items()
            if not member or (member.is_learner and not member.health.serving)
        ]
        silent.sort(key=lambda desired: not members[desired])  # a learner first
        # what an instance said while its member was healthy is too old
        unheard = (
            silent if due and view is None else [desired for desired in silent if desired not in self._silent]
        )
        self.actions.statuses |= self._services.members.ask(unheard)
        self._silent, self._asked_at = silent, now if due else self._asked_at
        return Observed(view, self.actions.statuses)

    def _view(self, gateway: Gateway, identities: Iterable[Identity]) -> ClusterView | None:
        """The stack's cluster; None as long as it has not started.

        ``identities``: the instances that are asked at the same time.
        """
        state = self._stack.state
        try:
            view, statuses = gateway.look(identities)
        except Unreached:
            raise
        except Retryable:
            if state.cluster_id or self._settings.endpoints:
                raise
            return None
        self.actions.statuses |= statuses
        if not state.cluster_id:
            self._stack.lock.write(replace(state, cluster_id=view.cluster_id))
        elif state.cluster_id != view.cluster_id:
            raise Refused(
                f"the endpoints belong to the cluster {hex_id(view.cluster_id)}, but {self._stack.cluster} is"
                f" {hex_id(state.cluster_id)}",
                "correct ExistingEndpoints",
            )
        return view

    def _last_line(self) -> str:
        """What the console says of an instance that never answered. Nothing else can tell why."""
        silent = [
            desired
            for desired in self._listed
            if self.actions.statuses.get(desired.identity, InstanceStatus("")).state == SILENT
        ]
        lines = [
            (desired.name, self._services.instances.last_line(desired.instance)) for desired in silent[:1]
        ]
        return "".join(f"; the last line of {name}'s console is: {line}" for name, line in lines if line)

    def _accept(self, view: ClusterView) -> None:
        """Write down that the list is reached, and forget the members that have left."""
        state, now = self._stack.state, tuple(map(str, self._listed))
        self._stack.lock.write(
            replace(
                state,
                members=tuple(managed for managed in state.members if view.at(managed.identity.peer_url)),
                accepted=(now, *(text for text in state.accepted if text != now))[:2],
                answer=tuple(response.attributes(view).items()),
                settled=True,
                digest=self._digest,
            )
        )

    # --- the answer ---

    def _answer(self) -> Answer:
        """The cluster as it was when the list was reached, and which members have other settings than the stack."""
        is_named = self._is_named()
        state = self._stack.state
        attributes = {**dict(self._settings.described), "Release": PROGRAMS}
        answered = {**dict(state.answer), "Outdated": response.outdated(state, attributes)}
        if is_named:
            answered["Endpoints"] = response.by_name(state, self._settings.domain)
        return answered

    def _is_named(self) -> bool:
        """Whether DNS knows the members, and every member's certificate has its names."""
        domain = self._settings.domain
        try:
            return name_members(self._stack) and bool(domain) and self._services.members.resolves(domain)
        except Retryable as reason:  # the members are right, so this must not roll the update back
            logger.warning("the outputs have addresses until the next update: %s", reason)
            return False
