"""Define the stored lock that admits only one disruptive operation at a time."""

from __future__ import annotations

from dataclasses import dataclass

RESTART_LOCK_OBJECT_NAME = "restarts.json"


@dataclass(frozen=True)
class RestartLock:
    """The content of ``restarts.json``. One that release 0.8 has stored has only the field ``until``."""

    until: float = 0.0
    """When the lock expires, in seconds since the epoch. It is 0 after a release."""
    token: str = ""
    """A random value by which the holder recognizes its own lock."""
    holder: str = ""
    """The operation that holds the lock, as a message names it."""
    is_stack_event: bool = False
    """Whether the holder is an event of CloudFormation, which any later event may overtake."""
    step_started_at: float = 0.0
    """When the holder's latest step began, or 0 before its first step."""
    members: tuple[str, ...] = ()
    """The IDs of the members that the latest step affects."""
