"""Decide whether measurements show that a cluster suffers from its load."""

from __future__ import annotations

from collections.abc import Mapping

from etcd_resize.errors import Problem
from etcd_resize.model.probes.load import ClientLoad, CpuSample, LiveData

STARVED_WAIT_PERCENT = 60
"""A member is starved if it cannot get a CPU for this share of the time."""
STARVED_DELAY_SECONDS = 0.25
"""A starved member is too slow if a read or its pauses take this long. Until then, its instance is merely busy."""
CPU_REMEDY = (
    "a replacement gets a new instance. If that is starved as well, choose an InstanceType that has more vCPUs and"
    " needs no CPU credits, or stop other programs on it (docs/incidents/overloaded-member.md)"
)
# The load of a member counts as excessive above the following numbers. They are not limits of etcd.
MAX_WATCHERS = 50_000
"""The highest normal number of watchers. etcd sends each write to every watcher of its key."""
MAX_SLOW_WATCHERS = 5_000
"""The highest normal number of slow watchers."""
MAX_LEASES = 50_000
"""The highest normal number of leases. etcd revokes only about 1,000 expired leases per second."""
MAX_PENDING_WRITES = 1_000
"""The highest normal number of pending writes."""
OVERLOAD_REMEDY = (
    "find the client that causes this, and restart or correct it. A new instance would get the same load"
    " (docs/incidents/overloaded-member.md)"
)
# The following sizes were measured with etcd 3.6 over TLS.
WATCH_STREAM_BYTES = 68_000
"""The memory that etcd needs for an idle watch stream."""
KEEP_ALIVE_STREAM_BYTES = 48_000
"""The memory that etcd needs for an idle keep-alive stream."""
CONNECTION_BYTES = 44_000
"""The memory that etcd needs for an idle connection."""
WATCHER_BYTES = 800
"""The memory that etcd needs for an idle watcher."""
HIGH_MEMORY_FRACTION = 0.6
"""A member is running out of memory above this fraction of its limit if its clients are the cause, because a leak
keeps growing."""
EXHAUSTED_MEMORY_FRACTION = 0.9
"""A member is running out of memory above this fraction of its limit, whatever the cause is. The fraction is high,
because Go collects garbage late while there is room."""
CLIENT_SHARE_OF_MEMORY = 0.25
"""The clients are the cause if their load explains this share of the memory in use. Garbage can double that memory."""
SUSPECTED_LEAK_FRACTION = 0.1
"""A kill closes all streams and connections, so afterwards a load that needs this fraction of the limit is suspect."""
RESERVED_FILES = 150
"""etcd keeps this many file descriptors for its own files, and accepts no client that would need one of them."""
NEARLY_ALL_FILES_FRACTION = 0.8
"""A member is running out of file descriptors if it uses this fraction of those that are not reserved."""
MAX_LIVE_FRACTION = 0.4
"""History fills a database if the current values explain less than this fraction of its used pages. Even without any
history, the pages can be half empty."""
MIN_REVISIONS_PER_KEY = 2
"""An estimate from some of the keys counts only if etcd also keeps this many revisions for each key."""


def is_starved(sample: CpuSample | None) -> bool:
    """Return whether a sample shows that etcd gets too little CPU time. False does not prove the opposite."""
    return sample is not None and sample.wait_percent >= STARVED_WAIT_PERCENT


def is_delayed_by_starvation(sample: CpuSample | None, read_seconds: float | None) -> bool:
    """Return whether a member is starved so badly that its clients notice. A read between two pauses can be fast."""
    pause_seconds = sample.pause_milliseconds / 1000 if sample else 0.0
    return is_starved(sample) and max(pause_seconds, read_seconds or 0.0) >= STARVED_DELAY_SECONDS


def describe_starvation(sample: CpuSample | None) -> str:
    """Return a clause that says how starved a member is, or an empty string if nothing shows that it is."""
    if sample is None or not is_starved(sample):
        return ""
    return f"it gets too little CPU time (it could not run for {sample.wait_percent}% of the time)"


