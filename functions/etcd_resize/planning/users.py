"""The databases that share an etcd: their users, and what the keys under their prefixes take. PURE."""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, TypeAlias

from etcd_resize.errors import Refused
from etcd_resize.model import snapshot_names

Call: TypeAlias = tuple[str, Mapping[str, Any]]

ROOT = "root"
"""The role that may do everything, and the user whom etcd demands before it enables authentication."""
RESERVED = "/etcd-resize/"
"""The prefix of the functions' own keys."""
NAME = re.compile(r"[A-Za-z0-9._@-]{1,64}")
PREFIX = re.compile(r"[!-~]*/")
LAST = b"\xff" * 32
"""Behind all keys."""


@dataclass(frozen=True)
class Account:
    """A user of etcd."""

    name: str
    roles: tuple[str, ...]
    ranges: tuple[tuple[bytes, bytes], ...] = ()
    """The keys that its roles let it read or write: from the first up to the second, which is not included."""

    @property
    def described(self) -> str:
        """What it can read or write."""
        if ROOT in self.roles:
            return "everything (role root)"
        return ", ".join(_described(*keys) for keys in self.ranges) or "nothing"


def to_read(users: Sequence[str], roles: Sequence[str]) -> list[Call]:
    """The calls whose answers ``accounts`` takes."""
    return [
        *(("UserGet", {"name": user}) for user in users),
        *(("RoleGet", {"role": role}) for role in roles),
    ]


def accounts(
    users: Sequence[str], roles: Sequence[str], answers: Sequence[Mapping[str, Any]]
) -> list[Account]:
    """The users, by the answers to ``to_read``."""
    ranges = {
        role: tuple(map(_keys, answer.get("perm", ())))
        for role, answer in zip(roles, answers[len(users) :], strict=True)
    }
    return [
        Account(
            user,
            tuple(answer.get("roles", ())),
            tuple(keys for role in answer.get("roles", ()) for keys in ranges.get(role, ())),
        )
        for user, answer in zip(users, answers, strict=False)
    ]


def _keys(permission: Mapping[str, str]) -> tuple[bytes, bytes]:
    first, end = (b64decode(permission.get(name, "")) for name in ("key", "rangeEnd"))
    return first, {b"": first + b"\0", b"\0": LAST}.get(end, end)


def _described(first: bytes, end: bytes) -> str:
    if end == LAST:
        return "all keys" if first <= b"\0" else f"all keys from {first.decode(errors='replace')}"
    text = first.decode(errors="replace")
    return text if end in {_end(first), first + b"\0"} else f"{text} to {end.decode(errors='replace')}"


