"""Test the questions of ``etcd-resize repair`` before and after a recovery, in a world that changes while they wait."""

from __future__ import annotations

import pytest

from etcd_resize.handlers.health import check_cluster_health
from etcd_resize.model.aws.instances import PROVIDER_TAG
from etcd_resize.model.identity import Identity
from etcd_resize.model.membership import Member
from etcd_resize_cli.repair.planned_repairs import Repair, select_remaining_repairs
from tests.support.account.late_answers import confirm_late, read_late_refusal
from tests.support.account.services.ec2 import InstanceRecord
from tests.support.fakes.builders import events
from tests.support.fakes.recovery.recovery_steps import get_host, get_instance
from tests.support.fakes.recovery.simulated_recovery import DELETED_ALARM, Database, Host, build_member_stack
from tests.support.fakes.stacks.stack import FakeMachine
from tests.support.sweep.stack import SPLIT_CLUSTER_ID, SweptCluster, SweptStack
from tests.support.sweep.worlds import situations

REPAIR = "etcd-resize repair"
FOREIGN = Identity("other", "other-1", "10.9.0.1")
SCHEDULE = "etcd-etcd-health"


@pytest.fixture
def cluster() -> SweptCluster:
    return SweptCluster(situations.create_healthy_stack(5))


def add_dead_foreign_member(world: SweptStack) -> Host:
    host = Host(FakeMachine(FOREIGN, ready_at=0), has_crashed=True)
    world.hosts["i-foreign"] = host
    world.etcd.members.append(Member(1, FOREIGN.name, (FOREIGN.peer_url,), (FOREIGN.client_url,)))
    world.synchronize()
    return host


def add_orphaned_instance(cluster: SweptCluster, number: int) -> None:
    cluster.account.ec2.instances[f"i-orphan{number}"] = InstanceRecord(
        f"10.0.9.{number}",
        f"etcd-{number}",
        events.build_nested_stack_id(number),
        tags={PROVIDER_TAG: events.FUNCTION_ARN},
    )


def split_member_off(world: SweptStack, number: int) -> None:
    host = get_host(world, number)
    host.machine.revision += 5
    host.database = Database(SPLIT_CLUSTER_ID, host.machine.revision, host.database.writes | {-1.0})
    for _ in range(2):
        world.clock.sleep(60)
        check_cluster_health(world.stack())


def work_as_usual(world: SweptStack) -> None:
    world.clock.sleep(3600)
    world.write()
    world.take_snapshot()


# --- The image's parameter and the stack's resources ---


def delete_image_parameter(cluster: SweptCluster) -> None:
    cluster.account.run("etcd-resize status")
    cluster.stack.parameters["ImageId"] = "/my/image"
    description = cluster.stack.describe()
    for parameter in description["Parameters"]:
        if parameter["ParameterKey"] == "ImageId":
            parameter["ResolvedValue"] = events.IMAGE_ID
    cluster.stack.details["Parameters"] = description["Parameters"]
    cluster.account.ssm.missing_names.add("/my/image")


def test_image_parameter_that_is_back_is_not_written(cluster: SweptCluster) -> None:
    delete_image_parameter(cluster)

    refusal = read_late_refusal(cluster.account, REPAIR, cluster.account.ssm.missing_names.clear)

    assert "that the SSM parameter /my/image is deleted" in refusal


def test_image_parameter_is_written_after_ordinary_work(cluster: SweptCluster) -> None:
    delete_image_parameter(cluster)

    confirm_late(cluster.account, REPAIR, lambda: work_as_usual(cluster.world))

    assert not cluster.account.ssm.missing_names


def test_resource_that_was_deleted_meanwhile_is_not_covered(cluster: SweptCluster) -> None:
    cluster.world.deleted_resources.append(DELETED_ALARM)

    def delete_function() -> None:
        del cluster.account.lambda_.functions["etcd-etcd-upkeep"]

    refusal = read_late_refusal(cluster.account, REPAIR, delete_function)

    assert "would now create the function etcd-etcd-upkeep again" in refusal


def test_resource_is_recreated_after_ordinary_work(cluster: SweptCluster) -> None:
    cluster.world.deleted_resources.append(DELETED_ALARM)

    confirm_late(cluster.account, REPAIR, lambda: work_as_usual(cluster.world))

    assert not cluster.world.deleted_resources


