"""Manage the etcd users of the databases that share a cluster, and measure their space usage by key prefix.

This module does no I/O.
"""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from itertools import product
from typing import Any, TypeAlias

from etcd_resize.errors import Refused
from etcd_resize.model.formats.text import (
    QUOTE_CHARACTERS,
    describe_character,
    describe_refused_character,
    format_command,
    format_name,
    protect_operand,
)
from etcd_resize.model.probes.key_values import encode_key
from etcd_resize.model.recovery import snapshot_names

AuthCall: TypeAlias = tuple[str, Mapping[str, Any]]
KeyRange: TypeAlias = tuple[bytes, bytes]
"""A range of keys, which includes its start and excludes its end."""

ROOT = "root"
"""The name of the role that has all permissions, and of the user that etcd requires before it enables
authentication."""
ROOT_ACCESS = "everything (role root)"
"""The value with which every release lists a user that has the root role."""
RESERVED_PREFIX = "/etcd-resize/"
"""The prefix of the functions' own keys."""
USER_NAME_PATTERN = re.compile(r"[A-Za-z0-9._@-]{1,64}")
KEY_PREFIX_PATTERN = re.compile(r"[!-~]*/")
LIST_SEPARATOR_PATTERN = re.compile(r"(?<=/)[,;|]+|[,;|]+(?=/)|(?<=/):(?=/)")
ALTERNATIVES_PATTERN = re.compile(r"([^{}]*)\{([^{}]*,[^{}]*)\}([^{}]*)")
WILDCARD_PATTERN = re.compile(r"[*?]|\[.+\]|\{.*(,|\.\.).*\}")
END_OF_KEYSPACE = b"\xff" * 32
"""A key that sorts after all real keys."""


@dataclass(frozen=True)
class UserAccount:
    """An etcd user with its roles and permissions."""

    name: str
    roles: tuple[str, ...]
    writable_ranges: tuple[KeyRange, ...] = ()
    """The key ranges that the user's roles may write."""
    read_only_ranges: tuple[KeyRange, ...] = ()
    """The key ranges that the user's roles may only read, except where they overlap a writable range."""
    has_write_only_range: bool = False

    @property
    def access_description(self) -> str:
        """Return a description of the keys that the user can read or write."""
        if ROOT in self.roles:
            return ROOT_ACCESS

        descriptions = [_format_key_range(*key_range) for key_range in self.writable_ranges]
        descriptions += [
            f"{_format_key_range(*key_range)} (read-only)"
            for key_range in self.read_only_ranges
            if not any(_contains_range(writable, key_range) for writable in self.writable_ranges)
        ]
        return ", ".join(descriptions) or "nothing"


@dataclass(frozen=True)
class PrefixAccess:
    """The key prefixes that a user may access. ``parse_prefix_access`` validates them."""

    writable: tuple[str, ...]
    read_only: tuple[str, ...] = ()

    @property
    def prefixes(self) -> tuple[str, ...]:
        """Return the prefixes of both kinds, under all of which the user can read."""
        return (*self.writable, *self.read_only)

    def subtract(self, other: PrefixAccess) -> PrefixAccess:
        """Return the prefixes under which this access allows something that ``other`` does not."""
        return PrefixAccess(
            tuple(prefix for prefix in self.writable if not prefix.startswith(other.writable)),
            tuple(prefix for prefix in self.read_only if not prefix.startswith(other.prefixes)),
        )

    def merge(self, other: PrefixAccess) -> PrefixAccess:
        """Return the access that allows everything that this one or ``other`` allows."""
        missing = other.subtract(self)
        writable = (*self.writable, *missing.writable)
        read_only = (*self.read_only, *missing.read_only)
        return PrefixAccess(
            writable, tuple(prefix for prefix in read_only if not prefix.startswith(writable))
        )


