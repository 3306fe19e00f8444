"""What a restore or a repair would do. ``Provider`` finds it out, and ``etcd-resize`` prints it before it asks."""

from __future__ import annotations

from dataclasses import dataclass

AUTO, KEEP, REVOKE = "auto", "keep", "revoke"
LEASES = AUTO, KEEP, REVOKE
"""What happens to the leases in restored data. ``auto`` revokes those of at most ``LONGEST_LOCK``."""
LONGEST_LOCK = 300
"""Seconds. A short lease says who holds a lock or is alive, which is wrong after a restore. A long one is data: flannel
holds each subnet by a lease of a day, and exits when it loses it."""


@dataclass(frozen=True)
class Leased:
    """The leases that hold keys under one prefix."""

    prefix: str
    revoked: int = 0
    kept: int = 0


@dataclass(frozen=True)
class Survey:
    """What clients will find in restored data."""

    revoked: int = 0
    kept: int = 0
    """Numbers of all leases. One can hold keys under several prefixes, or none."""
    prefixes: tuple[Leased, ...] = ()
    """The prefix with most leases first."""
    patroni: tuple[str, ...] = ()
    """The prefix of each Patroni cluster."""
    reported: float = 0.0
    """Time of the last health report, in seconds since the epoch; 0 without one. All earlier writes are there."""


@dataclass(frozen=True)
class Source:
    """Data with which a cluster without a quorum can begin anew."""

    member: str = ""
    """The name of the member that has it; empty for a snapshot."""
    uri: str = ""
    revision: int = 0
    """0 if the instance tells it only after its etcd has stopped."""
    until: float = 0.0
    """It has all writes that were acknowledged before this time, in seconds since the epoch; 0 if that is not known."""
    problem: str = ""
    """Why the snapshot cannot be restored, or why the member's data cannot be read."""


@dataclass(frozen=True)
class Outlook:
    """The answer to a check."""

    survey: Survey | None = None
    """None if the data cannot be read. Then all leases stay."""
    has_quorum: bool = False
    older: tuple[str, ...] = ()
    """Members whose instances can neither upload their data nor wake after they were stopped."""
    sources: tuple[Source, ...] = ()
    """For a repair: the one with which it begins, then the others that were considered."""
