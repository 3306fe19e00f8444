"""Define the input and the result of the checklist. This module does no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum, auto

from etcd_resize.model.formats.serialization import from_dict
from etcd_resize.model.recovery.snapshots import SnapshotCheckResult
from etcd_resize_cli.diagnosis.actions import Action
from etcd_resize_cli.diagnosis.situation import Situation


@dataclass(frozen=True)
class Facts:
    """What ``status`` observes, and what only the checklist looks up. None means unknown."""

    situation: Situation
    now: float
    alarm_actions: Mapping[str, bool] | None = None
    """Whether the actions of each alarm are enabled, by the alarm's name."""
    is_protected: bool | None = None
    """Whether the top-level stack has termination protection."""
    is_other_release: bool = False
    """Whether the stack may have another release than the one that ``etcd-resize deploy`` installs."""
    clients_have_addresses: bool = False
    """Whether clients are known to reach the members by their IP addresses, and not by DNS names."""

    @property
    def is_nested(self) -> bool:
        """Return whether the stack is a part of another stack."""
        return self.situation.root_name != self.situation.name

    @property
    def last_check(self) -> SnapshotCheckResult | None:
        """Return the result of the last snapshot check, or None if the health report has none."""
        result = self.situation.report.snapshot_checked
        return from_dict(SnapshotCheckResult, result) if result else None


class ItemState(StrEnum):
    """The state of an item. The values are a part of the JSON output."""

    DONE = auto()
    OPEN = auto()
    UNKNOWN = auto()
    CHOICE = auto()
    """The user decides, so the item never changes the exit status."""


@dataclass(frozen=True)
class Item:
    """The result of one check. Its texts are complete sentences."""

    state: ItemState
    text: str
    """What was observed. For an open item, it also says what the user risks."""
    actions: tuple[Action, ...] = ()
    """The commands that close the item, in their order."""
    remedy: str = ""
    """What the user must do or know besides the commands."""
    page: str = ""
    """The page of the manual that has the steps."""


Checklist = Mapping[str, Item]
"""The items by their names, in the order in which they should be closed."""


def is_ready(checklist: Checklist) -> bool:
    """Return whether no item is open or unknown."""
    return all(item.state in {ItemState.DONE, ItemState.CHOICE} for item in checklist.values())
