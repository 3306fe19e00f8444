"""Decide which leases a restore revokes, and count them by key prefix."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping

from etcd_resize.model.formats.text import escape_text
from etcd_resize.model.recovery.preview import (
    LEASES_AUTO,
    LEASES_REVOKE,
    MAX_LOCK_TTL_SECONDS,
    PrefixLeaseCount,
)
from etcd_resize.planning.access.users import get_key_prefix

MAX_NAME_BYTES = 200
"""How many bytes of a key or of a user name are shown."""
MAX_REPORTED_PREFIXES = 1000
"""The maximum number of prefixes in a summary, because Lambda limits the size of a response."""


def select_leases_to_revoke(lease_ttls: Mapping[int, int], policy: str) -> frozenset[int]:
    """Return the IDs of the leases that the policy revokes because of their TTL.

    ``lease_ttls`` maps each lease ID to its TTL in seconds. ``policy`` is one of ``LEASE_POLICIES``.
    """
    max_ttl = {LEASES_AUTO: MAX_LOCK_TTL_SECONDS, LEASES_REVOKE: float("inf")}.get(policy, -1)
    return frozenset(lease for lease, seconds in lease_ttls.items() if seconds <= max_ttl)


def count_leases_by_prefix(
    lease_by_key: Mapping[bytes, int], revoked: frozenset[int]
) -> tuple[PrefixLeaseCount, ...]:
    """Count the revoked and the kept leases under each key prefix, starting with the prefix that has the most."""
    leases_by_prefix = defaultdict[bytes, set[int]](set)
    for key, lease in lease_by_key.items():
        leases_by_prefix[get_key_prefix(key)].add(lease)
    ranked = sorted(leases_by_prefix.items(), key=lambda pair: (-len(pair[1]), pair[0]))
    return tuple(
        PrefixLeaseCount(format_printable(prefix), len(leases & revoked), len(leases - revoked))
        for prefix, leases in ranked[:MAX_REPORTED_PREFIXES]
    )


def format_printable(name: bytes) -> str:
    """Convert a key prefix or a user name to printable text from its first ``MAX_NAME_BYTES``.

    Keys are arbitrary bytes, so control characters are escaped before they can reach a terminal.
    """
    return escape_text(name[:MAX_NAME_BYTES])
