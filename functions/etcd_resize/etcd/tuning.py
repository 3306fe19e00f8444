"""Choose the etcd options that fit new members to their instance's memory and to many clients.

This module does no I/O.
"""

from __future__ import annotations

import math
import re

from etcd_resize.model.etcd_options import ETCD_DEFAULTS
from etcd_resize.model.formats.versions import Version, parse_version

CATCH_UP_ENTRIES = 2300
"""The number of Raft entries that are kept for a member that was down. This covers ten seconds at 200 writes per
second, plus the time that etcd needs to start.

A member that has missed more entries receives the whole database.
"""
SMALL_INSTANCE_CATCH_UP_ENTRIES = {"micro": 500, "nano": 100}
"""The number of catch-up entries for instances with 1 GiB and with 0.5 GiB of memory."""
SNAPSHOT_COUNT = 200
"""The number of Raft entries between two internal snapshots. etcd can truncate its write-ahead log only after a
snapshot.

etcd 3.5 also releases entries from memory only after a snapshot, whereas later versions do so every 100 entries.
"""
HASH_CHECK_MINUTES = 12
"""How often the leader compares the hashes of the members' last compaction. etcd's default is every minute.

etcd keeps these hashes only in memory. A member that has restarted or joined since the compaction can therefore be
made to read its whole database at each check, and applies no write meanwhile. This interval allows five such reads in
an hour, and still finds a corrupt member within 15 minutes if the compaction takes up to three.
"""
MEMORY_GIB_BY_SIZE = {"nano": 0.5, "micro": 1.0, "small": 2.0, "medium": 4.0, "large": 8.0}
"""The memory of an instance, by the size in its instance type."""
MEMORY_FACTOR_BY_FAMILY = {"a": 0.5, "c": 0.5, "r": 2.0, "x": 4.0}
"""The factors for instance families with more or less memory than usual, by the family's first letter."""
SIZES_BY_MEMORY = ("nano", "micro", "small", "medium", "large", "xlarge", "2xlarge")
"""The instance sizes, each of which has twice the memory of the one before."""
_REGULAR_FAMILY_PATTERN = re.compile(r"(?!c5n)(a1|t[2-4]|m4|[cmr][5-9])[a-z-]*")
"""The instance families whose memory is known to follow from their first letter and their size."""
SYSTEM_MEMORY_GIB = 0.25
"""The minimum of memory that the system needs."""
PAGE_CACHE_FRACTION = 0.7
"""The database stays in the page cache if it needs at most this fraction of the memory above the system's minimum.

Both values fit the case ``memory`` of ``make bench-pauses``. Instances with other than 2 GiB are extrapolated.
"""
_FIRST_WITH_STABLE_NAMES: Version = (3, 6, 0)
_SNAPSHOT_COUNT_PATTERN = re.compile(rb"snapshot.count", re.IGNORECASE)
_CATCH_UP_ENTRIES_PATTERN = re.compile(rb"snapshot.catch.?up.entries", re.IGNORECASE)
_HASH_CHECK_INTERVAL_PATTERN = re.compile(rb"compact.hash.check.time", re.IGNORECASE)


def get_variable_name_for_version(option: str, version: str) -> str:
    """Return the name of an option's environment variable, with ``EXPERIMENTAL_`` for etcd before 3.6.

    etcd 3.5 accepts only the old name, 3.6 accepts both names, and 3.7 only the new name. An unknown version comes
    from a Linux distribution, and is assumed to be 3.6 or older.
    """
    parsed = parse_version(version)
    return (
        f"ETCD_{option}" if parsed and parsed >= _FIRST_WITH_STABLE_NAMES else f"ETCD_EXPERIMENTAL_{option}"
    )


def build_raft_log_settings(
    version: str, instance_type: str, user_config: bytes
) -> tuple[tuple[str, str], ...]:
    """Build the environment variables that limit how many Raft entries etcd keeps in memory.

    The names of the variables depend on the etcd ``version``. etcd 3.4 has no option for the catch-up entries, and
    ignores that variable.

    ``user_config`` is the part of ``BaseUserData`` that configures etcd. Options that are set there take
    precedence, and are left out.
    """
    entries = SMALL_INSTANCE_CATCH_UP_ENTRIES.get(instance_type.rpartition(".")[2], CATCH_UP_ENTRIES)
    name = get_variable_name_for_version("SNAPSHOT_CATCHUP_ENTRIES", version)
    return (
        *(
            (("ETCD_SNAPSHOT_COUNT", str(SNAPSHOT_COUNT)),)
            if not _SNAPSHOT_COUNT_PATTERN.search(user_config)
            else ()
        ),
        *(((name, str(entries)),) if not _CATCH_UP_ENTRIES_PATTERN.search(user_config) else ()),
    )