def test_rollback_that_a_colleague_has_started_is_left_alone(cluster: SweptCluster) -> None:
    cluster.world.deleted_resources.append(DELETED_ALARM)
    cluster.fail_operation("UPDATE_FAILED")

    refusal = read_late_refusal(
        cluster.account,
        REPAIR,
        lambda: cluster.stack.set_status("UPDATE_ROLLBACK_IN_PROGRESS"),
        "is rolled back first",
    )

    assert "now in UPDATE_ROLLBACK_IN_PROGRESS" in refusal


def test_update_is_not_rolled_back_for_a_resource_that_is_back(cluster: SweptCluster) -> None:
    cluster.world.deleted_resources.append(DELETED_ALARM)
    cluster.fail_operation("UPDATE_FAILED")

    def put_alarm_back() -> None:
        cluster.world.deleted_resources.clear()
        del cluster.stack.resources[DELETED_ALARM.logical_id]

    refusal = read_late_refusal(cluster.account, REPAIR, put_alarm_back, "is rolled back first")

    assert "that the repair needs an update of the stack" in refusal


# --- Members that block the recreation of a member's stack ---


@pytest.fixture
def blocked(cluster: SweptCluster) -> SweptCluster:
    """Return a cluster in which the stack of etcd-5 is deleted, and etcd-4 is down."""
    situations.terminate_members(cluster.world, 5)
    cluster.world.deleted_resources.append(build_member_stack(5))
    situations.break_hosts(cluster.world, 4, has_crashed=True)
    return cluster


def test_member_that_is_healthy_again_is_not_replaced(blocked: SweptCluster) -> None:
    def heal() -> None:
        situations.break_hosts(blocked.world, 4, has_crashed=False)

    assert "that an unhealthy member keeps" in read_late_refusal(blocked.account, REPAIR, heal, "- replace")


def test_other_member_is_not_replaced_in_its_place(blocked: SweptCluster) -> None:
    def swap() -> None:
        situations.break_hosts(blocked.world, 4, has_crashed=False)
        situations.break_hosts(blocked.world, 3, has_crashed=True)

    assert "would now replace etcd-3" in read_late_refusal(blocked.account, REPAIR, swap, "- replace")


def test_member_that_is_still_down_is_replaced(blocked: SweptCluster) -> None:
    instance = get_instance(blocked.world, 4)

    confirm_late(blocked.account, REPAIR, lambda: work_as_usual(blocked.world), "- replace")

    assert get_instance(blocked.world, 4) != instance


# --- The running cluster ---


def test_foreign_member_that_answers_again_is_not_removed(cluster: SweptCluster) -> None:
    host = add_dead_foreign_member(cluster.world)

    def start() -> None:
        host.has_crashed = False
        cluster.world.synchronize()

    assert "other-1 does not answer" in read_late_refusal(cluster.account, REPAIR, start)
    assert FOREIGN.name in cluster.world.list_member_names()


def test_dead_foreign_member_is_removed_although_another_member_flaps(cluster: SweptCluster) -> None:
    add_dead_foreign_member(cluster.world)

    def flap() -> None:
        work_as_usual(cluster.world)
        situations.break_hosts(cluster.world, 2, has_crashed=True)

    confirm_late(cluster.account, REPAIR, flap)

    assert FOREIGN.name not in cluster.world.list_member_names()


def test_no_member_is_removed_once_another_one_has_diverged(cluster: SweptCluster) -> None:
    add_dead_foreign_member(cluster.world)

    refusal = read_late_refusal(cluster.account, REPAIR, lambda: split_member_off(cluster.world, 3))

    assert "would now stop etcd on etcd-3" in refusal
    assert FOREIGN.name in cluster.world.list_member_names()


def test_second_orphaned_instance_is_not_covered(cluster: SweptCluster) -> None:
    add_orphaned_instance(cluster, 6)

    refusal = read_late_refusal(cluster.account, REPAIR, lambda: add_orphaned_instance(cluster, 7))

    assert "would now terminate etcd-7" in refusal


def test_harmless_repair_that_was_not_shown_is_left_for_the_next_run(cluster: SweptCluster) -> None:
    add_dead_foreign_member(cluster.world)

    def disable_schedule() -> None:
        cluster.account.events.rules[SCHEDULE] = "DISABLED"

    confirm_late(cluster.account, REPAIR, disable_schedule)

    assert FOREIGN.name not in cluster.world.list_member_names()
    assert not cluster.account.list_requests("enable_rule")
    assert f"enable the schedule {SCHEDULE}" in cluster.account.run(f"{REPAIR} --dry-run").output


