"""Define the measurements that show whether a cluster has too much load."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class ClientLoad:
    """What the clients demand of one member, according to its metrics. None means unknown."""

    watchers: int | None = None
    slow_watchers: int | None = None
    """How many of the watchers lag behind, because their clients do not read the events in time."""
    leases: int | None = None
    """How many more leases were granted than revoked since etcd started. etcd does not report their actual number."""
    pending_writes: int | None = None
    watch_streams: int | None = None
    """How many gRPC streams carry the watchers. A stream needs far more memory than a watcher."""
    keep_alive_streams: int | None = None
    """How many gRPC streams renew leases."""
    connections: int | None = None
    """The number of etcd's file descriptors, all but a few dozen of which are connections."""
    memory_used: int | None = None
    """The bytes that etcd has allocated. They exclude the database's cached pages, which the kernel can evict."""
    memory_limit: int | None = None
    """The bytes that the member's instance type has for etcd. This is an estimate, and does not come from etcd."""


@dataclass(frozen=True)
class CpuSample:
    """How scarce the CPU of an instance was during a sample of up to a few seconds."""

    wait_percent: int
    """The share of the time in which etcd could not get a CPU."""
    pause_milliseconds: int
    """How late a sleeping program woke up on average. Every request to etcd suffers such a pause, too."""


@dataclass(frozen=True)
class LiveData:
    """The size of the current keys and values, without their history."""

    keys: int
    measured_keys: int
    """How many of the keys were read before the measurement reached its limits."""
    measured_bytes: int
    revisions: int | None = None
    """How many revisions were written since the last compaction, or None if that is unknown."""

    @property
    def is_complete(self) -> bool:
        """Return whether all keys were read."""
        return self.measured_keys >= self.keys

    @property
    def estimated_bytes(self) -> int:
        """Return the size of all keys, assuming that the unread ones resemble the others."""
        return (
            self.measured_bytes
            if self.is_complete
            else self.measured_bytes * self.keys // max(self.measured_keys, 1)
        )
