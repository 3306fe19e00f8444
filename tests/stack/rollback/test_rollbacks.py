"""Test that a failed or refused deployment rolls back with an error message, and loses nothing."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from playground.client.local import Playground
from playground.load.world import SHORT_TIMEOUT_PARAMETERS, World
from playground.machines.process_machine import KERNEL_PANIC_MESSAGE
from tests.support.processes.addresses import TESTS_NETWORK
from tests.support.processes.etcd import UnmanagedCluster, require_etcd

pytestmark = [pytest.mark.long, pytest.mark.stack]

NewWorld = Callable[[Playground, str], World]

NO_PACKAGE_ERROR = "E: Unable to locate package etcd-server"


def test_no_instance_joins_if_one_of_the_new_instances_fails(
    playground: Playground, new_world: NewWorld
) -> None:
    """Lambda's concurrency is limited to two, as in a new account. The update and its rollback must still finish."""
    world = new_world(playground, "seventh")
    world.resize(1)
    before, members = world.fingerprint_machines(), world.read_membership_changes_from_etcd_log()
    low_concurrency, broken = (
        world.inject_fault("at-most", "2"),
        world.inject_fault("install-fails", f"seventh-7 {NO_PACKAGE_ERROR}"),
    )
    with low_concurrency, broken, world.write_in_background_and_verify():
        failed = world.deploy(7)
    assert (failed.ok, failed.status) == (False, "UPDATE_ROLLBACK_COMPLETE")
    assert f"seventh-7 could not install etcd: {NO_PACKAGE_ERROR}" in failed.reason
    explanation = playground.run_command("etcd-resize", "--stack", "seventh", "why", timeout=180).stdout
    assert NO_PACKAGE_ERROR in " ".join(explanation.split())
    assert len([event for event in world.event_summaries if event.startswith("start ")]) == 7
    assert world.read_membership_changes_from_etcd_log() == members, "nobody was ever added"
    assert world.fingerprint_machines() == before

    with world.inject_fault("never-boot"), world.write_in_background_and_verify():
        silent = world.deploy(2, **SHORT_TIMEOUT_PARAMETERS)
    assert silent.status == "UPDATE_ROLLBACK_COMPLETE"
    assert silent.reason.startswith("seventh-2 does not answer yet")
    assert (
        f"the console of seventh-2 shows: {KERNEL_PANIC_MESSAGE}: check that the image boots" in silent.reason
    )
    assert (world.read_membership_changes_from_etcd_log(), world.fingerprint_machines()) == (members, before)


def test_shrink_with_a_lost_response_rolls_back_with_all_members_and_data(
    playground: Playground, new_world: NewWorld
) -> None:
    world = new_world(playground, "lost-answer")
    world.resize(3)
    before = {name: machine[:2] for name, machine in world.fingerprint_machines().items()}
    with world.write_in_background_and_verify(), world.inject_fault("lose", "Update Custom::EtcdCluster"):
        failed = world.deploy(1)
    assert failed.status == "UPDATE_ROLLBACK_COMPLETE"
    assert "did not receive a response" in failed.reason
    assert world.read_membership_changes_from_etcd_log().count("removed member") == 2, "they had left"
    assert sorted(member.name for member in world.wait_for_healthy_voters(3).voters) == sorted(before)
    assert {name: machine[:2] for name, machine in world.fingerprint_machines().items()} == before
    assert [machine.protected for machine in world.machines] == [True] * 3

    playground.kill(world.machines[1])
    event_count = len(world.event_summaries)
    with world.write_in_background_and_verify():
        refused = world.deploy(2, **SHORT_TIMEOUT_PARAMETERS)
    assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
    assert "lost-answer-2" in refused.reason
    assert not [
        event for event in world.event_summaries[event_count:] if event.startswith(("stop", "Delete"))
    ]
    playground.restart(world.machines[1])
    world.wait_for_healthy_voters(3)
    world.resize(2)
    assert world.list_member_names() == ["lost-answer-1", "lost-answer-2"]


UNRELATED_TEMPLATE = """
Resources:
  Nothing:
    Type: AWS::CloudFormation::WaitConditionHandle
"""