def describe_excessive_load(load: ClientLoad | None) -> str:
    """Return a text such as "300,000 watchers", or an empty string unless a member's load is excessive."""
    load = load or ClientLoad()
    figures = (
        (load.watchers, MAX_WATCHERS, "{:,} watchers"),
        (load.slow_watchers, MAX_SLOW_WATCHERS, "{:,} watchers that lag behind"),
        (load.leases, MAX_LEASES, "about {:,} leases"),
        (load.pending_writes, MAX_PENDING_WRITES, "{:,} pending writes"),
    )
    clauses = [text.format(count) for count, limit, text in figures if count and count > limit]

    if _is_memory_filled_by_clients(load):
        # The watchers can be both too many and the largest consumer of memory.
        largest = describe_largest_load(load)
        clauses = [*(clause for clause in clauses if clause != largest), largest]
        return f"{' and '.join(clauses)}, and is running out of memory ({describe_memory_usage(load)})"
    return " and ".join(clauses)


def _estimate_memory_by_load(load: ClientLoad) -> dict[str, int]:
    """Return the bytes that each kind of load needs, by a text such as "20,000 watch streams"."""
    figures = (
        (load.watch_streams, WATCH_STREAM_BYTES, "{:,} watch streams"),
        (load.keep_alive_streams, KEEP_ALIVE_STREAM_BYTES, "{:,} streams that keep leases alive"),
        (load.connections, CONNECTION_BYTES, "about {:,} connections"),
        (load.watchers, WATCHER_BYTES, "{:,} watchers"),
    )
    return {text.format(count): count * size for count, size, text in figures if count}


def _estimate_client_memory(load: ClientLoad) -> int:
    return sum(_estimate_memory_by_load(load).values())


def _get_used_memory(load: ClientLoad) -> int:
    """Return the bytes that etcd has allocated, or those that its clients need if it has not reported that."""
    return load.memory_used or _estimate_client_memory(load)


def _is_memory_filled_by_clients(load: ClientLoad) -> bool:
    used = _get_used_memory(load)
    return (
        load.memory_limit is not None
        and used >= HIGH_MEMORY_FRACTION * load.memory_limit
        and _estimate_client_memory(load) >= CLIENT_SHARE_OF_MEMORY * used
    )


def is_memory_exhausted_for_unknown_reason(load: ClientLoad) -> bool:
    """Return whether etcd has allocated nearly all memory, although its streams and connections need little of it.

    If etcd has far more memory than its limit, the instance has been given another type, so its limit is unknown.
    """
    if load.memory_used is None or load.memory_limit is None or _is_memory_filled_by_clients(load):
        return False
    return EXHAUSTED_MEMORY_FRACTION <= load.memory_used / load.memory_limit <= 1 / EXHAUSTED_MEMORY_FRACTION


def may_have_filled_memory(load: ClientLoad) -> bool:
    """Return whether a load is large enough to be the suspected cause of a recent kill for lack of memory."""
    return (
        load.memory_limit is not None
        and _estimate_client_memory(load) >= SUSPECTED_LEAK_FRACTION * load.memory_limit
    )


def describe_largest_load(load: ClientLoad) -> str:
    """Return a text such as "20,000 watch streams" for the load that needs the most memory, if any is known."""
    sizes = _estimate_memory_by_load(load)
    return max(sizes, key=sizes.__getitem__, default="")


def describe_memory_usage(load: ClientLoad) -> str:
    """Return a clause that says how much of its memory a member uses. Its limit must be known."""
    used, limit = (size / 1024**3 for size in (_get_used_memory(load), load.memory_limit or 0))
    return f"etcd uses about {used:.2f} of the {limit:.2f} GiB that its instance type has for it"


def find_overload(loads: Mapping[str, ClientLoad | None]) -> Problem | None:
    """Return a warning about the members whose load is excessive. ``loads`` contains the load by member name."""
    clauses = [
        f"{name} has {text}" for name, load in loads.items() if (text := describe_excessive_load(load))
    ]
    if not clauses:
        return None
    return Problem("overload", f"the clients cause an excessive load. {', '.join(clauses)}", OVERLOAD_REMEDY)


def is_running_out_of_files(used: int, limit: int) -> bool:
    """Return whether etcd uses so many file descriptors that it will soon accept no more connections."""
    return used >= NEARLY_ALL_FILES_FRACTION * (limit - RESERVED_FILES)


def is_filled_by_history(live: LiveData, bytes_in_use: int) -> bool:
    """Return whether a compaction would free most of a database that uses ``bytes_in_use``."""
    is_reliable = live.is_complete or (live.revisions or 0) >= MIN_REVISIONS_PER_KEY * live.keys
    return is_reliable and live.estimated_bytes < MAX_LIVE_FRACTION * bytes_in_use