def parse_prefix_access(
    writable: Sequence[str], read_only: Sequence[str], granted: Collection[str] = ()
) -> PrefixAccess:
    """Validate the prefixes of a user, and drop the duplicates. The ``granted`` prefixes may keep their spelling.

    Raise Refused if there is no prefix, if one is invalid, or if a read-only prefix would in fact be writable.
    """
    if not writable and not read_only:
        raise Refused("the user would have no permissions", "give it --prefix or --read-prefix")

    for option, prefixes in (("--prefix", writable), ("--read-prefix", read_only)):
        for prefix in prefixes:
            if prefix not in granted:
                _check_prefix_is_no_list(prefix, option)
                _check_prefix_syntax(prefix)
                _check_prefix_is_no_pattern(prefix, option)

    for read_prefix, prefix in product(read_only, writable):
        if read_prefix.startswith(prefix):
            raise Refused(
                f"the keys under {read_prefix} cannot be read-only, because the prefix {prefix} makes them writable",
                "omit this --read-prefix, or choose a --prefix that does not contain it",
            )

    return PrefixAccess(tuple(dict.fromkeys(writable)), tuple(dict.fromkeys(read_only)))


def build_account_queries(users: Sequence[str], roles: Sequence[str]) -> list[AuthCall]:
    """Build the calls to etcd's Auth service that read the given users and roles.

    Pass the responses to ``parse_accounts``.
    """
    return [
        *(("UserGet", {"name": user}) for user in users),
        *(("RoleGet", {"role": role}) for role in roles),
    ]


def parse_accounts(
    users: Sequence[str], roles: Sequence[str], responses: Sequence[Mapping[str, Any]]
) -> list[UserAccount]:
    """Build a ``UserAccount`` for each user from etcd's ``UserGet`` and ``RoleGet`` responses.

    The responses must be in the order of the calls from ``build_account_queries``.
    """
    permissions_by_role = {
        role: response.get("perm", ()) for role, response in zip(roles, responses[len(users) :], strict=True)
    }
    return [
        _parse_account(user, response.get("roles", ()), permissions_by_role)
        for user, response in zip(users, responses, strict=False)
    ]


def _parse_account(
    name: str, roles: Sequence[str], permissions_by_role: Mapping[str, Sequence[Mapping[str, str]]]
) -> UserAccount:
    """Build the account of a user from the permissions of its roles."""
    writable: list[KeyRange] = []
    read_only: list[KeyRange] = []
    has_write_only_range = False
    for role in roles:
        for permission in permissions_by_role.get(role, ()):
            # Protobuf's JSON format omits the type READ, because that is the default.
            ranges = read_only if permission.get("permType", "READ") == "READ" else writable
            ranges.append(_parse_key_range(permission))
            has_write_only_range |= permission.get("permType") == "WRITE"

    return UserAccount(name, tuple(roles), tuple(writable), tuple(read_only), has_write_only_range)


def _parse_key_range(permission: Mapping[str, str]) -> tuple[bytes, bytes]:
    """Return the start and the exclusive end of the key range that a permission covers."""
    start, end = (b64decode(permission.get(name, "")) for name in ("key", "rangeEnd"))
    return start, {b"": start + b"\0", b"\0": END_OF_KEYSPACE}.get(end, end)


def _format_key_range(start: bytes, end: bytes) -> str:
    text = format_name(start)
    if end == END_OF_KEYSPACE:
        return "all keys" if start <= b"\0" else f"all keys from {text}"
    return text if end in {_compute_prefix_end(start), start + b"\0"} else f"{text} to {format_name(end)}"