def test_harmless_repair_that_is_done_is_skipped(cluster: SweptCluster) -> None:
    add_dead_foreign_member(cluster.world)
    cluster.account.events.rules[SCHEDULE] = "DISABLED"

    output = confirm_late(cluster.account, REPAIR, cluster.account.events.rules.clear)

    assert f"no longer needs to enable the schedule {SCHEDULE}" in output
    assert not cluster.account.list_requests("enable_rule")


def test_confirmed_undeletion_survives_a_plan_that_omits_it() -> None:
    """Deleted snapshots are undeleted only while there is no other snapshot."""
    undeletion = Repair("undelete 5 snapshots", lambda: None, is_planned_once=True)

    assert select_remaining_repairs([undeletion], []) == [undeletion]
    assert select_remaining_repairs([undeletion], [undeletion]) == [undeletion]


# --- Diverged members ---


def test_second_diverged_member_is_not_covered(cluster: SweptCluster) -> None:
    split_member_off(cluster.world, 3)

    refusal = read_late_refusal(cluster.account, REPAIR, lambda: split_member_off(cluster.world, 4))

    assert "would now stop etcd on etcd-4" in refusal
    assert get_host(cluster.world, 3).runs_etcd


def test_promise_that_the_others_keep_serving_holds(cluster: SweptCluster) -> None:
    split_member_off(cluster.world, 3)

    def lose_quorum() -> None:
        situations.break_hosts(cluster.world, 1, 2, has_crashed=True)

    assert "from reading and writing" in read_late_refusal(cluster.account, REPAIR, lose_quorum)
    assert get_host(cluster.world, 3).runs_etcd


def test_diverged_member_is_stopped_after_ordinary_work(cluster: SweptCluster) -> None:
    split_member_off(cluster.world, 3)

    confirm_late(cluster.account, REPAIR, lambda: work_as_usual(cluster.world))

    assert not get_host(cluster.world, 3).runs_etcd


# --- The stored state, abandoned instances and the certificates ---


def test_settings_that_are_back_are_not_overwritten(cluster: SweptCluster) -> None:
    objects, key = cluster.account.s3.store.objects, f"{events.STATE_PREFIX}/settings.json"
    settings = objects.pop(key)

    refusal = read_late_refusal(
        cluster.account, REPAIR, lambda: objects.update({key: settings}), "settings.json"
    )

    assert "that any of the listed repairs is needed" in refusal


@pytest.fixture
def unfenced(cluster: SweptCluster) -> SweptCluster:
    """Return a cluster whose restore has left etcd-5 running, in a zone that works again."""
    world = situations.break_hosts(
        cluster.world, 5, is_in_failed_zone=True, is_firewalled=True, has_crashed=True
    )
    cluster.account.run(f"etcd-resize restore {world.bucket.snapshots[0]} --yes")
    situations.break_hosts(world, 5, is_in_failed_zone=False)
    cluster.account.ec2.impaired_zones.clear()
    world.clock.sleep(86400)  # The command remembers the failed stop for a while.
    return cluster


def test_abandoned_instance_that_is_off_needs_no_stop(unfenced: SweptCluster) -> None:
    def power_off() -> None:
        unfenced.world.set_power(get_instance(unfenced.world, 5), is_powered=False)

    assert "that an abandoned instance is running" in read_late_refusal(unfenced.account, REPAIR, power_off)


def test_abandoned_instance_is_stopped_after_ordinary_work(unfenced: SweptCluster) -> None:
    confirm_late(unfenced.account, REPAIR, lambda: work_as_usual(unfenced.world))

    assert not get_host(unfenced.world, 5).is_powered


def test_renewal_that_has_succeeded_meanwhile_is_not_retried(cluster: SweptCluster) -> None:
    alarms = cluster.account.cloudwatch.alarms
    alarms["etcd-Watch-ProviderErrorsAlarm"] = "ALARM"

    refusal = read_late_refusal(cluster.account, REPAIR, alarms.clear, "retry the failed renewal")

    assert "that any of the listed repairs is needed" in refusal
