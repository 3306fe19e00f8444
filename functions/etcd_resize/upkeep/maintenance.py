"""The function ``ClusterMaintenance``: snapshots and defragmentation, on a schedule or by hand, and etcd's users."""

from __future__ import annotations

import logging
import os
import secrets
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from typing import Any

from etcd_resize import steps
from etcd_resize.errors import EtcdResizeError, GaveUp, InvalidRequest, Refused, Retryable
from etcd_resize.model.membership import ClusterView, Identity, Member, User
from etcd_resize.model.plan import Defragment, Disarm, Drain, MoveLeader, Plan, Snapshot
from etcd_resize.planning import clients, housekeeping, users
from etcd_resize.planning.rules import Progress
from etcd_resize.planning.users import BY_CERTIFICATE, RESCUER
from etcd_resize.services import Answer, Gateway, budget_of, real_services
from etcd_resize.stack import Stack
from etcd_resize.steps import Loop
from etcd_resize.upkeep import copies

logger = logging.getLogger(__name__)


@dataclass
class Maintained:
    """The cluster that an action maintains."""

    stack: Stack
    gateway: Gateway
    deadline: float
    """In the clock's monotonic seconds."""
    event: Mapping[str, Any]
    """The action, and what it needs."""

    def look(self) -> ClusterView:
        """The cluster now. An update may have replaced all members since the last look."""
        try:
            return self.gateway.view()
        except Retryable:
            self.gateway = self.stack.gateway(self.stack.state)
            return self.gateway.view()


def maintain(stack: Stack, event: object, budget: float) -> dict[str, Any]:
    """Do what ``{"action": …}`` asks for; the result. ``budget``: seconds that are left.

    Raises InvalidRequest for another event, and what the action raises.
    """
    asked: Mapping[str, Any] = event if isinstance(event, Mapping) else {}
    action = asked.get("action")
    if not isinstance(action, str) or action not in ACTIONS:
        raise InvalidRequest(f'the event must be {{"action": …}} with one of {", ".join(ACTIONS)}')
    state = stack.read()
    if not state.has_data:
        return {"Nothing": "the cluster is not complete yet"}
    logger.info("%s of %s", action, stack.prefix)
    gateway = stack.gateway(state)
    return ACTIONS[action](Maintained(stack, gateway, stack.services.clock.monotonic() + budget, asked))


def snapshot(of: Maintained) -> Answer:
    """Copy the data of a healthy voter into the bucket, if possible not of the leader, and then to another region."""
    answered: Answer = {}

    def take(step: Snapshot) -> None:
        comparable = housekeeping.may_pause(step.source)
        answered["Snapshot"] = steps.take(of.stack, of.gateway, step.source, comparable=comparable)
        answered["Source"] = step.source.name

    Loop({Snapshot: take}, of.stack.services.clock, of.deadline).run(of.look, housekeeping.plan_snapshot)
    copies.copy_snapshot(of.stack, answered["Snapshot"])
    return answered


def defragment(of: Maintained) -> Answer:
    """Defragment one member after the other, the leader last."""
    return Defragmentation(of, automatic=False).run()


def tidy(of: Maintained) -> Answer:
    """Defragment the members for which it is worth it, if nothing is in the way."""
    return Defragmentation(of, automatic=True).run()


