"""Define the statuses of a CloudFormation stack, what each of them allows, and what leads out of it.

The statuses of resources have some of the same names, but other meanings, so they remain strings.
"""

from __future__ import annotations

from enum import Enum, Flag, StrEnum, auto
from typing import NamedTuple


class Phase(Enum):
    """How far the stack's latest operation has come."""

    PENDING = auto()
    """The stack has only a change set, and no resources."""
    APPLYING = auto()
    ROLLING_BACK = auto()
    CLEANING_UP = auto()
    """An update or its rollback has succeeded, and CloudFormation is deleting the resources that it has replaced."""
    SUCCEEDED = auto()
    ROLLED_BACK = auto()
    FAILED = auto()
    """The operation or its rollback has stopped halfway."""
    UNKNOWN = auto()


class Allows(Flag):
    """The changes that a stack accepts, apart from its deletion."""

    NOTHING = 0
    UPDATE = auto()
    RESTORE = auto()
    REPAIR = auto()
    RECOVERY = RESTORE | REPAIR
    ALL = UPDATE | RECOVERY


class WayOut(Enum):
    """The step that leads out of a status in which the stack accepts no update."""

    WAIT = auto()
    CREATE = auto()
    RECREATE = auto()
    """The creation was rolled back, so the stack has no data. A deployment deletes it, and creates it again."""
    DELETE_AND_RECREATE = auto()
    """The rollback of the creation has failed. A deployment would only repeat it, so ``delete`` comes first."""
    ROLL_BACK = auto()
    CONTINUE_ROLLBACK = auto()
    DELETE = auto()
    FINISH_DELETION = auto()
    ASK_SUPPORT = auto()
    """CloudFormation's API has no call that leads out, except for the deletion."""


class StackStatus(StrEnum):
    """The status of a stack. Any string is accepted, because AWS may add statuses."""

    UNKNOWN = ""
    """The status could not be read."""
    REVIEW_IN_PROGRESS = "REVIEW_IN_PROGRESS"
    CREATE_IN_PROGRESS = "CREATE_IN_PROGRESS"
    CREATE_COMPLETE = "CREATE_COMPLETE"
    CREATE_FAILED = "CREATE_FAILED"
    ROLLBACK_IN_PROGRESS = "ROLLBACK_IN_PROGRESS"
    ROLLBACK_COMPLETE = "ROLLBACK_COMPLETE"
    ROLLBACK_FAILED = "ROLLBACK_FAILED"
    UPDATE_IN_PROGRESS = "UPDATE_IN_PROGRESS"
    UPDATE_COMPLETE_CLEANUP_IN_PROGRESS = "UPDATE_COMPLETE_CLEANUP_IN_PROGRESS"
    UPDATE_COMPLETE = "UPDATE_COMPLETE"
    UPDATE_FAILED = "UPDATE_FAILED"
    UPDATE_ROLLBACK_IN_PROGRESS = "UPDATE_ROLLBACK_IN_PROGRESS"
    UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS = "UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS"
    UPDATE_ROLLBACK_COMPLETE = "UPDATE_ROLLBACK_COMPLETE"
    UPDATE_ROLLBACK_FAILED = "UPDATE_ROLLBACK_FAILED"
    IMPORT_IN_PROGRESS = "IMPORT_IN_PROGRESS"
    IMPORT_COMPLETE = "IMPORT_COMPLETE"
    IMPORT_ROLLBACK_IN_PROGRESS = "IMPORT_ROLLBACK_IN_PROGRESS"
    IMPORT_ROLLBACK_COMPLETE = "IMPORT_ROLLBACK_COMPLETE"
    IMPORT_ROLLBACK_FAILED = "IMPORT_ROLLBACK_FAILED"
    DELETE_IN_PROGRESS = "DELETE_IN_PROGRESS"
    DELETE_COMPLETE = "DELETE_COMPLETE"
    DELETE_FAILED = "DELETE_FAILED"

    @classmethod
    def _missing_(cls, value: object) -> StackStatus:
        status = str.__new__(cls, value)
        status._name_ = status._value_ = str(value)
        return status

    @property
    def _rules(self) -> StatusRules:
        return STATUS_RULES.get(self, _APPLYING if self.endswith("_IN_PROGRESS") else _UNKNOWN)

    @property
    def phase(self) -> Phase:
        """Return how far the latest operation has come."""
        return self._rules.phase

    @property
    def way_out(self) -> WayOut | None:
        """Return the step that leads out of this status, or None if the stack needs none."""
        return self._rules.way_out

    def allows(self, change: Allows) -> bool:
        """Return whether a stack in this status accepts the change."""
        return change in self._rules.allows

    @property
    def is_changing(self) -> bool:
        """Return whether an operation is in progress, including its rollback and its cleanup."""
        return self.may_change_members or self.phase == Phase.CLEANING_UP

    @property
    def may_change_members(self) -> bool:
        """Return whether an operation or its rollback is in progress, and has not reached its cleanup."""
        return self.phase in {Phase.APPLYING, Phase.ROLLING_BACK}

    @property
    def is_complete(self) -> bool:
        """Return whether the latest operation has succeeded, or was rolled back completely."""
        return self.phase in {Phase.SUCCEEDED, Phase.ROLLED_BACK}

    @property
    def has_failed(self) -> bool:
        """Return whether the latest operation has ended with a failure or a rollback."""
        return self.phase in {Phase.FAILED, Phase.ROLLED_BACK}

    @property
    def is_update(self) -> bool:
        """Return whether the latest operation is an update, or the rollback of one."""
        return self.startswith("UPDATE_")

    @property
    def is_deletion(self) -> bool:
        """Return whether the deletion of the stack has begun."""
        return self.startswith("DELETE_")

    @property
    def blocks_deletion(self) -> bool:
        """Return whether AWS refuses to delete the stack, because an update or an import has not ended."""
        return self.is_changing and self.startswith(("UPDATE_", "IMPORT_"))

    @property
    def is_in_rollback(self) -> bool:
        """Return whether a rollback has begun, and is not complete."""
        return "ROLLBACK" in self and not self.is_complete

    @property
    def is_being_created(self) -> bool:
        """Return whether the creation of the stack, or the rollback of its creation, is in progress."""
        return self in {StackStatus.CREATE_IN_PROGRESS, StackStatus.ROLLBACK_IN_PROGRESS}

    @property
    def is_creation_rolled_back(self) -> bool:
        """Return whether the creation has failed, and its rollback has ended, successfully or not."""
        return self.way_out in {WayOut.RECREATE, WayOut.DELETE_AND_RECREATE}

    @property
    def was_created(self) -> bool:
        """Return whether the stack may hold data, because its creation has started and was not rolled back."""
        return self.phase != Phase.PENDING and not self.is_creation_rolled_back

    @property
    def has_cluster(self) -> bool:
        """Return whether the creation of the stack has succeeded, and no deletion is in progress or complete."""
        return self._rules.has_cluster

    @property
    def must_be_deleted(self) -> bool:
        """Return whether the stack can only be deleted, although its members may still have data."""
        return self.way_out in {WayOut.DELETE, WayOut.FINISH_DELETION}


