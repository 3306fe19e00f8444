"""A certificate for each application. ``etcd-resize client`` asks ``Provider``, which alone can sign.

A certificate is written down before it is handed out, so each one can be revoked. Its key is only in the answer.
"""

from __future__ import annotations

import logging
import secrets
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any

from etcd_resize.certificates.authority import CLIENT_FILES, CertificateAuthority
from etcd_resize.errors import EtcdResizeError, Refused, Retryable
from etcd_resize.model.issued import SHARED, Clients, Issued
from etcd_resize.model.membership import ClusterView
from etcd_resize.model.plan import Certify, MoveLeader, Plan, Restart
from etcd_resize.model.serialization import from_dict, to_dict
from etcd_resize.planning import clients as decisions
from etcd_resize.planning import users
from etcd_resize.planning.housekeeping import MemberTrust, plan_authorities
from etcd_resize.planning.rules import Progress
from etcd_resize.services import Services
from etcd_resize.stack import Stack
from etcd_resize.steps import Loop
from etcd_resize.upkeep import renewal

RESTART_ATTEMPTS = 3

logger = logging.getLogger(__name__)

Reply = dict[str, Any]


@dataclass(frozen=True)
class Asked:
    """What the command asks for."""

    stack: str
    """The prefix of its stored state."""
    action: str
    name: str = ""
    check: bool = False
    """Whether ``add`` and ``renew`` only say if they would refuse."""
    proof: str = ""
    """The sha256 of the shared bundle's key. The permission to invoke the function alone must give no certificate."""
    kubernetes: bool = False
    secret: str = ""
    old: bool = False
    serial: str = ""
    """The only certificate to revoke: one that the command could not store."""
    disconnects: bool = False
    """Whether the command restarts the members next. It may do so for an earlier revocation."""


def handle(services: Services, event: Mapping[str, Any], budget: float) -> Reply:
    """``event``: see ``Asked``. A refusal is the answer ``Refused``, because an error would fire an alarm."""
    asked = from_dict(Asked, event)
    stack = Stack(services, asked.stack)
    try:
        stack.read()
        if not (authority := stack.authority):
            raise Refused(
                "a cluster without TLS has no certificates",
                "give each client a user with etcd-resize user add",
            )
        logger.info("client %s %r of %s", asked.action, asked.name, stack.prefix)
        match asked.action:
            case "add" | "renew":
                return _issue(stack, authority, asked)
            case "revoke":
                return _revoke(stack, authority, asked)
            case "disconnect":
                return _disconnect(stack, authority, budget)
            case _:
                return _list(stack, authority)
    except EtcdResizeError as reason:
        return {"Refused": reason.whole}


def _list(stack: Stack, authority: CertificateAuthority) -> Reply:
    now, clients = stack.services.clock.time(), renewal.note_shared(stack, authority)
    return {
        "Certificates": [
            {**to_dict(issued), "state": decisions.state_of(issued, authority.numbers, now)}
            for issued in clients.certificates
        ]
    }


def _issue(stack: Stack, authority: CertificateAuthority, asked: Asked) -> Reply:
    """The ``Files`` of a new certificate. For the shared bundle there are none: the bucket has the newest."""
    name, now = asked.name, stack.services.clock.time()
    if not authority.is_shared_key(asked.proof):
        raise Refused(
            "the request does not prove access to the shared bundle", "run etcd-resize client again"
        )
    if (asked.action, name) == ("renew", SHARED):
        if asked.check:
            return {"Kubernetes": False, "Secret": "", "Authentication": _read_authentication(stack)}
        renewal.note_shared(stack, authority, everywhere=True)
        return {"Kubernetes": False, "Secret": ""}

    def before(clients: Clients) -> Issued | None:
        if asked.action == "renew":
            return decisions.current(clients, name)[-1]
        reserved_names = users.own_names(stack.cluster, stack.settings.user)
        decisions.check_new(clients, name, reserved_names, kubernetes=asked.kubernetes)
        return None

    last = before(stack.services.state_store.clients(stack.prefix))
    kubernetes = last.kubernetes if last else asked.kubernetes
    if kubernetes:
        _admit(stack, name, check=asked.check)
    reply = {"Kubernetes": kubernetes, "Secret": last.secret if last else ""}
    if asked.check:
        return {**reply, "Authentication": _read_authentication(stack)}
    signed = authority.for_application(name, is_user=kubernetes)
    issued = Issued(name, signed.serial, signed.expires, authority.numbers, kubernetes, asked.secret)

    def add(clients: Clients) -> Clients:
        before(clients)  # another command may have added or revoked it
        return decisions.with_issued(clients, issued, now)

    renewal.change_clients(stack, add)
    renewal.try_copy(stack)
    files = dict(zip(CLIENT_FILES, (authority.certificate(), signed.certificate, signed.key), strict=True))
    return {**reply, "Files": files, "Serial": signed.serial, "Expires": signed.expires}