@dataclass
class Defragmentation:
    """One run over the members. If it fails in the middle, the other members are as they were."""

    of: Maintained
    automatic: bool
    _sizes: dict[str, int] = field(default_factory=dict)
    """The bytes that each defragmented member had, by its name."""
    _longest: float = 0.0
    """Seconds that the slowest member needed."""
    _draining: dict[int, Identity] | None = None
    _ending: ExitStack = field(default_factory=ExitStack)
    _restarts: bool = False

    def run(self) -> Answer:
        """How many bytes each member had, and has."""
        of = self.of
        actions: dict[type, steps.Action] = {
            MoveLeader: lambda step: of.gateway.move_leader(step.leader, step.target),
            Drain: self._drain,
            Defragment: self._defragment,
            Disarm: lambda _: of.gateway.disarm(),
        }
        with self._ending:
            view = Loop(actions, of.stack.services.clock, of.deadline).run(of.look, self._plan)
        after = {member.name: member.health.db_size for member in view.members}
        changes = [f"{name} from {size} to {after[name]} bytes" for name, size in self._sizes.items()]
        return {"Defragmented": "; ".join(changes) or "none"}

    def _plan(self, view: ClusterView, progress: Progress) -> Plan:
        state = self.of.stack.state  # a resize may begin at any time, and then no member restarts
        if self._draining is None and any(map(housekeeping.pauses_long, view.voters)):
            self._draining = steps.draining(self.of.stack, view.voters)
        draining = (self._draining or {}) if state.settled else {}
        if self.automatic:
            return housekeeping.plan_tidying(
                view, progress, quotas=state.quotas, draining=draining, resizing=not state.settled
            )
        return housekeeping.plan_defragmentation(view, progress, quotas=state.quotas, draining=draining)

    def _drain(self, step: Drain) -> None:
        seconds = self._time_for(step.member)
        if not self._restarts:
            self._ending.enter_context(self.of.stack.restarting(seconds))
            self._restarts = True
        self.of.gateway.drain(step.member, (self._draining or {})[step.member.id])

    def _defragment(self, step: Defragment) -> None:
        seconds = self._time_for(step.member)
        self.of.gateway.defragment(step.member)
        self._longest = max(self._longest, seconds - self._seconds_left)
        self._sizes[step.member.name] = step.member.health.db_size

    @property
    def _seconds_left(self) -> float:
        return self.of.deadline - self.of.stack.services.clock.monotonic()

    def _time_for(self, member: Member) -> float:
        """The seconds that are left. Raises GaveUp if the slowest member needed more."""
        if self._longest > self._seconds_left:
            raise GaveUp(
                f"no time was left for {member.label}",
                f"use etcdctl defrag (done: {', '.join(self._sizes) or 'none'})",
            )
        return self._seconds_left


LOGIN_SECONDS = 10.0
"""Patroni's clients log in within this time after authentication is enabled. A change of the users makes etcd check the
password of each login in progress again, which takes 0.07 seconds of a processor."""
MOST_UNOWNED = 10
"""How many prefixes without a user are looked for."""


def _accounts(of: Maintained) -> tuple[list[users.Account], list[str]]:
    """etcd's users, and the names of all roles."""
    listed_users, listed_roles = of.gateway.auth(("UserList", {}), ("RoleList", {}), changes=False)
    names, roles = listed_users.get("users", []), listed_roles.get("roles", [])
    answers = of.gateway.auth(*users.to_read(names, roles), changes=False)
    return users.accounts(names, roles, answers), roles


def _own_names(of: Maintained) -> set[str]:
    return users.own_names(of.stack.cluster, of.stack.settings.user)


def list_users(of: Maintained) -> dict[str, Any]:
    """The users with their keys, whether etcd asks for users, prefixes that belong to none, and clients without one."""
    accounts, _ = _accounts(of)
    issued = of.stack.services.state_store.clients(of.stack.prefix)
    has_kubernetes = any(of.gateway.first_keys(users.as_sent(clients.KUBERNETES_KEYS)))
    kubernetes = users.Account("Kubernetes", (), clients.KUBERNETES_KEYS)  # ``locked_out`` names it
    ranges, unowned = users.unowned([*accounts, kubernetes]), list[str]()
    while ranges and len(unowned) < MOST_UNOWNED:
        keys = of.gateway.first_keys(ranges)
        rest = [users.behind(key, end) for key, (_, end) in zip(keys, ranges, strict=True) if key]
        unowned += [prefix for prefix, _ in rest]
        ranges = [keys_behind for _, keys_behind in rest]
    return {
        "Authentication": "enabled" if of.gateway.asks_for_users() else "disabled",
        "Users": {account.name: account.described for account in accounts},
        "Unowned": sorted(unowned),
        "LockedOut": [*map(str, clients.locked_out(issued, accounts, has_kubernetes=has_kubernetes))],
    }