def _compute_prefix_end(prefix: bytes) -> bytes:
    """Return the first key that sorts after all keys that start with ``prefix``."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes([stripped[-1] + 1]) if stripped else END_OF_KEYSPACE


def _compute_prefix_range(prefix: str) -> KeyRange:
    """Return the range of the keys that start with ``prefix``."""
    return prefix.encode(), _compute_prefix_end(prefix.encode())


def _contains_range(outer: KeyRange, inner: KeyRange) -> bool:
    return outer[0] <= inner[0] and inner[1] <= outer[1]


def _overlaps_range(first: KeyRange, second: KeyRange) -> bool:
    return first[0] < second[1] and second[0] < first[1]


def describe_invalid_name(name: str, pattern: re.Pattern[str]) -> str:
    """Say that the name of a user or a client does not match its pattern, and name the character that is the cause."""
    character = describe_refused_character(name, pattern.pattern)
    return f"the name {name!r} is not valid" + (f", because it has {character}" if character else "")


def plan_add_user(
    name: str,
    access: PrefixAccess | None,
    password: str,
    existing: Collection[UserAccount],
    roles: Collection[str],
    reserved_names: Collection[str],
) -> tuple[list[AuthCall], list[str]]:
    """Return the calls to etcd's Auth service that add a user with access to some key prefixes.

    The second result lists the other users that can already access keys under those prefixes.

    If ``access`` is None, the user gets the root role. ``roles`` contains the names of all existing roles.
    ``reserved_names`` contains the user names of the functions and the members.

    Raise Refused if the name or a prefix cannot be used.
    """
    if not USER_NAME_PATTERN.fullmatch(name):
        raise Refused(
            describe_invalid_name(name, USER_NAME_PATTERN),
            "it must be up to 64 letters, digits, or any of . _ @ -, like orders",
        )
    if name in reserved_names:
        raise Refused(f"the cluster itself uses the name {name}", "choose another one")
    if any(account.name == name for account in existing):
        change = f", or replace its prefixes with {format_change_command(name, access)}" if access else ""
        raise Refused(f"the user {name} exists", f"choose another name{change}")

    add_call: AuthCall = ("UserAdd", {"name": name, "password": password})
    if access is None:
        return [add_call, ("UserGrantRole", {"user": name, "role": ROOT})], []

    if name in roles:
        raise Refused(f"etcd has a role {name}, which other users may have", "choose another name")

    other_users = _check_new_prefixes(access, existing)
    calls = [
        add_call,
        ("RoleAdd", {"name": name}),
        *(_build_grant_call(name, "READWRITE", prefix) for prefix in access.writable),
        *(_build_grant_call(name, "READ", prefix) for prefix in access.read_only),
        ("UserGrantRole", {"user": name, "role": name}),
    ]
    return calls, other_users


def format_change_command(name: str, access: PrefixAccess) -> str:
    """Format the command that gives a user exactly these prefixes."""
    options = _format_prefix_options("--prefix", access.writable)
    options += _format_prefix_options("--read-prefix", access.read_only)
    words = [*options, *protect_operand(name)] if name.startswith("-") else [name, *options]
    return format_command("etcd-resize", "user", "change", *words)


def _check_new_prefixes(access: PrefixAccess, others: Collection[UserAccount]) -> list[str]:
    """Raise Refused if a writable prefix is taken. Return the other users that can access keys under the prefixes."""
    functions_account = UserAccount("the functions", (), (_compute_prefix_range(RESERVED_PREFIX),))
    accounts = [*others, functions_account]
    for prefix in access.writable:
        _check_prefix_is_free(prefix, accounts)

    return _find_users_with_access(access.prefixes, accounts)


def get_changeable_access(
    name: str, existing: Collection[UserAccount], reserved_names: Collection[str]
) -> PrefixAccess:
    """Return the prefixes of a user. Raise Refused unless it has only a role like those of ``plan_add_user``."""
    account = next((account for account in existing if account.name == name), None)
    if account is None:
        raise Refused(f"there is no user {format_name(name)}", "run etcd-resize user list")

    shown = format_name(name)
    if name in reserved_names:
        raise Refused(
            f"the cluster itself uses the user {shown}, so it cannot be changed", "name another one"
        )
    if ROOT in account.roles:
        raise Refused(
            f"{shown} is an administrator, which has no prefixes", "add another user for the prefixes"
        )

    remedy = "change its permissions with etcdctl"
    if sharers := [other.name for other in existing if other.name != name and name in other.roles]:
        raise Refused(f"the role {shown} also belongs to {', '.join(map(format_name, sharers))}", remedy)

    access = PrefixAccess(
        _select_prefixes(account.writable_ranges), _select_prefixes(account.read_only_ranges)
    )
    has_only_prefixes = len(access.prefixes) == len(account.writable_ranges) + len(account.read_only_ranges)
    if account.roles != (name,) or account.has_write_only_range or not has_only_prefixes:
        raise Refused(f"the roles of {shown} are not as etcd-resize user add makes them", remedy)
    return access


def _select_prefixes(ranges: Iterable[KeyRange]) -> tuple[str, ...]:
    """Return the prefix of each key range that covers exactly one valid prefix."""
    starts = [start.decode(errors="replace") for start, end in ranges if end == _compute_prefix_end(start)]
    return tuple(filter(KEY_PREFIX_PATTERN.fullmatch, starts))


def plan_change_user(
    name: str, old: PrefixAccess, new: PrefixAccess, existing: Collection[UserAccount]
) -> tuple[list[AuthCall], list[str]]:
    """Return the calls to etcd's Auth service that replace a user's prefixes, and the users that share the added ones.

    The access that stays is never interrupted: the writable prefixes are granted first, and the revocations come last.
    A grant replaces the permission for the same prefix. Raise Refused if an added prefix is taken.
    """
    others = [account for account in existing if account.name != name]
    other_users = _check_new_prefixes(new.subtract(old), others)

    calls = [
        *(
            _build_grant_call(name, "READWRITE", prefix)
            for prefix in new.writable
            if prefix not in old.writable
        ),
        *(_build_grant_call(name, "READ", prefix) for prefix in new.read_only if prefix not in old.read_only),
        *(_build_revoke_call(name, prefix) for prefix in old.prefixes if prefix not in new.prefixes),
    ]
    return calls, other_users


def _build_revoke_call(role: str, prefix: str) -> AuthCall:
    """Build the call that revokes a role's permission for a prefix."""
    start, end = _compute_prefix_range(prefix)
    # Unlike those of a grant, these fields are text in the client library's protocol.
    return "RoleRevokePermission", {"role": role, "key": start.decode(), "rangeEnd": end.decode()}


