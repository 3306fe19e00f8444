"""Manage etcd's users, and enable or disable its authentication, for ``etcd-resize user``."""

from __future__ import annotations

import secrets
from contextlib import suppress

from etcd_resize.engine.services import Attributes
from etcd_resize.errors import EtcdResizeError, Refused, Retryable
from etcd_resize.maintenance.context import MaintenanceContext
from etcd_resize.model.credentials import User
from etcd_resize.model.formats.text import format_name
from etcd_resize.model.maintenance import maintenance_operations as operations
from etcd_resize.planning.access import clients, users
from etcd_resize.planning.access.users import CERTIFICATE_USER, RESCUE_USER

LOGIN_GRACE_SECONDS = 10.0
"""Patroni's clients log in within this time after authentication is enabled. No user is changed during that time,
because a change makes etcd verify the password of every pending login again, which takes 0.07 seconds of CPU time
each."""
MAX_UNOWNED_PREFIXES = 10
"""The search for key prefixes that no user can write stops after this many."""


def _read_users_and_roles(context: MaintenanceContext) -> tuple[list[users.UserAccount], list[str]]:
    """Return etcd's users with their permissions, and the names of all roles."""
    listed_users, listed_roles = context.gateway.auth(("UserList", {}), ("RoleList", {}), changes=False)
    names = listed_users.get("users", [])
    roles = listed_roles.get("roles", [])
    responses = context.gateway.auth(*users.build_account_queries(names, roles), changes=False)
    return users.parse_accounts(names, roles, responses), roles


def _get_reserved_user_names(context: MaintenanceContext) -> set[str]:
    return users.get_reserved_user_names(context.stack.cluster, context.stack.settings.user)


def list_users_and_access_gaps(context: MaintenanceContext) -> operations.UserListing:
    """List etcd's users with the keys that they can access.

    The result also says whether authentication is enabled, which key prefixes no user can write, and which clients
    have no user.
    """
    accounts, _ = _read_users_and_roles(context)
    issued = context.stack.services.state_store.read_client_certificate_registry(context.stack.prefix)
    has_kubernetes = any(context.gateway.first_keys(users.encode_key_ranges(clients.KUBERNETES_KEY_RANGES)))

    # These keys are reported under LockedOut.
    kubernetes = users.UserAccount("Kubernetes", (), clients.KUBERNETES_KEY_RANGES)
    ranges = users.find_root_only_key_ranges([*accounts, kubernetes])

    unowned = list[str]()
    while ranges and len(unowned) < MAX_UNOWNED_PREFIXES:
        keys = context.gateway.first_keys(ranges)
        remainders = [
            users.get_prefix_and_remaining_range(key, end)
            for key, (_, end) in zip(keys, ranges, strict=True)
            if key
        ]
        unowned += [prefix for prefix, _ in remainders]
        ranges = [remaining_range for _, remaining_range in remainders]

    return {
        "Authentication": "enabled" if context.gateway.asks_for_users() else "disabled",
        "Users": {account.name: account.access_description for account in accounts},
        "Unowned": sorted(unowned),
        "LockedOut": list(
            map(
                str,
                clients.find_clients_that_auth_would_lock_out(
                    issued, accounts, has_kubernetes=has_kubernetes
                ),
            )
        ),
        "AcceptsPrefixLists": True,
        "AcceptsUserChanges": True,
    }


def add_user(context: MaintenanceContext, request: operations.AddUser) -> operations.AddedUser:
    """Add an etcd user with access to one key prefix, or with the role root."""
    access = None if request.root == "yes" else users.parse_prefix_access([request.prefix], [])
    return _create_user(context, request.user, request.password, access)


def add_user_with_prefixes(
    context: MaintenanceContext, request: operations.AddUserWithPrefixes
) -> operations.AddedUser:
    """Add an etcd user with access to any number of writable and read-only key prefixes."""
    access = users.parse_prefix_access(request.prefixes, request.read_prefixes)
    return _create_user(context, request.user, request.password, access)


