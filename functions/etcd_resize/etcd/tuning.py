"""The options of etcd that new members get, for the memory of their instances and for many clients. PURE."""

from __future__ import annotations

import math
import re

from etcd_resize.etcd.releases import Version, parse
from etcd_resize.model.specs import UNTUNED

CATCH_UP = 2300
"""Entries for a member that was down: ten seconds at 200 writes a second, and the time that its etcd needs to start.

A member that has missed more receives the whole database.
"""
CATCH_UP_SMALL = {"micro": 500, "nano": 100}
"""The same for instances with 1 GiB of memory and with 0.5 GiB."""
SNAPSHOTS = 200
"""The number of entries between two snapshots. Only a snapshot allows etcd to shorten its write-ahead log.

etcd 3.5 also removes entries from memory only then, later versions after every 100 entries.
"""
MEMORY_GIB = {"nano": 0.5, "micro": 1.0, "small": 2.0, "medium": 4.0, "large": 8.0}
"""The memory of instances, by their size."""
_FACTORS = {"a": 0.5, "c": 0.5, "r": 2.0, "x": 4.0}
"""Families with more or less memory than others, by their first letter."""
_RENAMED: Version = (3, 6, 0)
_OWN_SNAPSHOTS = re.compile(rb"snapshot.count", re.IGNORECASE)
_OWN_CATCH_UP = re.compile(rb"snapshot.catch.?up.entries", re.IGNORECASE)


def _once_experimental(option: str, version: str) -> str:
    """The variable of an option that was experimental until etcd 3.5.

    3.7 knows only the new name, 3.5 only the old one, and 3.6 both. An unknown version is that of a distribution, so
    3.6 or older.
    """
    parsed = parse(version)
    return f"ETCD_{option}" if parsed and parsed >= _RENAMED else f"ETCD_EXPERIMENTAL_{option}"


def log_settings(version: str, instance_type: str, configured: bytes) -> tuple[tuple[str, str], ...]:
    """The variables that limit the log in memory, as ``version`` of etcd calls them.

    3.4 has no variable for the entries, and ignores it. ``configured``: the part of the user's own UserData that
    configures etcd. Its settings win.
    """
    entries = CATCH_UP_SMALL.get(instance_type.rpartition(".")[2], CATCH_UP)
    name = _once_experimental("SNAPSHOT_CATCHUP_ENTRIES", version)
    return (
        *((("ETCD_SNAPSHOT_COUNT", str(SNAPSHOTS)),) if not _OWN_SNAPSHOTS.search(configured) else ()),
        *(((name, str(entries)),) if not _OWN_CATCH_UP.search(configured) else ()),
    )


CLIENT_SETTINGS = {"ETCD_BCRYPT_COST": "4", "ETCD_MAX_CONCURRENT_STREAMS": str(2**31 - 1)}
"""What hundreds of clients need, such as Patroni's nodes.

With etcd's default cost of 10, each login takes 0.07 seconds of a processor. After a member has failed, all its clients
log in again. Hundreds of them keep the other members so busy that they give up, and repeat their logins without end.

Go 1.27 takes etcd's default number of streams for a mistake, and allows 250. All watches through the JSON gateway of a
member share them, and further requests wait for ever. This number is the largest that each Go accepts.
"""


PROGRESS_INTERVAL = "5s"
"""How often an idle watch is told the current revision, if it has asked for that. kubeadm sets the same.

A watch whose member leaves continues at another one, from the last revision that it was told. With etcd's default of
ten minutes, Kubernetes may have compacted that revision, and must then read all objects of the watch again.
"""


def client_settings(version: str, configured: bytes) -> tuple[tuple[str, str], ...]:
    """The variables for clients, less what the user has set. The arguments are as in ``log_settings``."""
    progress = _once_experimental("WATCH_PROGRESS_NOTIFY_INTERVAL", version)
    own = configured.upper().replace(b"-", b"_")
    return tuple(
        (name, value)
        for name, value in {**CLIENT_SETTINGS, progress: PROGRESS_INTERVAL}.items()
        if name.removeprefix("ETCD_").removeprefix("EXPERIMENTAL_").encode() not in own
    )


def starts_slowly(instance_type: str, quota: int) -> bool:
    """Whether a database with the size of this quota is larger than the memory of the instance.

    etcd reads its whole database when it starts. What is not in memory comes from the volume in pieces of 4 KiB, one
    after the other, because bbolt turns off the kernel's readahead. A gp3 volume has 3,000 of them a second, so each
    GiB takes at least 87 seconds. The default quota is never reported, because it is also that of small instances.
    """
    family, _, size = instance_type.partition(".")
    memory = MEMORY_GIB.get(size, math.inf) * _FACTORS.get(family[:1], 1.0) * 1024**3
    return quota > int(UNTUNED["QuotaBackendBytes"]) and quota >= memory
