"""Decide which keys ``etcd-resize restore --prefix`` writes, and whether the cluster has room for them."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from etcd_resize.errors import Refused, Retryable
from etcd_resize.model.formats.text import format_name
from etcd_resize.model.membership import (
    NOSPACE_ALARM,
    ClusterView,
)
from etcd_resize.model.probes.key_values import GuardedWrite, LiveKey
from etcd_resize.model.recovery.prefix_restore import (
    Batch,
    KeyCategory,
    KeyTally,
    RecordedTime,
    RevisionRange,
)
from etcd_resize.planning.access.users import RESERVED_PREFIX
from etcd_resize.planning.recovery import patroni
from etcd_resize.planning.recovery.leases import MAX_NAME_BYTES, format_printable
from etcd_resize.planning.rules import plan_refusal_if_corrupt, plan_wait_if_no_quorum

MAX_NAMES = 5
"""The number of keys that a tally names, unless it has to name all."""
MAX_PATRONI_DEPTH = 32
"""The number of levels of a key that are searched for the prefix of a Patroni cluster."""
USABLE_QUOTA_FRACTION = 0.95
"""The part of the quota that a restore may fill. The rest is left to the other clients, because etcd refuses the
writes of all clients once the quota is reached."""
NO_SPACE_REMEDY = "make room as docs/incidents/database-full.md says, or choose a longer prefix"

_RESERVED_PREFIX = RESERVED_PREFIX.encode()
_PAGE_BYTES = 4096
"""The size of a page of etcd's database."""
_PAGE_FILL_FRACTION = 0.9
"""How far etcd fills a page."""
_RECORD_OVERHEAD_BYTES = 64
"""The size of a key's revisions and headers in etcd's database."""
_BRANCH_PAGE_FACTOR = 1.05
"""The factor that accounts for the inner pages of the database's tree."""
_MIB = 1024**2


def check_prefix(prefix: bytes) -> None:
    """Raise Refused if the prefix is empty, or if all keys under it belong to the stack."""
    if not prefix:
        raise Refused("the prefix is empty", "name the keys to restore, like --prefix /config/orders/")
    if prefix.startswith(_RESERVED_PREFIX):
        raise _build_reserved_keys_error()


def check_snapshot_has_keys(
    keys: Collection[bytes], prefix: bytes, source: str, recorded_time: RecordedTime | None = None
) -> None:
    """Raise Refused unless ``keys``, which the snapshot ``source`` has under the prefix, include a key of a client."""
    if not keys and recorded_time:
        point = "time" if recorded_time.time else "revision"
        raise Refused(
            f"there were no keys under {format_name(format_key(prefix))} just before that {point}, at revision"
            f" {recorded_time.revision} of {source}",
            f"check the prefix, or choose a {point} before the keys were deleted",
        )
    if not keys:
        raise Refused(
            f"{source} has no keys under {format_name(format_key(prefix))}",
            "check the prefix, or choose a snapshot from before the keys were deleted",
        )
    if all(key.startswith(_RESERVED_PREFIX) for key in keys):
        raise _build_reserved_keys_error()


def check_range_has_keys(
    keys: Collection[bytes], prefix: bytes, source: str, revisions: RevisionRange, *, overwrite: bool
) -> None:
    """Raise Refused if ``keys``, which a range of the snapshot ``source`` selects under the prefix, are empty."""
    if keys:
        return

    change = "changed" if overwrite else "deleted"
    remedy = "check the prefix and the range" + (
        "" if overwrite else ", or add --overwrite to undo overwrites"
    )
    raise Refused(
        f"no key under {format_name(format_key(prefix))} was {change} in {revisions} of {source}", remedy
    )


def _build_reserved_keys_error() -> Refused:
    return Refused(
        f"the keys under {RESERVED_PREFIX} belong to the stack, and are never restored",
        "choose the prefix of an application",
    )


