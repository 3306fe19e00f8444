"""etcd's users, and whether it asks for them: what ``etcd-resize user`` does."""

from __future__ import annotations

import secrets
from contextlib import suppress
from typing import Any

from etcd_resize.errors import EtcdResizeError, Refused, Retryable
from etcd_resize.model.membership import User
from etcd_resize.planning import clients, users
from etcd_resize.planning.users import BY_CERTIFICATE, RESCUER
from etcd_resize.services import Answer
from etcd_resize.upkeep.action import Maintained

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
    limit = None if of.event.get("root") == "yes" else prefix
    calls, others = users.to_add(name, limit, password, accounts, roles, _own_names(of))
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