def _build_grant_call(role: str, permission_type: str, prefix: str) -> AuthCall:
    """Build the call that grants a role access to the keys under a prefix."""
    start, end = _compute_prefix_range(prefix)
    permission = {"permType": permission_type, "key": encode_key(start), "rangeEnd": encode_key(end)}
    return "RoleGrantPermission", {"name": role, "perm": permission}


def _format_prefix_options(option: str, prefixes: Iterable[str]) -> list[str]:
    """Return the words that pass each of the prefixes to an option of the command."""
    words = []
    for prefix in prefixes:
        words += [f"{option}={prefix}"] if prefix.startswith("-") else [option, prefix]
    return words


def _check_prefix_is_no_list(prefix: str, option: str) -> None:
    """Raise Refused if the value of an option looks like a list, which etcd would take literally."""
    if alternatives := ALTERNATIVES_PATTERN.fullmatch(prefix):
        head, choices, tail = alternatives.groups()
        items = [f"{head}{choice}{tail}" for choice in choices.split(",")]
    else:
        items = LIST_SEPARATOR_PATTERN.split(prefix)

    paths = [item.strip().removesuffix("/") + "/" for item in items if item.strip()]
    if len(paths) > 1:
        raise Refused(
            f"the prefix {prefix!r} looks like a list, but would be a single prefix",
            f"repeat the option, like {format_command(*_format_prefix_options(option, paths))}",
        )


def _check_prefix_is_no_pattern(prefix: str, option: str) -> None:
    """Raise Refused if the value of an option has a wildcard, which etcd would take literally."""
    if wildcard := WILDCARD_PATTERN.search(prefix):
        parent = prefix[: wildcard.start()].rpartition("/")[0] or "/service/orders"
        example = format_command(*_format_prefix_options(option, [f"{parent}/"]))
        raise Refused(
            f"the prefix {prefix!r} looks like a pattern, but etcd would take it literally",
            f"give a plain path, which covers all keys under it, like {example}",
        )


def _check_prefix_syntax(prefix: str) -> None:
    """Raise Refused unless the prefix is printable ASCII text without spaces that ends with a slash."""
    if not prefix:
        raise Refused("the prefix is empty, which would be all keys", "choose one like /service/orders/")
    if character := describe_refused_character(prefix, KEY_PREFIX_PATTERN.pattern):
        raise Refused(
            f"the prefix {prefix!r} is not valid, because it has {character}",
            "it must be a path without spaces, in printable ASCII, like /service/orders/",
        )

    # Such a character was hardly meant as a part of the keys, so appending a slash would grant the wrong ones.
    if stray := re.search(rf"^[{QUOTE_CHARACTERS}`<]|[^\w/-]$", prefix):
        position = "begins" if stray.start() == 0 else "ends"
        raise Refused(
            f"the prefix {prefix!r} {position} with {describe_character(stray[0])}, which would be a part of the keys",
            "give only the path, and end it with a slash, like /service/orders/",
        )
    if not prefix.endswith("/"):
        shown = format_name(prefix)
        raise Refused(
            f"the prefix {shown} would also match the keys of {shown}2",
            f"end it with a slash, like {format_command(f'{prefix}/')}",
        )


