"""Decide which leases a restore revokes, and summarize the restored data. This module does no I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from etcd_resize.model.membership import HEALTH_KEY
from etcd_resize.model.recovery_preview import (
    LEASES_AUTO,
    LEASES_REVOKE,
    MAX_LOCK_TTL_SECONDS,
    LeaseSummary,
    PrefixLeaseCount,
)
from etcd_resize.planning.users import get_key_prefix

MAX_REPORTED_PREFIXES = 1000
"""The maximum number of prefixes in a summary, because Lambda limits the size of a response."""
_PATRONI_KEY_SUFFIXES = b"/initialize", b"/config"
"""Every Patroni cluster has both of these keys under its prefix, without a lease."""


@dataclass(frozen=True)
class LeaseRevocation:
    """The leases and keys to remove from a snapshot, and a summary of the result."""

    leases: frozenset[int]
    keys: tuple[bytes, ...]
    summary: LeaseSummary


def select_leases_to_revoke(lease_ttls: Mapping[int, int], policy: str) -> frozenset[int]:
    """Return the IDs of the leases that the policy revokes.

    ``lease_ttls`` maps each lease ID to its TTL in seconds. ``policy`` is one of ``LEASE_POLICIES``.
    """
    max_ttl = {LEASES_AUTO: MAX_LOCK_TTL_SECONDS, LEASES_REVOKE: float("inf")}.get(policy, -1)
    return frozenset(lease for lease, seconds in lease_ttls.items() if seconds <= max_ttl)


def plan_lease_revocation(
    lease_ttls: Mapping[int, int], changes: Iterable[tuple[bytes, bytes | None, int]], policy: str
) -> LeaseRevocation:
    """Determine which leases and attached keys to remove from a snapshot, and summarize its leases.

    ``changes`` comes from ``snapshot_file.iter_key_changes``. Only the last revision of a key determines which
    lease the key is attached to.
    """
    lease_by_key: dict[bytes, int] = {}
    patroni_keys: set[bytes] = set()
    report_time, health_key = b"", HEALTH_KEY.encode()
    for key, value, lease in changes:
        if lease in lease_ttls:
            lease_by_key[key] = lease
        else:
            lease_by_key.pop(key, None)
        if key.endswith(_PATRONI_KEY_SUFFIXES):
            (patroni_keys.discard if value is None else patroni_keys.add)(key)
        elif key == health_key:
            report_time = value or b""
    revoked_ids = select_leases_to_revoke(lease_ttls, policy)
    leases_by_prefix = defaultdict[bytes, set[int]](set)
    for key, lease in lease_by_key.items():
        leases_by_prefix[get_key_prefix(key)].add(lease)
    prefixes = [
        PrefixLeaseCount(_format_key_prefix(prefix), len(leases & revoked_ids), len(leases - revoked_ids))
        for prefix, leases in sorted(leases_by_prefix.items(), key=lambda pair: (-len(pair[1]), pair[0]))
    ]
    scopes = {key.rpartition(b"/")[0] for key in patroni_keys}
    patroni_prefixes = sorted(
        f"{_format_key_prefix(scope)}/"
        for scope in scopes
        if all(scope + suffix in patroni_keys for suffix in _PATRONI_KEY_SUFFIXES)
    )
    summary = LeaseSummary(
        len(revoked_ids),
        len(lease_ttls) - len(revoked_ids),
        tuple(prefixes[:MAX_REPORTED_PREFIXES]),
        tuple(patroni_prefixes),
        float(report_time) if report_time.isdigit() and len(report_time) <= len("9999999999") else 0.0,
    )
    return LeaseRevocation(
        revoked_ids, tuple(key for key, lease in lease_by_key.items() if lease in revoked_ids), summary
    )


def _format_key_prefix(prefix: bytes) -> str:
    """Convert a key prefix to printable text from its first 200 bytes.

    Keys are arbitrary bytes, so control characters are escaped before they can reach a terminal.
    """
    text = prefix[:200].decode(errors="backslashreplace")
    return "".join(character if character.isprintable() else repr(character)[1:-1] for character in text)
