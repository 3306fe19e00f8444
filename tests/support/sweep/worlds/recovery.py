"""Define the worlds of ``repair``, and of the restore of a whole cluster."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from etcd_resize.model.records import BOOTSTRAPPING
from tests.support.fakes.recovery.recovery_steps import get_host, recover_without_replacements
from tests.support.sweep.operations import Operation, SweptWorld
from tests.support.sweep.stack import SweptStack
from tests.support.sweep.worlds import situations

_GIVE_UP_ALL = "--give-up etcd-1,etcd-2,etcd-3"


class _RepairInFailedZone(Operation):
    """A repair that exits with 1 even after its success, because it cannot replace the lost members."""

    def attempt(self) -> None:
        """Run the repair once. It is finished if the cluster serves again."""
        super().attempt()
        self.is_finished = self.world.read_database() is not None and not self.world.state.recovery.unfinished


def _define_repair(
    name: str, arrange: Callable[[], SweptStack], consent: str = "", **options: bool
) -> SweptWorld:
    return SweptWorld(f"repair-{name}", lambda: Operation(arrange(), f"repair {consent} --yes"), **options)


def _define_restore(
    name: str, arrange: Callable[[], SweptStack], consent: str = "", **options: bool
) -> SweptWorld:
    def prepare() -> Operation:
        world = arrange()
        return Operation(world, f"restore {world.bucket.snapshots[0]} {consent} --yes")

    return SweptWorld(f"restore-{name}", prepare, **options)


def _leave_survivor_without_space() -> SweptStack:
    world = situations.leave_one_survivor()
    get_host(world, 3).machine.unrestorable = True
    return world


def _refill_disks_of_given_up_members() -> SweptStack:
    """Let given-up members take another write, before their disks are full again."""
    world = situations.fill_disks(1, 2, 3)
    recover_without_replacements(world, ["etcd-1", "etcd-2", "etcd-3"])
    world.clock.sleep(600)

    situations.break_hosts(world, 1, 2, 3, is_disk_full=False)
    for instance in world.hosts:
        world.set_power(instance, is_powered=True)
    assert world.write()

    return situations.break_hosts(world, 1, 2, 3, is_disk_full=True)


def _damage_oldest_snapshot() -> SweptStack:
    world = situations.create_healthy_stack()
    world.bucket.snapshots.clear()
    world.take_snapshot(is_damaged=True)
    return world


WORLDS = (
    _define_repair("two-survivors", partial(situations.leave_two_survivors, Tls="on")),
    _define_repair("stopped-survivor", situations.stop_newest_survivor),
    _define_repair("one-survivor", situations.leave_one_survivor),
    _define_repair("stale-survivor", situations.leave_stale_survivor),
    _define_repair("only-snapshots", situations.leave_only_snapshots, includes_update=True),
    _define_repair("damaged-member", situations.damage_only_member),
    _define_repair("full-disk", situations.fill_disk_of_survivor, holds_back=True),
    _define_repair("no-space", _leave_survivor_without_space, holds_back=True),
    _define_repair("hidden-members", situations.hide_members, holds_back=True),
    _define_repair("partition", situations.partition_members, holds_back=True),
    _define_repair("failed-zone", situations.lose_zone_of_majority, holds_back=True),
    _define_repair(
        "failed-only-zone", situations.lose_zone_of_only_member, holds_back=True, fails_aws_calls=False
    ),
    _define_repair("disabled-key", situations.disable_key_of_newest_snapshot, holds_back=True),
    _define_repair("interrupted", situations.interrupt_recovery),
    _define_repair("stopped-first-member", situations.stop_first_member_of_recovery, fails_aws_calls=False),
    _define_repair(
        "bootstrapping-stopped-first-member", partial(situations.stop_first_member_of_recovery, BOOTSTRAPPING)
    ),
    _define_repair(
        "bootstrapping-stopped-old-members",
        partial(situations.stop_old_members_during_bootstrap, has_started=True),
        fails_aws_calls=False,
    ),
    _define_repair(
        "before-bootstrap-stopped-old-members",
        partial(situations.stop_old_members_during_bootstrap, has_started=False),
        holds_back=True,
    ),
    _define_repair(
        "lost-chosen-member",
        partial(situations.lose_chosen_member, has_started=False),
        holds_back=True,
        fails_aws_calls=False,
    ),
    _define_repair("stopped-majority", situations.stop_majority, fails_aws_calls=False),
    _define_repair(
        "given-up-majority",
        partial(situations.fill_disks, 1, 2),
        "--give-up etcd-1,etcd-2",
        fails_aws_calls=False,
    ),
    _define_repair(
        "given-up-cluster", partial(situations.fill_disks, 1, 2, 3), _GIVE_UP_ALL, fails_aws_calls=False
    ),
    SweptWorld(
        "repair-abandoned-zone",
        lambda: _RepairInFailedZone(
            situations.lose_zone_of_majority(), "repair --abandon etcd-2,etcd-3 --yes"
        ),
        fails_aws_calls=False,
    ),
    _define_repair("returned-member", situations.return_abandoned_cluster),
    _define_repair(
        "returned-cluster",
        partial(situations.return_abandoned_cluster, 3, is_fenced=False),
        fails_aws_calls=False,
    ),
    SweptWorld(
        "replace-returned-full-disks",
        lambda: Operation(_refill_disks_of_given_up_members(), "replace --all --yes"),
        holds_back=True,
    ),
    _define_repair(
        "abandoned-cluster", situations.abandon_whole_cluster, holds_back=True, fails_aws_calls=False
    ),
    _define_repair("crash-loop", situations.crash_all_members, holds_back=True, fails_aws_calls=False),
    _define_repair("split-member", situations.split_member_off, holds_back=True),
    _define_restore("disabled-key", situations.disable_snapshot_key, holds_back=True),
    _define_restore("healthy", situations.create_healthy_stack),
    _define_restore("two-survivors", situations.leave_two_survivors),
    _define_restore("interrupted", situations.interrupt_recovery),
    _define_restore("stopped-instances", situations.stop_all_instances, holds_back=True),
    _define_restore("hidden-members", situations.hide_members, holds_back=True),
    _define_restore("given-up-cluster", situations.hide_members, _GIVE_UP_ALL, fails_aws_calls=False),
    _define_restore("deleted-database", partial(situations.delete_database_files, 1, 1), holds_back=True),
    _define_restore("crash-loop", situations.crash_all_members, holds_back=True, fails_aws_calls=False),
    _define_restore(
        "returned-member", situations.return_abandoned_cluster, holds_back=True, fails_aws_calls=False
    ),
    _define_restore("damaged-snapshot", _damage_oldest_snapshot, holds_back=True),
    _define_restore("failed-zone", situations.lose_zone_of_majority, holds_back=True),
)