def _check_prefix_is_free(prefix: str, accounts: Collection[UserAccount]) -> None:
    """Raise Refused if a writable prefix contains a whole key range that another user can write."""
    prefix_range = _compute_prefix_range(prefix)
    owners = sorted(
        account.name
        for account in accounts
        if any(_contains_range(prefix_range, key_range) for key_range in account.writable_ranges)
    )
    if owners:
        raise Refused(
            f"the prefix {prefix} contains keys of {', '.join(owners)}",
            "choose another one, or use --read-prefix if the user only reads them",
        )


def _find_users_with_access(prefixes: Iterable[str], accounts: Collection[UserAccount]) -> list[str]:
    """Return the names of the users that can read or write a key under one of the prefixes."""
    names = {
        account.name
        for account, prefix_range in product(accounts, map(_compute_prefix_range, prefixes))
        for key_range in (*account.writable_ranges, *account.read_only_ranges)
        if _overlaps_range(prefix_range, key_range)
    }
    return sorted(names)


def encode_key_ranges(ranges: Iterable[tuple[bytes, bytes]]) -> list[tuple[str, str]]:
    """Encode key ranges in base64, as ``EtcdClient.first_keys`` expects them."""
    return [(encode_key(start), encode_key(end)) for start, end in ranges]


def find_root_only_key_ranges(existing: Collection[UserAccount]) -> list[tuple[str, str]]:
    """Return the key ranges that only users with the root role can write, with their bounds in base64.

    A read-only user does not count, because the application that writes these keys may still lack a user.

    The keys under ``RESERVED_PREFIX`` are left out. Pass the result to ``EtcdClient.first_keys``.
    """
    owned = [
        _compute_prefix_range(RESERVED_PREFIX),
        *(key_range for account in existing for key_range in account.writable_ranges),
    ]
    ranges = []
    gap_start = b"\0"
    for start, end in sorted([*owned, (END_OF_KEYSPACE, END_OF_KEYSPACE)]):
        if gap_start < start:
            ranges.append((encode_key(gap_start), encode_key(start)))
        gap_start = max(gap_start, end)
    return ranges


def get_prefix_and_remaining_range(key: str, end: str) -> tuple[str, tuple[str, str]]:
    """Return the first two levels of an etcd key, and the range of keys that follow all keys with that prefix.

    A caller can thus list all prefixes by reading only one key of each. The range ends at ``end``. ``key``, ``end``
    and the returned range are in base64. The prefix is plain text, such as ``/service/orders/``.

    If the key has fewer than two levels, the whole key takes the place of the prefix.
    """
    decoded_key = b64decode(key)
    prefix = get_key_prefix(decoded_key)
    has_two_levels = prefix.strip(b"/").count(b"/") == 1
    skipped, next_key = (
        (prefix, _compute_prefix_end(prefix)) if has_two_levels else (decoded_key, decoded_key + b"\0")
    )
    return skipped.decode(errors="backslashreplace"), (encode_key(next_key), end)


def plan_remove_user(
    name: str, existing: Collection[UserAccount], roles: Collection[str], reserved_names: Collection[str]
) -> list[AuthCall]:
    """Return the calls to etcd's Auth service that remove a user and the role of the same name.

    The role is kept if another user has it. Raise Refused if the user does not exist, or if its name is reserved.
    """
    if name in reserved_names:
        raise Refused(f"the cluster itself uses the user {name}, so it cannot be removed", "name another one")
    if all(account.name != name for account in existing):
        raise Refused(f"there is no user {name}", "run etcd-resize user list")
    roles_of_others = {role for account in existing if account.name != name for role in account.roles}
    calls: list[AuthCall] = [("UserDelete", {"name": name})]
    return [*calls, ("RoleDelete", {"role": name})] if name in set(roles) - roles_of_others else calls


def plan_ensure_root_user(name: str, password: str, existing: Collection[UserAccount]) -> list[AuthCall]:
    """Return the calls to etcd's Auth service that create a missing user and grant it the root role.

    An existing user keeps its password. The result is empty if the user already has the root role.
    """
    account = next((account for account in existing if account.name == name), None)
    calls: list[AuthCall] = [] if account else [("UserAdd", {"name": name, "password": password})]
    if not account or ROOT not in account.roles:
        calls.append(("UserGrantRole", {"user": name, "role": ROOT}))
    return calls


TWO_LEVEL_PREFIX_PATTERN = re.compile(rb"/?(?:[^/]*/){0,2}")
GROWTH_PERIOD = timedelta(days=1)
"""Growth is measured against a snapshot that is at least this much older than the newest, or otherwise against the
oldest snapshot."""


