"""Define the evidence about an event of CloudFormation, and the verdict that ``planning.admission`` draws from it."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_resize.model.aws.stack_status import StackStatus

RESPONSE_URL_SECONDS = 7200.0
"""How long a response URL is valid. Lambda discards an event after half of that time."""


@dataclass(frozen=True)
class Delivery:
    """An event as one invocation has received it. The times are whole seconds since the epoch."""

    id: str
    is_delete: bool
    signed_at: float
    """When CloudFormation presigned the response URL, or 0 if the URL does not show that."""
    date: float
    """The event's place in the order: ``signed_at``, or else the time of its arrival. It is 0 for a recovery."""


@dataclass(frozen=True)
class HistoryEntry:
    """An entry of the stack's history, which DescribeStackEvents returns."""

    time: float
    logical_id: str
    """The resource, or empty for the stack itself."""
    status: str
    """The new status, or empty if it is unknown."""


@dataclass(frozen=True)
class EventVerdict:
    """What is known about an event that is handled."""

    date: float = 0.0
    """The event's ``Delivery.date``."""
    stack_status: str = ""
    """The status under which the stack has sent the event, or empty if it is unknown."""
    claimed_at: float = 0.0
    """The time up to which the event claims the turns, or 0 if the stack's history has not confirmed the event."""
    may_be_late: bool = False
    """Whether the event's date fits only a turn that has ended, or the response URL has no date."""

    @property
    def rolls_back(self) -> bool | None:
        """Return whether the event is part of a rollback, or None if that is unknown.

        A completed rollback sends no event, so that status is an outdated one from before the current operation.
        """
        return StackStatus(self.stack_status).is_in_rollback if self.stack_status else None
