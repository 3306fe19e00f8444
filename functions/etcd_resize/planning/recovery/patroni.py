"""Recognize Patroni's keys, and plan how a recovery changes them.

A recovery takes etcd back in time, but not PostgreSQL. Patroni would then follow an outdated leader lock, or hold a
leader race while the rightful primary restarts, and an outdated replica would take over. A paused Patroni promotes
no replica, and gives the lock only to a node that already runs as the primary. A recovery therefore pauses every
Patroni cluster in the data before etcd serves it. See https://patroni.readthedocs.io/en/latest/pause.html.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from etcd_resize.errors import Problem
from etcd_resize.model.formats.text import format_name
from etcd_resize.model.recovery.patroni import PatroniCluster
from etcd_resize.model.recovery.preview import LeaseSummary

MARKER_KEY_NAMES = "initialize", "config"
"""Every Patroni cluster has both of these keys under its prefix, without a lease."""
PAUSE_RECORD_PREFIX = b"/etcd-resize/paused/"
"""A recovery records each pause in an empty key, whose name is this prefix followed by the cluster's key ``config``."""
MAX_NAMES_IN_WARNING = 20
DEFAULT_DEMOTION_SECONDS = 45.0
"""How long a primary with Patroni's default timeouts needs to notice that etcd is down, and to restart read-only."""
MAX_DEMOTION_SECONDS = 120.0
"""The longest wait for a demotion, so that the timeouts of one Patroni cluster do not set the outage for all."""
_MIN_SYSTEM_ID_DIGITS = 10
"""Patroni accepts no shorter number as the system identifier of a PostgreSQL database."""
_DEFAULT_TIMEOUTS = {"loop_wait": 10, "retry_timeout": 10}
"""Patroni's default timeouts in seconds. A primary begins its demotion at the latest after their sum."""
_ELECTION_KEY_NAMES = "leader", "sync", "failover", "failsafe"
"""The keys that tell Patroni which node is, or may become, the primary. The next leader writes them again."""
_TIMELINE_KEY_NAMES = "history", "status", "optime/leader"
"""The keys with positions in PostgreSQL's WAL, which are wrong for a database with another system identifier."""
_MARKER_SUFFIXES = tuple(f"/{name}".encode() for name in MARKER_KEY_NAMES)
_STATE_SUFFIXES = tuple(f"/{name}".encode() for name in (*_ELECTION_KEY_NAMES, *_TIMELINE_KEY_NAMES))
KEY_SUFFIXES = _MARKER_SUFFIXES + _STATE_SUFFIXES
"""The endings of all keys that ``plan_pause`` may change."""


@dataclass(frozen=True)
class PausePlan:
    """The changes that pause Patroni clusters, and remove their outdated state."""

    deletions: frozenset[bytes] = frozenset()
    """The keys to delete if they exist."""
    puts: Mapping[bytes, bytes] = field(default_factory=dict)


def is_patroni_marker_key(key: bytes) -> bool:
    """Return whether ``find_patroni_clusters`` needs this key."""
    return key.endswith(_MARKER_SUFFIXES)


def find_patroni_clusters(values: Mapping[bytes, bytes]) -> tuple[PatroniCluster, ...]:
    """Return the Patroni clusters that these keys and values describe, sorted by prefix.

    Other applications use the names of the marker keys, too, so the values decide.
    """
    clusters = []
    for key in sorted(values):
        prefix, slash, name = key.rpartition(b"/")
        if not slash or name != b"initialize":
            continue
        config = values.get(prefix + b"/config")
        if config is not None:
            clusters.append(PatroniCluster(_decode(prefix + slash), _decode(values[key]), _decode(config)))
    return tuple(filter(_is_patroni, clusters))


def merge_clusters(
    restored: Iterable[PatroniCluster], live: Iterable[PatroniCluster]
) -> tuple[PatroniCluster, ...]:
    """Return the Patroni clusters of both the restored and the live data, sorted by prefix.

    The live keys win unless they are invalid, because they describe PostgreSQL as it is now. An outdated system
    identifier would make Patroni exit, and an outdated ``standby_cluster`` would demote the primary.
    """
    clusters = {cluster.prefix: cluster for cluster in restored}
    for cluster in live:
        if can_pause(cluster) or cluster.prefix not in clusters:
            clusters[cluster.prefix] = cluster
    return tuple(clusters[prefix] for prefix in sorted(clusters))


def can_pause(cluster: PatroniCluster) -> bool:
    """Return whether the cluster has finished its bootstrap, and has a configuration that can be edited."""
    return cluster.system_id.isdecimal() and _parse_config(cluster.config) is not None


def _is_patroni(cluster: PatroniCluster) -> bool:
    """Return whether the keys are Patroni's, even if it is still bootstrapping or its configuration is damaged.

    During the bootstrap, ``initialize`` is empty.
    """
    if cluster.system_id.isdecimal():
        return len(cluster.system_id) >= _MIN_SYSTEM_ID_DIGITS
    return not cluster.system_id and _parse_config(cluster.config) is not None


