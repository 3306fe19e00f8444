"""Plan how a recovery edits the data before etcd serves it, and summarize the result. This module opens no files."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from etcd_resize.etcd import snapshot_file
from etcd_resize.etcd.bolt import ReadAt
from etcd_resize.model.probes.key_values import HEALTH_KEY
from etcd_resize.model.recovery.patroni import PatroniCluster, PatroniHandling
from etcd_resize.model.recovery.preview import LEASES_KEEP, LeaseSummary
from etcd_resize.planning.recovery import patroni
from etcd_resize.planning.recovery.leases import (
    MAX_REPORTED_PREFIXES,
    count_leases_by_prefix,
    format_printable,
    select_leases_to_revoke,
)

LARGE_SNAPSHOT_BYTES = 1024**3
"""Lambda may be too slow to read all keys of a larger snapshot. So if all leases are kept, its keys are not read."""
_OMITTED_VALUE = b"?"
"""The placeholder for a value that is not kept. It is not empty, because Patroni's bootstrap writes an empty value."""


@dataclass(frozen=True)
class SnapshotEdit:
    """The changes to make in a snapshot, and a summary of the result."""

    revoked_leases: frozenset[int]
    deletions: tuple[bytes, ...]
    """The keys to delete, all of which exist. An existing key that is in ``puts`` is deleted first."""
    puts: Mapping[bytes, bytes]
    summary: LeaseSummary


@dataclass
class _KeyIndex:
    """What a recovery needs to know about the current revision of the keys."""

    lease_by_key: dict[bytes, int] = field(default_factory=dict)
    patroni_values: dict[bytes, bytes] = field(default_factory=dict)
    """The existing keys whose names Patroni uses. Only the marker keys have their values."""
    last_report_time: float = 0.0


def read_and_plan_snapshot_edit(
    read: ReadAt, size: int, policy: str, handling: PatroniHandling, *, summarize: bool
) -> SnapshotEdit:
    """Read a snapshot of ``size`` bytes, and plan the changes that a recovery makes in it.

    ``policy`` is one of ``LEASE_POLICIES``. Reading all keys is slow, so it happens only if the edit needs it, or if
    ``summarize`` asks for the full summary. If the keys are not read although the data may have a Patroni cluster,
    the summary says that its list of Patroni clusters is incomplete.
    """
    lease_ttls = snapshot_file.read_lease_ttls(read)

    may_read_keys = policy != LEASES_KEEP or size <= LARGE_SNAPSHOT_BYTES
    needs_keys = may_read_keys and bool(
        summarize or handling.live_clusters or select_leases_to_revoke(lease_ttls, policy)
    )
    is_searched = needs_keys or not _may_have_patroni_cluster(read, size)
    if may_read_keys and not is_searched:
        needs_keys = is_searched = True

    changes = snapshot_file.iter_key_changes(read) if needs_keys else ()
    edit = plan_snapshot_edit(lease_ttls, changes, policy, handling)

    users = snapshot_file.read_password_users(read)
    all_users = snapshot_file.read_user_names(read)
    summary = replace(
        edit.summary,
        is_patroni_list_complete=edit.summary.is_patroni_list_complete and is_searched,
        users=tuple(map(format_printable, all_users)) if len(all_users) <= MAX_REPORTED_PREFIXES else None,
        auth_enabled=users is not None,
        password_users=tuple(map(format_printable, (users or ())[:MAX_REPORTED_PREFIXES])),
    )
    return replace(edit, summary=summary)


def read_patroni_clusters(read: ReadAt, size: int) -> tuple[PatroniCluster, ...]:
    """Return the Patroni clusters in a snapshot of ``size`` bytes."""
    changes = snapshot_file.iter_key_changes(read) if _may_have_patroni_cluster(read, size) else ()
    return patroni.find_patroni_clusters(_index_keys({}, changes).patroni_values)


def plan_snapshot_edit(
    lease_ttls: Mapping[int, int],
    changes: Iterable[tuple[bytes, bytes | None, int]],
    policy: str,
    handling: PatroniHandling,
) -> SnapshotEdit:
    """Decide which leases to revoke and which Patroni clusters to pause, and summarize the result.

    ``changes`` comes from ``snapshot_file.iter_key_changes``. With the policy ``keep``, nothing is changed.
    """
    index = _index_keys(lease_ttls, changes)
    restored_clusters = patroni.find_patroni_clusters(index.patroni_values)
    clusters = patroni.merge_clusters(restored_clusters, handling.live_clusters or ())

    revoked = select_leases_to_revoke(lease_ttls, policy)
    paused = list[PatroniCluster]()
    if policy != LEASES_KEEP:
        revoked |= patroni.select_patroni_leases(clusters, index.lease_by_key)
        paused = [cluster for cluster in clusters if handling.pause and patroni.can_pause(cluster)]

    pause = patroni.plan_pause(paused, restored_clusters)
    deletions = {key for key, lease in index.lease_by_key.items() if lease in revoked}
    deletions |= index.patroni_values.keys() & {*pause.deletions, *pause.puts}

    summary = LeaseSummary(
        revoked=len(revoked),
        kept=len(lease_ttls) - len(revoked),
        prefixes=count_leases_by_prefix(index.lease_by_key, revoked),
        patroni_prefixes=_format_prefixes(clusters),
        last_report_time=index.last_report_time,
        paused_prefixes=_format_prefixes(paused),
        previously_paused_prefixes=_format_prefixes(
            cluster for cluster in paused if patroni.has_pause_flag(cluster.config)
        ),
        is_patroni_list_complete=handling.live_clusters is not None,
        demotion_seconds=max(
            map(patroni.estimate_demotion_seconds, set(clusters) - set(paused)), default=0.0
        ),
    )
    return SnapshotEdit(revoked, tuple(sorted(deletions)), pause.puts, summary)


def _may_have_patroni_cluster(read: ReadAt, size: int) -> bool:
    return snapshot_file.may_have_key_suffix(read, size, b"/initialize")


def _index_keys(
    lease_ttls: Mapping[int, int], changes: Iterable[tuple[bytes, bytes | None, int]]
) -> _KeyIndex:
    """Replay all revisions, oldest first. Only the last revision of a key determines its value and its lease."""
    index = _KeyIndex()
    report_time = b""
    health_key = HEALTH_KEY.encode()

    for key, value, lease in changes:
        if lease in lease_ttls:
            index.lease_by_key[key] = lease
        else:
            index.lease_by_key.pop(key, None)

        if key.endswith(patroni.KEY_SUFFIXES):
            if value is None:
                index.patroni_values.pop(key, None)
            else:
                # Other applications use these names, too, and their values must not fill the function's memory.
                is_marker = patroni.is_patroni_marker_key(key)
                is_relevant = is_marker and (value.isdigit() or b"{" in value[:16])
                index.patroni_values[key] = value if is_relevant or not value else _OMITTED_VALUE
        elif key == health_key:
            report_time = value or b""

    if report_time.isdigit() and len(report_time) <= len("9999999999"):
        index.last_report_time = float(report_time)
    return index


def _format_prefixes(clusters: Iterable[PatroniCluster]) -> tuple[str, ...]:
    return tuple(format_printable(patroni.convert_to_bytes(cluster.prefix)) for cluster in clusters)
