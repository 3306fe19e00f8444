"""Define the worlds of a shrink from three members to one."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from tests.support.sweep.operations import Operation, SweptWorld
from tests.support.sweep.outcomes import Outcome
from tests.support.sweep.stack import SweptStack
from tests.support.sweep.worlds import situations


class _Shrink(Operation):
    """A run of ``etcd-resize resize``."""

    def __init__(self, world: SweptStack) -> None:
        super().__init__(world, "resize 1 --yes")

    def observe_outcome(self) -> Outcome:
        """Also count the writes in the snapshots, because a shrink must take one before a member leaves."""
        outcome = super().observe_outcome()
        saved = {
            ("snapshot", write)
            for database in self.world.files.values()
            for write in database.writes & outcome.kept_data
        }
        return replace(outcome, kept_data=outcome.kept_data | saved)


class _ShrinkWithSam(_Shrink):
    """An update without the command's checks, so that only the functions can refuse it."""

    def attempt(self) -> None:
        self.update_with_sam(ClusterSize="1")


def _define_refusal(name: str, arrange: Callable[[], SweptStack]) -> SweptWorld:
    return SweptWorld(
        f"shrink-{name}", lambda: _ShrinkWithSam(arrange()), holds_back=True, includes_update=True
    )


def _make_leaving_member_lead() -> SweptStack:
    world = situations.create_healthy_stack()
    world.etcd.leader = world.etcd.members[-1].id
    return world


def _crash_staying_member() -> SweptStack:
    world = situations.break_hosts(situations.create_healthy_stack(), 1, has_crashed=True)
    world.write()
    return world


def _raise_corruption_alarm() -> SweptStack:
    world = situations.create_healthy_stack()
    world.etcd.alarms = ("CORRUPT on etcd-1",)
    return world


WORLDS = (
    SweptWorld("shrink-healthy", lambda: _Shrink(_make_leaving_member_lead()), includes_update=True),
    _define_refusal("dead-staying-member", _crash_staying_member),
    _define_refusal("no-quorum", situations.leave_one_survivor),
    _define_refusal("corruption", _raise_corruption_alarm),
    _define_refusal("split-member", partial(situations.split_member_off, is_stopped=True)),
    _define_refusal("disabled-key", situations.disable_snapshot_key),
    _define_refusal("unfinished-recovery", situations.interrupt_recovery),
)
