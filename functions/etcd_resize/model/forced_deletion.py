"""Define the note with which ``etcd-resize delete --without-snapshot`` keeps the provider function from waiting."""

from __future__ import annotations

from dataclasses import dataclass

VALIDITY_SECONDS = 3600.0
"""How long the note applies. CloudFormation deletes other resources first, and the user's clock may be inaccurate."""


@dataclass(frozen=True)
class ForcedDeletion:
    """The record that a user has given up the unsaved data of a stack.

    It permits no loss, because it can outlast the command. The function only tries each step once, and refuses sooner.
    """

    stack_id: str = ""
    confirmed_at: float = 0.0
    """The time in seconds since the epoch."""

    def applies_to(self, stack_id: str, now: float) -> bool:
        """Return whether the deletion of this stack is probably the one that the user has forced."""
        return self.stack_id == stack_id and abs(now - self.confirmed_at) < VALIDITY_SECONDS
