"""Define a deleted stack that had a cluster, and the spellings of ``RestoreFrom`` that confirm an older snapshot.

A single confirmation names the last deleted stack, so it expires with the next deletion, even if it stays in a file.
"""

from __future__ import annotations

from dataclasses import dataclass

CONFIRMATION_SEPARATOR = "@confirm-"
"""Separates the snapshot's URI from the confirmation. ``template.yaml`` splits the parameter here, too."""
PERMANENT_CONFIRMATION = f"{CONFIRMATION_SEPARATOR}always"
"""Ends the ``RestoreFrom`` of a test cluster that starts from the same snapshot after each deletion."""


@dataclass(frozen=True)
class DeletedStack:
    """A deleted cluster stack whose creation had succeeded."""

    id: str
    restore_from: str = ""
    """The last value of its parameter ``RestoreFrom``."""
    bucket: str = ""
    """The name of its snapshot bucket, or empty if that is unknown."""

    def add_confirmation(self, snapshot: str) -> str:
        """Return the value of ``RestoreFrom`` that prefers this snapshot to the data that the stack has left."""
        short_id = self.id.rpartition("/")[2][:8]
        return f"{snapshot}{CONFIRMATION_SEPARATOR}{short_id}"


def remove_confirmation(restore_from: str) -> str:
    """Return a value of ``RestoreFrom`` without its confirmation, if it has one."""
    return restore_from.partition(CONFIRMATION_SEPARATOR)[0]