def test_deploying_an_unrelated_template_does_not_delete_the_cluster(
    playground: Playground, new_world: NewWorld
) -> None:
    world = new_world(playground, "covered")
    world.resize(2)
    endpoints = world.endpoints
    with world.write_in_background_and_verify(endpoints):
        playground.client("cloudformation").update_stack(StackName="covered", TemplateBody=UNRELATED_TEMPLATE)
        assert world.wait_for_stack_operation() == "UPDATE_COMPLETE"
        assert world.list_member_names(endpoints) == ["covered-1", "covered-2"]
    assert world.list_termination_protected_members() == ["covered-1", "covered-2"]
    events = playground.client("cloudformation").describe_stack_events(StackName="covered")["StackEvents"]
    reasons = [
        event.get("ResourceStatusReason", "") for event in events if event["LogicalResourceId"] == "Cluster"
    ]
    output = next(reason for reason in reasons if "got another template" in reason)
    snapshot = output.partition("RestoreFrom=")[2].split()[0]
    restored = new_world(playground, "uncovered")
    restored.resize(1, RestoreFrom=snapshot)
    restored.wait_for_healthy_voters(1)


def test_invalid_parameters_are_refused_before_an_instance_is_created(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    first_cluster = UnmanagedCluster(
        require_etcd(), tmp_path, {"one": f"{TESTS_NETWORK}.200.11"}, token="one"
    )
    second_cluster = UnmanagedCluster(
        require_etcd(), tmp_path, {"two": f"{TESTS_NETWORK}.200.12"}, token="two"
    )
    try:
        first_cluster.wait_until_healthy()
        second_cluster.wait_until_healthy()
        unreachable = f"http://{TESTS_NETWORK}.250.250:2379"
        invalid = {
            unreachable: f"no endpoint answers: {unreachable}: cannot be reached",
            ",".join(
                first_cluster.endpoints + second_cluster.endpoints
            ): "the endpoints belong to different clusters: ",
        }
        for number, (endpoints, message) in enumerate(invalid.items()):
            world = new_world(playground, f"mixed-{number}")
            refused = world.deploy(
                1, Tls="off", ExistingEndpoints=endpoints, AutoCompactionRetention="0", TimeoutSeconds="5"
            )
            assert refused.reason.startswith(message)
            assert (world.machines, world.event_summaries[0]) == ([], "Create Settings")
        assert (
            world.list_member_names(first_cluster.endpoints),
            world.list_member_names(second_cluster.endpoints),
        ) == (["one"], ["two"])
    finally:
        first_cluster.stop()
        second_cluster.stop()
    oversized = new_world(playground, "sizeless")
    refused = oversized.deploy("8")
    assert "ClusterSize" in refused.output
    assert oversized.event_summaries == []


# Test a stack in the hour after a termination, during which EC2 lists the instance but refuses to modify it.


def terminate_member(world: World, number: int) -> None:
    instance, ec2 = world.get_machine(number).instance, world.playground.client("ec2")
    world.playground.unprotect_instances(instance)
    ec2.terminate_instances(InstanceIds=[instance])
    (description,) = ec2.describe_instances(InstanceIds=[instance])["Reservations"][0]["Instances"]
    assert (description["State"]["Name"], "PrivateIpAddress" in description) == ("terminated", False)
    with pytest.raises(ClientError, match="IncorrectInstanceState"):
        ec2.modify_instance_attribute(InstanceId=instance, DisableApiStop={"Value": False})


def test_replace_resize_and_delete_work_right_after_a_termination(
    playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    world = new_world(playground, "ended")
    world.resize(3)
    parts = [
        record
        for record in world.journal_records
        if (record["kind"], record.get("logical")) == ("answer", "UserData1")
    ]
    assert [bool(part["data"]["UserData"]) for part in parts] == [True] * 3, "the session token has 4 KB"
    terminate_member(world, 2)
    world.resize(3, Replace2="green")
    world.wait_for_healthy_voters(3)
    terminate_member(world, 3)
    world.resize(2)
    world.wait_for_healthy_voters(2)
    terminate_member(world, 2)
    assert world.try_delete() == "DELETE_COMPLETE"