def compute_range_end(prefix: bytes) -> bytes:
    """Return the exclusive end of the range of all keys with this prefix. For etcd, a zero byte means no end."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes([stripped[-1] + 1]) if stripped else b"\0"


def list_parent_prefixes(key: bytes) -> list[bytes]:
    """Return the prefixes of a key that end with a slash, such as ``/``, ``/a/`` and ``/a/b/`` for ``/a/b/c``."""
    prefixes = list[bytes]()
    end = key.find(b"/") + 1
    while end and len(prefixes) < MAX_PATRONI_DEPTH:
        prefixes.append(key[:end])
        end = key.find(b"/", end) + 1
    return prefixes


def find_patroni_prefixes(keys: Collection[bytes], read_value: Callable[[bytes], bytes | None]) -> set[bytes]:
    """Return the prefixes of the Patroni clusters among these keys. Patroni never uses the bare prefix ``/``.

    ``read_value`` returns None for a key that does not exist. It is called only for pairs of marker keys.
    """
    candidates = {key.rpartition(b"/")[0] + b"/" for key in filter(patroni.is_patroni_marker_key, keys)}
    prefixes = set[bytes]()
    for prefix in candidates - {b"/"}:
        markers = [prefix + name.encode() for name in patroni.MARKER_KEY_NAMES]
        if all(key in keys for key in markers):
            values = {key: value for key in markers if (value := read_value(key)) is not None}
            if patroni.find_patroni_clusters(values):
                prefixes.add(prefix)
    return prefixes


def list_boundary_patroni_markers(keys: Sequence[bytes]) -> list[bytes]:
    """Return the marker keys of each Patroni cluster that could reach beyond a sorted range of keys.

    Such a cluster contains the first or the last key. Any other one has its marker keys within the range.
    """
    prefixes = {prefix for key in (*keys[:1], *keys[-1:]) for prefix in list_parent_prefixes(key)}
    return [prefix + name.encode() for prefix in sorted(prefixes) for name in patroni.MARKER_KEY_NAMES]


@dataclass(frozen=True)
class RestoreRules:
    """The rules by which the keys of a snapshot are compared with those of the cluster."""

    overwrite: bool
    start_revision: int
    """The revision of the cluster when the comparison began."""
    max_request_bytes: int
    patroni_prefixes: Collection[bytes]
    """The prefixes of the Patroni clusters in the snapshot and in the cluster."""

    def plan_key(
        self, key: bytes, value: bytes, lease: int, live: LiveKey | None
    ) -> tuple[KeyCategory, GuardedWrite | None]:
        """Return the category of one key of the snapshot, and the write that restores it if there is one.

        ``value`` and ``lease`` come from the snapshot. ``live`` is None if the cluster lacks the key.
        """
        category = self._compare_key(key, value, lease, live)
        should_overwrite = category == "different" and self.overwrite
        if category != "missing" and not should_overwrite:
            return category, None
        if live and live.mod_revision > self.start_revision:
            return "changed", None
        write = GuardedWrite(key, value, live.mod_revision if live else 0)
        return ("too-large", None) if write.size >= self.max_request_bytes else (category, write)

    def plan_deleted_key(
        self, key: bytes, value: bytes, lease: int, live: LiveKey | None
    ) -> tuple[KeyCategory, GuardedWrite | None]:
        """Plan a key that a range has deleted as ``plan_key`` does, but never overwrite a value written since."""
        if self._compare_key(key, value, lease, live) == "different":
            return "rewritten", None
        return self.plan_key(key, value, lease, live)

    def _compare_key(self, key: bytes, value: bytes, lease: int, live: LiveKey | None) -> KeyCategory:
        if key.startswith(_RESERVED_PREFIX):
            return "reserved"
        if self.patroni_prefixes and any(
            parent in self.patroni_prefixes for parent in list_parent_prefixes(key)
        ):
            return "patroni"
        is_live_key_leased = live and live.lease
        if lease or is_live_key_leased:
            return "leased"
        if live is None:
            return "missing"
        return "equal" if hashlib.sha256(value).hexdigest() == live.sha256 else "different"


def add_to_tally(tally: KeyTally, keys: Sequence[bytes], *, name_all: bool = False) -> KeyTally:
    """Return the tally with these keys added. Only the first few keys are named, unless ``name_all`` is set."""
    named = keys if name_all else keys[: max(0, MAX_NAMES - len(tally.names))]
    return KeyTally(tally.count + len(keys), (*tally.names, *map(format_key, named)))


def format_key(key: bytes) -> str:
    """Convert a key to printable text. Control characters and bytes that are not UTF-8 are escaped."""
    escaped = format_printable(key)
    return f"{escaped}..." if len(key) > MAX_NAME_BYTES else escaped


def estimate_growth(writes: Iterable[GuardedWrite]) -> int:
    """Estimate by how many bytes these writes enlarge etcd's database.

    Each write appends a record, even if it overwrites a key. etcd puts at least two records into a node of its tree,
    and a node occupies whole pages.
    """
    growth = 0.0
    for write in writes:
        record_bytes = len(write.key) + len(write.value) + _RECORD_OVERHEAD_BYTES
        records_per_node = max(2, int(_PAGE_BYTES * _PAGE_FILL_FRACTION / record_bytes))
        growth += math.ceil(records_per_node * record_bytes / _PAGE_BYTES) * _PAGE_BYTES / records_per_node
    return math.ceil(growth * _BRANCH_PAGE_FACTOR)


def check_quorum(view: ClusterView) -> None:
    """Raise Retryable if the cluster has no quorum, because an election may still be in progress."""
    if wait := plan_wait_if_no_quorum(view):
        raise Retryable(wait.reason, wait.remedy)


def check_same_cluster(cluster_id: int, planned_cluster_id: int) -> None:
    """Raise Refused if a repair or a full restore has replaced the cluster for which the plan was made."""
    if cluster_id != planned_cluster_id:
        raise Refused("the cluster was restored or repaired after this command started", "run it again")


def find_write_obstacle(
    view: ClusterView, batches: Sequence[Batch], quotas: Mapping[str, int], default_quota: int
) -> Refused | None:
    """Return an error if etcd refuses writes, or if the batches do not fit into the quota of every member.

    ``quotas`` maps the address of each of the stack's members to its quota in bytes. ``default_quota`` is assumed
    for the other members.

    etcd reuses the free pages of its database, so they count as room. A large value needs adjacent pages, however,
    so the next batch must also fit without them.
    """
    if not batches:
        return None
    if refusal := plan_refusal_if_corrupt(view):
        return Refused(refusal.reason, refusal.remedy)
    if alarms := view.find_alarms(NOSPACE_ALARM):
        return Refused(
            f"etcd has raised the alarm {', '.join(map(str, alarms))}, and refuses writes", NO_SPACE_REMEDY
        )

    growth = sum(batch.growth for batch in batches)
    for member in (member for member in view.members if member.health.reachable):
        quota = next((quotas[host] for host in member.hosts if host in quotas), default_quota)
        size = member.health.db_size
        needed = max((member.health.db_in_use or size) + growth, size + batches[0].growth)
        if needed > USABLE_QUOTA_FRACTION * quota:
            return Refused(
                f"the keys do not fit into the quota: the database of {member.name} would grow from"
                f" {size / _MIB:,.1f} MiB to about {needed / _MIB:,.1f} MiB, and must stay below"
                f" {USABLE_QUOTA_FRACTION:.0%} of its quota of {quota / _MIB:,.1f} MiB",
                NO_SPACE_REMEDY,
            )

    return None