def has_pause_flag(config: str | bytes) -> bool:
    """Return whether this value of the key ``config`` pauses its cluster."""
    return bool((_parse_config(config) or {}).get("pause"))


def find_pause_warnings(prefixes: Sequence[str] | None) -> Iterator[Problem]:
    """Yield a warning if any Patroni clusters are known to be still paused by a recovery.

    The stack may be a copy whose keys describe the nodes of production, so the remedy begins with its condition.
    """
    if not prefixes:
        return
    names = ", ".join(map(format_name, prefixes[:MAX_NAMES_IN_WARNING]))
    if unnamed := prefixes[MAX_NAMES_IN_WARNING:]:
        names += f" and {len(unnamed):,} more"
    yield Problem(
        "patroni-paused",
        f"the Patroni clusters {names} are still paused after a restore or repair, so nodes that use this stack have"
        " no failover, and may be read-only",
        "only if such a cluster uses this stack, or will use it, follow"
        " docs/incidents/patroni-recovery.md#resume-a-paused-cluster, because resuming without those steps can lose"
        " rows. In a new stack, they include new certificates. If this stack is a copy, such as for staging, leave the"
        " original's nodes alone",
    )


def select_patroni_leases(
    clusters: Iterable[PatroniCluster], lease_by_key: Mapping[bytes, int]
) -> frozenset[int]:
    """Return the leases that hold the leader locks and the member keys of these clusters, whatever their TTL."""
    prefixes = {convert_to_bytes(cluster.prefix) for cluster in clusters}

    def is_lock_or_member_key(key: bytes) -> bool:
        is_lock = key.endswith(b"/leader") and key.removesuffix(b"leader") in prefixes
        return is_lock or key.rpartition(b"members/")[0] in prefixes

    return frozenset(lease for key, lease in lease_by_key.items() if is_lock_or_member_key(key))


def plan_pause(clusters: Iterable[PatroniCluster], restored: Iterable[PatroniCluster]) -> PausePlan:
    """Plan the changes that pause ``clusters``, for each of which ``can_pause`` must be true.

    ``restored`` holds the clusters as the restored data has them. A cluster that is missing there gets its marker
    keys, because its nodes would otherwise hold a leader race as soon as etcd is back.
    """
    restored_system_ids = {cluster.prefix: cluster.system_id for cluster in restored}
    deletions = set[bytes]()
    puts = dict[bytes, bytes]()

    for cluster in clusters:
        names = list(_ELECTION_KEY_NAMES)
        if restored_system_ids.get(cluster.prefix) != cluster.system_id:
            names += _TIMELINE_KEY_NAMES
            puts[convert_to_bytes(f"{cluster.prefix}initialize")] = cluster.system_id.encode()
        deletions.update(convert_to_bytes(cluster.prefix + name) for name in names)

        config = {**(_parse_config(cluster.config) or {}), "pause": True}
        config_key = convert_to_bytes(f"{cluster.prefix}config")
        puts[config_key] = json.dumps(config, separators=(",", ":")).encode()
        puts[PAUSE_RECORD_PREFIX + config_key] = b""

    return PausePlan(frozenset(deletions), puts)


def estimate_demotion_seconds(cluster: PatroniCluster) -> float:
    """Estimate how long the cluster's primary needs to restart read-only after etcd has stopped."""
    config = _parse_config(cluster.config) or {}
    seconds = DEFAULT_DEMOTION_SECONDS
    for name, default in _DEFAULT_TIMEOUTS.items():
        if str(config.get(name)).isdecimal():  # Patroni accepts a number in a string, too.
            seconds += max(0, float(config[name]) - default)
    return min(seconds, MAX_DEMOTION_SECONDS)


def get_demotion_wait(summary: LeaseSummary | None) -> float:
    """Return for how many seconds etcd must stay down, for the sake of Patroni clusters that are not paused.

    If etcd came back while a primary restarts, an outdated replica would see no rival, and would take over. Data that
    was not read may have Patroni clusters. ``summary`` is None for such data.
    """
    if summary is None:
        return DEFAULT_DEMOTION_SECONDS
    return max(
        summary.demotion_seconds, 0.0 if summary.is_patroni_list_complete else DEFAULT_DEMOTION_SECONDS
    )


def convert_to_bytes(text: str) -> bytes:
    """Convert a field of a ``PatroniCluster``, such as its prefix, back to the bytes that etcd stores."""
    return text.encode(errors="surrogateescape")


def _decode(content: bytes) -> str:
    return content.decode(errors="surrogateescape")


def _parse_config(value: str | bytes) -> dict[str, Any] | None:
    """Deserialize the dynamic configuration, or return None if it is not a JSON object."""
    try:
        config = json.loads(value)
    except (ValueError, RecursionError):
        return None
    return config if isinstance(config, dict) else None