class StatusRules(NamedTuple):
    """A row of ``STATUS_RULES``."""

    phase: Phase
    allows: Allows
    way_out: WayOut | None = None
    has_cluster: bool = True


def _without_cluster(phase: Phase, way_out: WayOut) -> StatusRules:
    return StatusRules(phase, Allows.NOTHING, way_out, has_cluster=False)


_APPLYING = StatusRules(Phase.APPLYING, Allows.NOTHING, WayOut.WAIT)
_ROLLING_BACK = StatusRules(Phase.ROLLING_BACK, Allows.NOTHING, WayOut.WAIT)
_CLEANING_UP = StatusRules(Phase.CLEANING_UP, Allows.NOTHING, WayOut.WAIT)
_UNKNOWN = StatusRules(Phase.UNKNOWN, Allows.ALL)
"""A status that AWS adds must not block a rescue. CloudFormation itself refuses what that status does not allow."""

STATUS_RULES = {
    StackStatus.REVIEW_IN_PROGRESS: _without_cluster(Phase.PENDING, WayOut.CREATE),
    StackStatus.CREATE_IN_PROGRESS: _without_cluster(Phase.APPLYING, WayOut.WAIT),
    StackStatus.CREATE_COMPLETE: StatusRules(Phase.SUCCEEDED, Allows.ALL),
    StackStatus.CREATE_FAILED: _without_cluster(Phase.FAILED, WayOut.DELETE),
    StackStatus.ROLLBACK_IN_PROGRESS: _without_cluster(Phase.ROLLING_BACK, WayOut.WAIT),
    StackStatus.ROLLBACK_COMPLETE: _without_cluster(Phase.ROLLED_BACK, WayOut.RECREATE),
    StackStatus.ROLLBACK_FAILED: _without_cluster(Phase.FAILED, WayOut.DELETE_AND_RECREATE),
    StackStatus.UPDATE_IN_PROGRESS: _APPLYING,
    StackStatus.UPDATE_COMPLETE_CLEANUP_IN_PROGRESS: _CLEANING_UP,
    StackStatus.UPDATE_COMPLETE: StatusRules(Phase.SUCCEEDED, Allows.ALL),
    StackStatus.UPDATE_FAILED: StatusRules(Phase.FAILED, Allows.RECOVERY, WayOut.ROLL_BACK),
    StackStatus.UPDATE_ROLLBACK_IN_PROGRESS: _ROLLING_BACK,
    StackStatus.UPDATE_ROLLBACK_COMPLETE_CLEANUP_IN_PROGRESS: _CLEANING_UP,
    StackStatus.UPDATE_ROLLBACK_COMPLETE: StatusRules(Phase.ROLLED_BACK, Allows.ALL),
    StackStatus.UPDATE_ROLLBACK_FAILED: StatusRules(Phase.FAILED, Allows.REPAIR, WayOut.CONTINUE_ROLLBACK),
    StackStatus.IMPORT_IN_PROGRESS: _APPLYING,
    StackStatus.IMPORT_COMPLETE: StatusRules(Phase.SUCCEEDED, Allows.ALL),
    StackStatus.IMPORT_ROLLBACK_IN_PROGRESS: _ROLLING_BACK,
    StackStatus.IMPORT_ROLLBACK_COMPLETE: StatusRules(Phase.ROLLED_BACK, Allows.ALL),
    StackStatus.IMPORT_ROLLBACK_FAILED: StatusRules(Phase.FAILED, Allows.RECOVERY, WayOut.ASK_SUPPORT),
    StackStatus.DELETE_IN_PROGRESS: _without_cluster(Phase.APPLYING, WayOut.WAIT),
    StackStatus.DELETE_COMPLETE: _without_cluster(Phase.SUCCEEDED, WayOut.CREATE),
    StackStatus.DELETE_FAILED: StatusRules(Phase.FAILED, Allows.NOTHING, WayOut.FINISH_DELETION),
}
"""What each status means and allows, and what leads out of it."""