@dataclass(slots=True)
class PrefixUsage:
    """The space that the keys under one prefix use."""

    keys: int = 0
    revisions: int = 0
    """The number of revisions, including the old ones that etcd keeps until the next compaction."""
    size: int = 0
    """The total size of all these revisions, in bytes."""


def get_key_prefix(key: bytes) -> bytes:
    """Return the first two levels of a key, such as ``/service/orders/``."""
    return TWO_LEVEL_PREFIX_PATTERN.match(key)[0]  # type: ignore[index] # it matches every key


def compute_usage_by_prefix(revisions: Iterable[tuple[bytes, int, bool]]) -> dict[str, PrefixUsage]:
    """Compute the space usage of each key prefix. ``revisions`` comes from ``snapshot_file.iter_revision_sizes``."""
    usages = dict[bytes, PrefixUsage]()
    live_keys = set[bytes]()
    for key, size, is_deletion in revisions:
        if not key:  # A restore bumps the revision with an entry that has no key.
            continue

        usage = usages.setdefault(get_key_prefix(key), PrefixUsage())
        usage.revisions += 1
        usage.size += size

        if is_deletion:
            usage.keys -= key in live_keys
            live_keys.discard(key)
        elif key not in live_keys:
            usage.keys += 1
            live_keys.add(key)

    return {prefix.decode(errors="backslashreplace"): usage for prefix, usage in usages.items()}


def build_usage_rows(
    current: Mapping[str, PrefixUsage], earlier: Mapping[str, PrefixUsage]
) -> list[tuple[str, int, int, int, int]]:
    """Build a table row for each prefix, largest first: prefix, keys, revisions, size and growth in size."""
    no_usage = PrefixUsage()
    table = [
        (prefix, usage.keys, usage.revisions, usage.size, usage.size - earlier.get(prefix, no_usage).size)
        for prefix, usage in {**dict.fromkeys(earlier, no_usage), **current}.items()
    ]
    return sorted(table, key=lambda row: row[3], reverse=True)


def select_snapshots_to_measure_growth(uris: Iterable[str]) -> list[tuple[datetime, str]]:
    """Return the time and URI of the newest snapshot, followed by those of an older baseline snapshot.

    The baseline is the newest snapshot that is at least ``GROWTH_PERIOD`` older, or otherwise the oldest snapshot.
    The list is shorter if there are fewer than two snapshots.

    ``uris`` must be sorted oldest first. The snapshots after a final snapshot belong to a different cluster, and
    are not compared with those before it.
    """
    snapshots = list[tuple[datetime, str]]()
    previous_was_final = False
    for uri in uris:
        if name := snapshot_names.parse_name(uri):
            if previous_was_final:
                snapshots = []
            snapshots.append((name.time, uri))
            previous_was_final = name.is_final
    earlier = snapshots[:-1]
    newest = snapshots[-1:]
    old_enough = [(time, uri) for time, uri in earlier if newest[0][0] - time >= GROWTH_PERIOD]
    return [*newest, *(old_enough[-1:] or earlier[:1])]


CERTIFICATE_USER = "etcd-resize"
"""The etcd user that the common name of the functions' certificate refers to."""
RESCUE_USER = "etcd-resize-rescuer"
"""A temporary user that exists only while authentication is being enabled. It disables authentication again if the
functions are locked out."""


def get_reserved_user_names(cluster: str, user: str) -> set[str]:
    """Return the user names that are reserved for the functions, the members and etcd itself.

    ``user`` is the value of the parameter EtcdUser.
    """
    return {ROOT, CERTIFICATE_USER, RESCUE_USER, f"{cluster}-member", user}


def find_restored_cluster_login_error(admins: Collection[str], user: str, *, tls: bool) -> Refused | None:
    """Return an error if the Lambda functions would lack etcd's root role after a restore, or else None.

    ``admins`` contains the snapshot's users with the root role, and is empty if authentication is disabled.
    ``user`` is the value of the parameter EtcdUser. If ``user`` is empty, etcd identifies the functions by the
    common name of their certificate.
    """
    if not admins or (user or (CERTIFICATE_USER if tls else "")) in admins:
        return None
    reason = f"its user {user} does not have the role root" if user else "it has authentication enabled"
    return Refused(
        reason,
        f"set EtcdUser and EtcdPasswordSecret to a user with the role root ({', '.join(map(format_name, admins))})",
    )
