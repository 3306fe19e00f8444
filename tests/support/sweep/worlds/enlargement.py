"""Define the worlds of an update that makes the members' volumes larger, and names no member."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from tests.support.fakes.recovery.recovery_steps import get_instance
from tests.support.fakes.stacks.cloudformation import get_entry_instance
from tests.support.sweep.operations import Operation, SweptWorld
from tests.support.sweep.stack import SweptStack
from tests.support.sweep.worlds import situations

VOLUME_GIB = 40


class _Enlargement(Operation):
    """An update without the command's checks, so that only the functions can refuse it."""

    def __init__(self, world: SweptStack) -> None:
        super().__init__(world, f"deploy VolumeSize={VOLUME_GIB}")
        self._large_instances = self._list_large_instances()

    def attempt(self) -> None:
        self.update_with_sam(VolumeSize=str(VOLUME_GIB))

        large_instances = self._list_large_instances()
        if self._large_instances - large_instances:
            self.violations.append("a member is replaced without a reason")
        if self.is_finished and len(large_instances) < len(self.world.member_entries):
            self.violations.append("a member lacks the changed value")

    def _list_large_instances(self) -> set[str]:
        sizes = self.world.instances.sizes
        instances = map(get_entry_instance, self.world.member_entries)
        return {instance for instance in instances if sizes[instance].volume_gib >= VOLUME_GIB}


def _define_world(name: str, arrange: Callable[[], SweptStack], *, holds_back: bool = False) -> SweptWorld:
    return SweptWorld(
        f"enlarge-{name}", lambda: _Enlargement(arrange()), holds_back=holds_back, includes_update=True
    )


def _enlarge_by_hand(volume_gib: int, *numbers: int) -> SweptStack:
    world = situations.create_healthy_stack()
    for number in numbers:
        instance = get_instance(world, number)
        world.instances.sizes[instance] = replace(world.instances.sizes[instance], volume_gib=volume_gib)
    return world


def _fail_update_without_rollback() -> SweptStack:
    """Store the settings of an update that has marked etcd-3, but has then failed with ``--disable-rollback``."""
    world = _enlarge_by_hand(VOLUME_GIB, 1, 2)
    deployed = world.settings
    world.send_settings_event(VolumeSize=str(VOLUME_GIB), TimeoutSeconds="601")
    world.settings = deployed
    return world


WORLDS = (
    _define_world("last-member", partial(_enlarge_by_hand, VOLUME_GIB, 1, 2)),
    _define_world("after-disabled-rollback", _fail_update_without_rollback),
    _define_world("larger-by-hand", partial(_enlarge_by_hand, 2 * VOLUME_GIB, 2), holds_back=True),
    _define_world("split-member", partial(situations.split_member_off, is_stopped=True), holds_back=True),
)