def build_hash_check_interval_settings(version: str, user_config: bytes) -> tuple[tuple[str, str], ...]:
    """Build the environment variable for the interval of the hash check, unless ``user_config`` sets the interval.

    The interval also applies if the user enables the check. etcd before 3.5.5 has no check, and ignores the variable.
    """
    if _HASH_CHECK_INTERVAL_PATTERN.search(user_config):
        return ()
    return ((get_variable_name_for_version("COMPACT_HASH_CHECK_TIME", version), f"{HASH_CHECK_MINUTES}m"),)


CLIENT_SETTINGS = {"ETCD_BCRYPT_COST": "4", "ETCD_MAX_CONCURRENT_STREAMS": str(2**31 - 1)}
"""The settings that a cluster needs in order to serve hundreds of clients, such as Patroni nodes.

With etcd's default bcrypt cost of 10, each login takes 0.07 seconds of CPU time. When a member fails, all its
clients log in again. Hundreds of logins keep the other members so busy that the clients time out and retry forever.

Go 1.27 treats etcd's default stream limit as invalid, and allows only 250 streams. All watches through a member's
JSON gateway share these streams, so further requests wait forever. The value here is the largest that every Go
version accepts.
"""


WATCH_PROGRESS_INTERVAL = "5s"
"""How often etcd sends the current revision to an idle watch that has requested progress notifications. kubeadm
uses the same value.

When its member leaves, a watch resumes on another member from the last revision that it received. With etcd's
default of ten minutes, Kubernetes may already have compacted that revision, and must then list all watched objects
again.
"""


def build_settings_for_many_clients(version: str, user_config: bytes) -> tuple[tuple[str, str], ...]:
    """Build the environment variables that tune an etcd server for hundreds of clients.

    The names of the variables depend on the etcd ``version``. ``user_config`` is the part of ``BaseUserData`` that
    configures etcd. Options that are set there are left out.
    """
    progress_variable = get_variable_name_for_version("WATCH_PROGRESS_NOTIFY_INTERVAL", version)
    normalized_config = user_config.upper().replace(b"-", b"_")
    return tuple(
        (name, value)
        for name, value in {**CLIENT_SETTINGS, progress_variable: WATCH_PROGRESS_INTERVAL}.items()
        if name.removeprefix("ETCD_").removeprefix("EXPERIMENTAL_").encode() not in normalized_config
    )


def estimate_usable_memory_bytes(instance_type: str) -> int | None:
    """Estimate how much memory an instance has beside its operating system, or return None for an unknown type."""
    family, _, size = instance_type.partition(".")
    if size not in SIZES_BY_MEMORY or not _REGULAR_FAMILY_PATTERN.fullmatch(family):
        return None
    memory_gib = MEMORY_GIB_BY_SIZE["nano"] * 2 ** SIZES_BY_MEMORY.index(size)
    memory_gib *= MEMORY_FACTOR_BY_FAMILY.get(family[0], 1.0)
    return int((memory_gib - SYSTEM_MEMORY_GIB) * 1024**3)


def estimate_page_cache_bytes(instance_type: str) -> int | None:
    """Estimate how many bytes of its database a member can keep in memory, or return None for an unknown type."""
    usable_bytes = estimate_usable_memory_bytes(instance_type)
    return None if usable_bytes is None else int(usable_bytes * PAGE_CACHE_FRACTION)


def is_quota_larger_than_memory(instance_type: str, quota: int) -> bool:
    """Return whether a database of ``quota`` bytes would not fit into the memory of this instance type.

    Such a member starts slowly, because etcd reads its whole database at startup. Data that is not in memory is
    read from the volume sequentially in blocks of 4 KiB, because bbolt disables the kernel's readahead. A gp3
    volume allows 3,000 reads per second, so each GiB takes at least 87 seconds.

    The result is always false up to the default quota, because small instances use that quota as well.
    """
    family, _, size = instance_type.partition(".")
    memory = MEMORY_GIB_BY_SIZE.get(size, math.inf) * MEMORY_FACTOR_BY_FAMILY.get(family[:1], 1.0) * 1024**3
    return quota > int(ETCD_DEFAULTS["QuotaBackendBytes"]) and quota >= memory