def _read_authentication(stack: Stack) -> str:
    """Return ``enabled``, ``disabled`` or ``unknown``. A certificate must also be issued while etcd is down."""
    try:
        return "enabled" if stack.gateway(stack.state).asks_for_users() else "disabled"
    except EtcdResizeError as error:
        logger.warning("cannot tell whether authentication is enabled: %s", error)
        return "unknown"


def _admit(stack: Stack, name: str, *, check: bool) -> None:
    """Add the user of Kubernetes, also if etcd does not ask for users yet. Only the role root may compact."""
    gateway = stack.gateway(stack.state)
    (listed,) = gateway.auth(("UserList", {}), changes=False)
    names = [name] if name in listed.get("users", ()) else []
    accounts = users.accounts(names, [], gateway.auth(*users.to_read(names, []), changes=False))
    for account in accounts:
        decisions.check_user(account)
    if not check and (calls := users.to_admit(name, secrets.token_hex(), accounts)):
        gateway.auth(*calls)


def _revoke(stack: Stack, authority: CertificateAuthority, asked: Asked) -> Reply:
    """``Unfinished`` says where the certificates may still work. The same request tries these places again."""
    members = [managed.identity.address for managed in stack.state.members]
    chosen = list[Issued]()

    def revoke(clients: Clients) -> Clients:
        try:
            chosen[:] = decisions.to_revoke(clients, asked.name, old=asked.old, serial=asked.serial)
        except Refused:
            has_revoked = any(issued.revoked and issued.name == asked.name for issued in clients.certificates)
            if has_revoked and (asked.disconnects or clients.uninformed or clients.uncopied):
                chosen.clear()
                return clients
            raise
        return decisions.with_revoked(clients, chosen, members, authority.revoked_count())

    renewal.change_clients(stack, revoke)
    unfinished = renewal.spread(stack, authority, is_new=bool(chosen))
    return {"Revoked": len(chosen), "Unfinished": [*map(str, unfinished)]}


def _disconnect(stack: Stack, authority: CertificateAuthority, budget: float) -> Reply:
    """Restart one member after the other, as a change of the authority does. Only that closes their connections."""
    services = stack.services
    state, version = services.state_store.state(stack.prefix)
    gateway = stack.gateway(state)
    change, restarted = renewal.AuthorityChange(stack, authority, gateway), dict[int, str]()
    attempts = Counter[int]()
    busy = Refused(
        "the members cannot restart while the stack is changed or repaired",
        "run the same command again when etcd-resize status no longer says so",
    )
    if state.recovery.unfinished or services.stacks.deployed(stack.name).status.endswith("_IN_PROGRESS"):
        raise busy

    def restart(step: Restart) -> None:
        member = step.member
        attempts[member.id] += 1
        try:
            change.restart(step)
        except Retryable as reason:
            # etcd can take longer to restart than the function waits for an answer
            if any(listed.id == member.id and listed.health.reachable for listed in gateway.view().members):
                if attempts[member.id] < RESTART_ATTEMPTS:
                    raise
                raise reason.within("open connections may remain") from reason
        restarted[member.id] = member.name

    def plan(seen: tuple[ClusterView, Mapping[int, MemberTrust]], progress: Progress) -> Plan:
        if services.state_store.state(stack.prefix)[1] != version:
            raise busy
        trusts = {member: replace(trust, trusts=member in restarted) for member, trust in seen[1].items()}
        planned = plan_authorities(seen[0], trusts, stack.settings.stabilization, progress)
        return replace(planned, goal="close all connections")

    actions: dict[type, Callable[[Any], None]] = {
        Certify: change.certify,
        Restart: restart,
        MoveLeader: lambda step: gateway.move_leader(step.leader, step.target),
    }
    clock = services.clock
    with stack.restarting(budget):
        Loop(actions, clock, clock.monotonic() + budget).run(change.look, plan)
    return {"Restarted": [*restarted.values()]}
