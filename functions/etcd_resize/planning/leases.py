"""Which leases a restore revokes, and what clients find in the restored data. PURE."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from etcd_resize.model.membership import HEALTH_KEY
from etcd_resize.model.outlook import AUTO, LONGEST_LOCK, REVOKE, Leased, Survey
from etcd_resize.planning.users import prefix_of

MOST_PREFIXES = 1000
"""Lambda limits the size of an answer."""
_PATRONI = b"/initialize", b"/config"
"""Each Patroni cluster has both keys under its prefix, without a lease."""


@dataclass(frozen=True)
class Revocation:
    """What is taken out of a snapshot."""

    leases: frozenset[int]
    keys: tuple[bytes, ...]
    survey: Survey


def revoked(granted: Mapping[int, int], choice: str) -> frozenset[int]:
    """The leases that go. ``granted``: the seconds of each lease, by its ID. ``choice``: one of ``LEASES``."""
    longest = {AUTO: LONGEST_LOCK, REVOKE: float("inf")}.get(choice, -1)
    return frozenset(lease for lease, seconds in granted.items() if seconds <= longest)


def plan_revocation(
    granted: Mapping[int, int], changes: Iterable[tuple[bytes, bytes | None, int]], choice: str
) -> Revocation:
    """``changes``: see ``snapshot_file.changes``. Only the last revision of a key says which lease holds it."""
    held, marks, reported, health_key = dict[bytes, int](), set[bytes](), b"", HEALTH_KEY.encode()
    for key, value, lease in changes:
        if lease in granted:
            held[key] = lease
        else:
            held.pop(key, None)
        if key.endswith(_PATRONI):
            (marks.discard if value is None else marks.add)(key)
        elif key == health_key:
            reported = value or b""
    going, by_prefix = revoked(granted, choice), defaultdict[bytes, set[int]](set)
    for key, lease in held.items():
        by_prefix[prefix_of(key)].add(lease)
    prefixes = [
        Leased(_text(prefix), len(leases & going), len(leases - going))
        for prefix, leases in sorted(by_prefix.items(), key=lambda pair: (-len(pair[1]), pair[0]))
    ]
    scopes = {key.rpartition(b"/")[0] for key in marks}
    patroni = sorted(f"{_text(scope)}/" for scope in scopes if all(scope + end in marks for end in _PATRONI))
    survey = Survey(
        len(going),
        len(granted) - len(going),
        tuple(prefixes[:MOST_PREFIXES]),
        tuple(patroni),
        float(reported) if reported.isdigit() and len(reported) <= len("9999999999") else 0.0,
    )
    return Revocation(going, tuple(key for key, lease in held.items() if lease in going), survey)


def _text(prefix: bytes) -> str:
    """Keys are any bytes, and must not control a terminal."""
    text = prefix[:200].decode(errors="backslashreplace")
    return "".join(letter if letter.isprintable() else repr(letter)[1:-1] for letter in text)
