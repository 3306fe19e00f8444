"""Define what a confirmation covers, and decide whether it still holds. This module does no I/O."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

from etcd_resize.model.records import State
from etcd_resize.planning.health.assessment import AssessedMember

QUORUM_NEWS = "the cluster works again"


@dataclass(frozen=True, order=True)
class Consequence:
    """One thing that a command does if the user confirms it."""

    action: str
    """A verb phrase that takes the target as its object, such as ``stop`` or ``discard the data of``."""
    target: str = ""
    """The ID of what is affected. A member's name does not identify it, because a new instance takes the name over."""
    label: str = field(default="", compare=False)
    """How a message names the target, if the ID alone would not do."""

    def __str__(self) -> str:
        return f"{self.action} {self.label or self.target}".strip()


@dataclass(frozen=True)
class Terms:
    """What the user agrees to.

    The terms must leave out everything that changes in a working cluster, such as revisions and the newest snapshot.
    """

    consequences: Collection[Consequence] = ()
    """The most that the command may do. It may do less."""
    reasons: Collection[str] = ()
    """The facts that must still hold, each as a clause such as ``the cluster has no quorum``."""
    news: str = ""
    """A fact that explains all other differences if the user has not seen it, such as ``QUORUM_NEWS``."""


def build_member_consequence(action: str, member: AssessedMember) -> Consequence:
    """Return the consequence of an action on a member, which its instance identifies if it has one."""
    if member.instance:
        return Consequence(action, member.instance.id, member.instance.label)
    return Consequence(action, member.address, member.name)


def compare_terms(shown: Terms, current: Terms) -> list[str]:
    """Return a clause for each reason that is gone, and for each consequence that the user has not seen."""
    lost_reasons = set(shown.reasons) - set(current.reasons)
    new_consequences = set(current.consequences) - set(shown.consequences)

    differences = [f"it is no longer certain that {reason}" for reason in sorted(lost_reasons)]
    differences += [f"the command would now {consequence}" for consequence in sorted(new_consequences)]
    if differences and current.news not in {"", shown.news}:
        return [current.news]
    return differences


def compare_states(before: State | None, after: State | None) -> list[str]:
    """Return a clause if the stored state shows that a recovery, an update or a deletion has been at work.

    None stands for a state that is missing or inaccessible. Each of these operations takes the lock, and no scheduled
    job does.
    """
    if before is None and after is None:
        return []
    if after is None:
        return ["the stored state can no longer be read"]
    if before is None:
        return ["the stored state, which could not be read, is back"]

    if _get_recovery_progress(before) != _get_recovery_progress(after):
        return ["another repair or restore has run, or is still running"]
    if before.lock.event_id != after.lock.event_id:
        return ["another update, repair or restore has taken the cluster's lock"]
    return []


def _get_recovery_progress(state: State) -> object:
    recovery = state.recovery
    return recovery.number, recovery.run_id, recovery.phase, recovery.unfinished, recovery.last_heartbeat
