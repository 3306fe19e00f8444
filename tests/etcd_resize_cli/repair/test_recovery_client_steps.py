"""Test that ``restore`` and ``repair`` say what the clients need, both before they ask and at their end."""

from __future__ import annotations

from dataclasses import replace

from etcd_resize.model.recovery_preview import LeaseSummary
from etcd_resize_cli.repair.recovery import Recovery
from tests.support.fakes.recovery_steps import create_stack, get_instance, repair
from tests.support.fakes.simulated_recovery import SimulatedOperations

ORDERS = ("/service/orders/",)


def test_restore_names_the_live_patroni_cluster_before_it_asks_and_at_its_end() -> None:
    world = create_stack(1)
    world.etcd.patroni_prefixes, uri = ORDERS, world.bucket.snapshots[0]
    operations = SimulatedOperations(world)
    recovery = Recovery(operations)
    recovery.replace_lost_members(recovery.restore_snapshot(uri, dry_run=False))
    question, _, result = operations.output.getvalue().partition("are paused, and may be read-only")
    assert "/service/orders/ will be paused" in question
    assert "Power off each node that you cannot reach" in question
    assert "patronictl resume orders" in result
    assert "/restore/revoked/" in next(iter(world.machines.values())).join_command


def test_repair_pauses_patroni_in_the_data_of_a_member_that_has_no_lease() -> None:
    world = create_stack(3)
    survivor = world.machines[get_instance(world, 3)]
    survivor.survey = LeaseSummary(patroni_prefixes=ORDERS)
    for number in (1, 2):
        world.destroy(get_instance(world, number))
    before_update, _, result = repair(world).partition("will be replaced")
    assert "/service/orders/ will be paused" in before_update
    assert before_update.count("patronictl resume orders") == 1
    assert "patronictl" not in result
    assert "follow the steps above" in result
    assert "/restore/revoked/" in survivor.join_command


def test_restore_of_data_with_users_says_twice_which_clients_to_restart() -> None:
    world = create_stack(1, Tls="on")
    uri = world.bucket.snapshots[0]
    world.bucket.restorations[uri] = replace(world.bucket.restorations[uri], admins=("etcd-resize",))
    operations = SimulatedOperations(world)
    recovery, advice = Recovery(operations), "Restart every client that logs in with a password"
    lost_members = recovery.restore_snapshot(uri, dry_run=False)
    assert operations.output.getvalue().count(advice) == 1
    assert "The users could not be compared" in operations.output.getvalue()
    recovery.replace_lost_members(lost_members)
    assert operations.output.getvalue().splitlines()[-1].startswith(advice)