def _create_user(
    context: MaintenanceContext, name: str, password: str, access: users.PrefixAccess | None
) -> operations.AddedUser:
    """Create a user in etcd. Without ``access``, the user gets the role root."""
    if not password:
        raise Refused("a user needs a password", "add it with etcd-resize user add")

    accounts, roles = _read_users_and_roles(context)
    calls, other_users = users.plan_add_user(
        name, access, password, accounts, roles, _get_reserved_user_names(context)
    )
    context.gateway.auth(*calls)

    return {
        "Authentication": "enabled" if context.gateway.asks_for_users() else "disabled",
        "Others": ", ".join(map(format_name, other_users)),
    }


def change_user(context: MaintenanceContext, request: operations.ChangeUser) -> operations.ChangedUser:
    """Give an etcd user exactly the requested prefixes. Raise Refused if it would lose more than was confirmed."""
    accounts, _ = _read_users_and_roles(context)
    old = users.get_changeable_access(request.user, accounts, _get_reserved_user_names(context))
    new = users.parse_prefix_access(request.prefixes, request.read_prefixes, old.prefixes)
    calls, other_users = users.plan_change_user(request.user, old, new, accounts)
    authentication = "enabled" if context.gateway.asks_for_users() else "disabled"

    if calls and not request.dry_run:
        if set(old.subtract(new).prefixes) - set(request.confirmed_losses):
            raise Refused("the user's permissions have changed meanwhile", "run this command again")
        context.gateway.auth(*calls)

    return {
        "Authentication": authentication,
        "Others": ", ".join(map(format_name, other_users)),
        "OldPrefixes": list(old.writable),
        "OldReadPrefixes": list(old.read_only),
    }


def remove_user(context: MaintenanceContext, name: str) -> Attributes:
    """Remove an etcd user, together with the user's role."""
    accounts, roles = _read_users_and_roles(context)
    context.gateway.auth(
        *users.plan_remove_user(name, accounts, roles, _get_reserved_user_names(context) - {RESCUE_USER})
    )
    return {"Removed": name}


def enable_authentication(context: MaintenanceContext) -> operations.AuthenticationStatus:
    """Enable etcd's authentication, after creating root users for etcd and for the Lambda functions.

    If the functions then cannot log in, authentication is disabled again, and the error is raised. A temporary
    rescue user makes it possible to undo the change.
    """
    settings = context.stack.settings
    function_user = settings.user or (CERTIFICATE_USER if context.stack.can_log_in_by_certificate else "")
    if not function_user:
        condition = "with ClientCertAuth=off" if settings.tls_settings else "without TLS"
        raise Refused(f"{condition}, the functions need a user", "set EtcdUser and EtcdPasswordSecret first")
    if context.gateway.asks_for_users():
        return {"Authentication": "enabled"}

    rescuer = User(RESCUE_USER, secrets.token_hex())
    password = (
        context.stack.services.secrets.read_password(settings.secret)
        if settings.user
        else secrets.token_hex()
    )
    accounts, _ = _read_users_and_roles(context)
    calls = [
        *(
            [("UserDelete", {"name": RESCUE_USER})]
            if any(user.name == RESCUE_USER for user in accounts)
            else []
        ),
        *users.plan_ensure_root_user(RESCUE_USER, rescuer.password, ()),
        *users.plan_ensure_root_user(users.ROOT, secrets.token_hex(), accounts),
        *users.plan_ensure_root_user(function_user, password, accounts),
    ]
    context.gateway.auth(*calls)

    context.gateway.auth(("AuthEnable", {}), changes=False)  # This call is safe to repeat.
    try:
        context.gateway.auth(("UserList", {}), changes=False)
    except EtcdResizeError as error:
        context.stack.connect_to_endpoints(context.stack.state.endpoints, user=rescuer).auth(
            ("AuthDisable", {}), changes=False
        )
        raise error.with_context(
            "authentication is disabled again, because the functions could not log in"
        ) from error

    context.stack.services.clock.sleep(LOGIN_GRACE_SECONDS)
    # A leftover user is harmless, because its password is random and is not stored.
    with suppress(Retryable):
        context.gateway.auth(("UserDelete", {"name": RESCUE_USER}))
    return {"Authentication": "enabled"}


def disable_authentication(context: MaintenanceContext) -> operations.AuthenticationStatus:
    """Disable etcd's authentication, so that clients need no user. The users are kept."""
    context.gateway.auth(("AuthDisable", {}), changes=False)
    return {"Authentication": "disabled"}
