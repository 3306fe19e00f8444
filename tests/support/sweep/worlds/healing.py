"""Define the worlds in which the scheduled health check heals a member, or must leave it alone."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from etcd_resize.errors import EtcdResizeError
from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.maintenance.healing import heal_dead_member
from tests.support.fakes.durations import Durations
from tests.support.fakes.recovery.mishaps import Mishap
from tests.support.fakes.recovery.recovery_steps import get_host, get_instance
from tests.support.sweep.operations import Operation, SweptWorld
from tests.support.sweep.stack import SweptStack
from tests.support.sweep.worlds import situations

CHECK_COUNT, REPLACE_AFTER_SECONDS, MAX_SNAPSHOT_AGE_SECONDS = 7, 300.0, 86400.0


class _Healing(Operation):
    """Some minutes of scheduled health checks. Nobody reads their advice."""

    def __init__(self, world: SweptStack, snapshot_age: float = 0.0) -> None:
        super().__init__(world, "")
        world.bucket.stored_at = world.clock.now - snapshot_age
        self.cluster.account.refresh_service("cloudformation")

    def attempt(self) -> None:
        world = self.world
        for _ in range(CHECK_COUNT):
            world.clock.sleep(60)
            self.transcript.append(self._run_health_check())
            self._carry_out_requests()
            self.is_finished = world.etcd.has_quorum and not (world.etcd.down or world.etcd.hidden)
            if self.is_finished:
                return

    def _run_health_check(self) -> str:
        stack = self.world.stack()
        try:
            report = check_cluster_health(stack, MAX_SNAPSHOT_AGE_SECONDS)
            assert report
            return heal_dead_member(stack, report, REPLACE_AFTER_SECONDS).step_text
        except EtcdResizeError as error:
            return str(error)

    def _carry_out_requests(self) -> None:
        """Do what the function has asked of EC2 and CloudFormation."""
        world, stack = self.world, self.cluster.stack
        while world.instances.power_actions:
            action, instance = world.instances.power_actions.pop().split()
            world.disruptions.add(f"{action} {world.hosts[instance].name}")
            if not world.mishaps.strikes(Mishap.FUTILE_START, instance):
                world.set_power(instance, is_powered=True)
        while world.stacks.updates:
            world.disruptions.add("begin a replacement")
            stack.update(stack.parameters | world.stacks.updates.pop())


def _define_world(name: str, arrange: Callable[[], SweptStack], **options: bool) -> SweptWorld:
    return SweptWorld(f"healing-{name}", lambda: _Healing(arrange()), **options)


def _stop_member() -> SweptStack:
    world = situations.create_healthy_stack()
    world.set_power(get_instance(world, 2), is_powered=False)
    return world


def _fill_disk() -> SweptStack:
    return situations.break_hosts(situations.create_healthy_stack(), 2, is_disk_full=True)


def _silence_member_with_deleted_files() -> SweptStack:
    world = situations.delete_database_files(3, 2)
    check_cluster_health(world.stack())
    return situations.break_hosts(world, 2, is_firewalled=True)


def _start_member_slowly() -> SweptStack:
    world = situations.create_healthy_stack()
    world.set_durations(Durations(start=3600, database_bytes=8 * 1024**3))
    world.begin_slow_start(get_host(world, 2).machine)
    return world


def _fail_zone() -> SweptStack:
    world = situations.lose_one_member()
    world.instances.failed_zones = frozenset({world.instances.zone})
    return world


def _lose_two_of_five_members() -> SweptStack:
    return situations.terminate_members(situations.create_healthy_stack(5), 2, 3)


def _lose_member_and_key() -> SweptStack:
    return situations.terminate_members(situations.disable_snapshot_key(), 2)


WORLDS = (
    _define_world("stopped-member", _stop_member),
    _define_world("full-disk", _fill_disk),
    _define_world("terminated-member", situations.lose_one_member),
    _define_world("silent-member-with-deleted-files", _silence_member_with_deleted_files),
    _define_world("starting-member", _start_member_slowly, holds_back=True),
    _define_world("two-dead-members", _lose_two_of_five_members, holds_back=True),
    _define_world("no-quorum", situations.stop_newest_survivor, holds_back=True),
    _define_world("hidden-members", situations.hide_members, holds_back=True),
    _define_world("split-member", situations.split_member_off, holds_back=True),
    _define_world(
        "stopped-split-member", partial(situations.split_member_off, is_stopped=True), holds_back=True
    ),
    _define_world("failed-zone", _fail_zone, holds_back=True),
    _define_world("disabled-key", _lose_member_and_key, holds_back=True),
    SweptWorld(
        "healing-old-snapshot",
        lambda: _Healing(situations.lose_one_member(), 2 * MAX_SNAPSHOT_AGE_SECONDS),
        holds_back=True,
    ),
)