def add_user(of: Maintained) -> Answer:
    """Add a user for the keys under a ``prefix``, or with ``"root": "yes"`` one who can do everything.

    The answer also names the other users who can read these keys.
    """
    name, prefix, password = (str(of.event.get(key, "")) for key in ("user", "prefix", "password"))
    if not password:
        raise Refused("a user needs a password", "add it with etcd-resize user add")
    accounts, roles = _accounts(of)
    asked = None if of.event.get("root") == "yes" else prefix
    calls, others = users.to_add(name, asked, password, accounts, roles, _own_names(of))
    of.gateway.auth(*calls)
    return {
        "Authentication": "enabled" if of.gateway.asks_for_users() else "disabled",
        "Others": ", ".join(others),
    }


def remove_user(of: Maintained) -> Answer:
    """Remove a user, and its role."""
    accounts, roles = _accounts(of)
    name = str(of.event.get("user", ""))
    of.gateway.auth(*users.to_remove(name, accounts, roles, _own_names(of) - {RESCUER}))
    return {"Removed": name}


def enable_authentication(of: Maintained) -> Answer:
    """Let etcd ask for users. If it then does not accept the functions, this is undone."""
    settings = of.stack.settings
    functions = settings.user or (BY_CERTIFICATE if settings.trust else "")
    if not functions:
        raise Refused("without TLS, the functions need a user", "set EtcdUser and EtcdPasswordSecret first")
    if of.gateway.asks_for_users():
        return {"Authentication": "enabled"}
    rescuer = User(RESCUER, secrets.token_hex())
    password = of.stack.services.secrets.secret(settings.secret) if settings.user else secrets.token_hex()
    accounts, _ = _accounts(of)
    calls = [
        *([("UserDelete", {"name": RESCUER})] if any(user.name == RESCUER for user in accounts) else []),
        *users.to_admit(RESCUER, rescuer.password, ()),
        *users.to_admit(users.ROOT, secrets.token_hex(), accounts),
        *users.to_admit(functions, password, accounts),
    ]
    of.gateway.auth(*calls)
    of.gateway.auth(("AuthEnable", {}), changes=False)  # it may be repeated
    try:
        of.gateway.auth(("UserList", {}), changes=False)
    except EtcdResizeError as problem:
        of.stack.connected(of.stack.state.endpoints, user=rescuer).auth(("AuthDisable", {}), changes=False)
        raise problem.within(
            "authentication is disabled again, because the functions were refused"
        ) from problem
    of.stack.services.clock.sleep(LOGIN_SECONDS)
    with suppress(Retryable):  # its password is random, and is not kept
        of.gateway.auth(("UserDelete", {"name": RESCUER}))
    return {"Authentication": "enabled"}


def disable_authentication(of: Maintained) -> Answer:
    """Let etcd answer clients without a user. The users stay."""
    of.gateway.auth(("AuthDisable", {}), changes=False)
    return {"Authentication": "disabled"}


ACTIONS: dict[str, Callable[[Maintained], dict[str, Any]]] = {
    "snapshot": snapshot,
    "defragment": defragment,
    "tidy": tidy,
    "upkeep": lambda of: {**snapshot(of), **tidy(of)},
    "list-users": list_users,
    "add-user": add_user,
    "remove-user": remove_user,
    "enable-auth": enable_authentication,
    "disable-auth": disable_authentication,
}
"""``upkeep`` is for the schedule: first a snapshot, then the defragmentation."""


def handler(event: object, context: Any) -> dict[str, Any]:
    """Lambda's entry point: ``{"action": "snapshot"}`` or ``{"action": "defragment"}``."""
    return maintain(Stack(real_services(), os.environ["STATE_PREFIX"]), event, budget_of(context))