def _end(prefix: bytes) -> bytes:
    """The first key behind all that begin with ``prefix``."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1]) if kept else LAST


def to_add(
    name: str,
    prefix: str | None,
    password: str,
    existing: Collection[Account],
    roles: Collection[str],
    own: Collection[str],
) -> tuple[list[Call], list[str]]:
    """The calls that add a user, and who else can read its keys. Raises Refused.

    ``prefix``: None for the role root. ``roles``: the names of all roles. ``own``: the names that etcd
    takes for the functions and the members.
    """
    if not NAME.fullmatch(name):
        raise Refused(
            f"the name {name!r} is not valid",
            "it must be up to 64 letters, digits, or any of . _ @ -, like orders",
        )
    if name in own:
        raise Refused(f"the cluster itself uses the name {name}", "choose another one")
    if any(account.name == name for account in existing):
        raise Refused(
            f"the user {name} exists", f"choose another name, or run etcd-resize user remove {name} first"
        )
    added: Call = ("UserAdd", {"name": name, "password": password})
    if prefix is None:
        return [added, ("UserGrantRole", {"user": name, "role": ROOT})], []
    if name in roles:
        raise Refused(f"etcd has a role {name}, which other users may have", "choose another name")
    others = _others(prefix, existing)
    permission = {
        "permType": "READWRITE",
        "key": _text(prefix.encode()),
        "rangeEnd": _text(_end(prefix.encode())),
    }
    return [
        added,
        ("RoleAdd", {"name": name}),
        ("RoleGrantPermission", {"name": name, "perm": permission}),
        ("UserGrantRole", {"user": name, "role": name}),
    ], others


def _others(prefix: str, existing: Collection[Account]) -> list[str]:
    """The users who can read the keys under ``prefix``. Raises Refused if it is none, or has the keys of others."""
    if not prefix:
        raise Refused("the prefix is empty, which would be all keys", "choose one like /service/orders/")
    if not prefix.endswith("/"):
        raise Refused(
            f"the prefix {prefix} would also have the keys of {prefix}2",
            f"end it with a slash, like {prefix}/",
        )
    if not PREFIX.fullmatch(prefix):
        raise Refused(
            f"the prefix {prefix!r} is not valid", "it must be a path without spaces, like /service/orders/"
        )
    first, end = prefix.encode(), _end(prefix.encode())
    functions = Account("the functions", (), ((RESERVED.encode(), _end(RESERVED.encode())),))
    overlapping = [
        (account.name, first <= begin and last <= end)
        for account in (*existing, functions)
        for begin, last in account.ranges
        if first < last and begin < end
    ]
    if inside := sorted({name for name, is_inside in overlapping if is_inside}):
        raise Refused(f"the prefix {prefix} has keys of {', '.join(inside)}", "choose another one")
    return sorted({name for name, _ in overlapping})


def as_sent(ranges: Iterable[tuple[bytes, bytes]]) -> list[tuple[str, str]]:
    """Ranges of keys, as ``EtcdClient.first_keys`` takes them."""
    return [(_text(first), _text(end)) for first, end in ranges]


def unowned(existing: Collection[Account]) -> list[tuple[str, str]]:
    """The ranges of keys that only users with the role root can read, as ``EtcdClient.first_keys`` takes them."""
    owned = [
        (RESERVED.encode(), _end(RESERVED.encode())),
        *(keys for account in existing for keys in account.ranges),
    ]
    ranges, begin = [], b"\0"
    for first, end in sorted([*owned, (LAST, LAST)]):
        if begin < first:
            ranges.append((_text(begin), _text(first)))
        begin = max(begin, end)
    return ranges


def behind(key: str, end: str) -> tuple[str, tuple[str, str]]:
    """The prefix of a key, or the key itself if it has no two levels, and the range behind that up to ``end``."""
    whole = b64decode(key)
    prefix = prefix_of(whole)
    has_levels = prefix.strip(b"/").count(b"/") == 1
    shown, next_key = (prefix, _end(prefix)) if has_levels else (whole, whole + b"\0")
    return shown.decode(errors="replace"), (_text(next_key), end)


def _text(key: bytes) -> str:
    return b64encode(key).decode()


def to_remove(
    name: str, existing: Collection[Account], roles: Collection[str], own: Collection[str]
) -> list[Call]:
    """The calls that remove a user, with its role if nobody else has it. Raises Refused."""
    if name in own:
        raise Refused(f"the cluster itself uses the user {name}, so it stays", "name another one")
    if all(account.name != name for account in existing):
        raise Refused(f"there is no user {name}", "run etcd-resize user list")
    others = {role for account in existing if account.name != name for role in account.roles}
    calls: list[Call] = [("UserDelete", {"name": name})]
    return [*calls, ("RoleDelete", {"role": name})] if name in {*roles} - others else calls


def to_admit(name: str, password: str, existing: Collection[Account]) -> list[Call]:
    """The calls after which this user exists, and has the role root. One that exists keeps its password."""
    account = next((account for account in existing if account.name == name), None)
    calls: list[Call] = [] if account else [("UserAdd", {"name": name, "password": password})]
    if not account or ROOT not in account.roles:
        calls.append(("UserGrantRole", {"user": name, "role": ROOT}))
    return calls


LEVELS = re.compile(rb"/?(?:[^/]*/){0,2}")
PERIOD = timedelta(days=1)
"""The growth is that since a snapshot which is so much older, or since the oldest one."""


@dataclass(slots=True)
class Usage:
    """What the keys under a prefix take."""

    keys: int = 0
    revisions: int = 0
    """With those that etcd keeps until the next compaction."""
    size: int = 0
    """Of all these revisions, in bytes."""


def prefix_of(key: bytes) -> bytes:
    """The first two levels of a key, like ``/service/orders/``."""
    return LEVELS.match(key)[0]  # type: ignore[index] # it matches every key


def by_prefix(revisions: Iterable[tuple[bytes, int, bool]]) -> dict[str, Usage]:
    """The usage of each prefix. ``revisions``: see ``snapshot_file.revisions``."""
    usages, present = dict[bytes, Usage](), set[bytes]()
    for key, size, deletes in revisions:
        if not key:  # a restore moves the revisions on with an entry that has no key
            continue
        usage = usages.setdefault(prefix_of(key), Usage())
        usage.revisions += 1
        usage.size += size
        if deletes:
            usage.keys -= key in present
            present.discard(key)
        elif key not in present:
            usage.keys += 1
            present.add(key)
    return {prefix.decode(errors="backslashreplace"): usage for prefix, usage in usages.items()}


def rows(now: Mapping[str, Usage], earlier: Mapping[str, Usage]) -> list[tuple[str, int, int, int, int]]:
    """Prefix, keys, revisions, size, and by how much the size has grown; the largest first."""
    nothing = Usage()
    table = [
        (prefix, usage.keys, usage.revisions, usage.size, usage.size - earlier.get(prefix, nothing).size)
        for prefix, usage in {**dict.fromkeys(earlier, nothing), **now}.items()
    ]
    return sorted(table, key=lambda row: row[3], reverse=True)


def to_compare(uris: Iterable[str]) -> list[tuple[datetime, str]]:
    """The time and URI of the newest snapshot, and of the one since which the growth is measured, if there is one.

    ``uris``: the oldest first. After a cluster's last snapshot comes another cluster.
    """
    snapshots, has_ended = list[tuple[datetime, str]](), False
    for uri in uris:
        if name := snapshot_names.parse(uri):
            snapshots, has_ended = [*([] if has_ended else snapshots), (name.time, uri)], name.is_last
    earlier, newest = snapshots[:-1], snapshots[-1:]
    old = [(time, uri) for time, uri in earlier if newest[0][0] - time >= PERIOD]
    return [*newest, *(old[-1:] or earlier[:1])]


BY_CERTIFICATE = "etcd-resize"
"""The user that the functions' certificate names."""
RESCUER = "etcd-resize-rescuer"
"""A user that exists only while authentication is enabled, to disable it again if the functions are locked out."""


def own_names(cluster: str, user: str) -> set[str]:
    """The names that etcd takes for the functions and the members, and its own user. ``user``: EtcdUser."""
    return {ROOT, BY_CERTIFICATE, RESCUER, f"{cluster}-member", user}


def login_obstacle(admins: Collection[str], user: str, *, tls: bool) -> Refused | None:
    """Why the functions could not log in to an etcd that starts from a snapshot, and what to do; None if they can.

    ``admins``: the users with the role root, none if etcd asks for no users. ``user``: EtcdUser. Without it, etcd takes
    the functions for the user that their certificate names.
    """
    if not admins or (user or (BY_CERTIFICATE if tls else "")) in admins:
        return None
    reason = f"its user {user} does not have the role root" if user else "its etcd asks for users"
    return Refused(
        reason, f"set EtcdUser and EtcdPasswordSecret to a user with the role root ({', '.join(admins)})"
    )
