"""Model what EC2 reports about the instance of a member."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_resize.model.specs import TERMINATED


@dataclass(frozen=True)
class MemberInstance:
    """The EC2 instance of a member."""

    member: str
    """The name of the member."""
    address: str
    id: str
    state: str
    """The EC2 state name. It is also ``terminated`` if EC2 no longer knows the instance."""
    seconds_since_restart: float = float("inf")
    """The time since the instance was stopped and started again, or infinity if that never happened."""
    has_provider_tag: bool = True
    """Whether the instance has the tag that permits the Lambda functions to modify it."""
    zone: str = ""
    """The name of the availability zone, or empty if EC2 no longer knows the instance."""
    launched_at: float = 0.0
    """The time of the last launch or start, in seconds since the epoch."""
    state_reason: str = ""
    """EC2's code for the last change of the state, such as ``Server.InsufficientInstanceCapacity``."""
    state_changed_at: float | None = None
    """The time at which a stop or a termination was requested, in seconds since the epoch, or None if it is unknown."""

    @property
    def label(self) -> str:
        """Return the member name and the instance ID, as messages show them."""
        return f"{self.member} ({self.id})"

    @property
    def is_stopped(self) -> bool:
        """Return whether the instance has stopped, or is stopping."""
        return self.state in {"stopping", "stopped"}

    @property
    def is_terminated(self) -> bool:
        """Return whether the instance is terminated, or is being terminated."""
        return self.state in {"shutting-down", TERMINATED}
