"""Test how the playground's EC2 behaves if a zone has no capacity or an outage, or if a launch is invalid."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from botocore.exceptions import ClientError

from playground.host.waiting import wait_until
from playground.machines.machines import Machine, is_paused
from tests.playground.stack_client import SINGLE_MEMBER_TEMPLATE, StackClient

pytestmark = [pytest.mark.long, pytest.mark.stack]

ZONE = "us-east-1a"


@contextmanager
def fail_zone(cloud: StackClient, file_name: str, line: str) -> Iterator[None]:
    file = cloud.playground.control_dir / file_name
    file.write_text(f"{line}\n", encoding="utf-8")
    try:
        yield
    finally:
        file.unlink()


@pytest.fixture
def machine(cloud: StackClient) -> Iterator[Machine]:
    assert cloud.create("zoned", SINGLE_MEMBER_TEMPLATE, **cloud.build_single_member_parameters()) == (
        "CREATE_COMPLETE"
    )
    yield cloud.wait_for_machine()
    cloud.delete("zoned")


def describe_instance(cloud: StackClient, machine: Machine) -> Any:
    return cloud.ec2.describe_instances(InstanceIds=[machine.instance])["Reservations"][0]["Instances"][0]


def list_impaired_zones(cloud: StackClient) -> list[str]:
    zones = cloud.ec2.describe_availability_zones()["AvailabilityZones"]
    return [zone["ZoneName"] for zone in zones if zone["State"] == "impaired"]


def test_without_capacity_starts_and_launches_fail(cloud: StackClient, machine: Machine) -> None:
    cloud.ec2.stop_instances(InstanceIds=[machine.instance])
    with fail_zone(cloud, "no-capacity", ZONE):
        with pytest.raises(ClientError, match="InsufficientInstanceCapacity") as refusal:
            cloud.ec2.start_instances(InstanceIds=[machine.instance])
        assert refusal.value.response["ResponseMetadata"]["HTTPStatusCode"] == 500
        reason = describe_instance(cloud, machine)["StateReason"]
        assert reason["Code"] == "Server.InsufficientInstanceCapacity"
        parameters = cloud.build_single_member_parameters()
        assert cloud.create("no-room", SINGLE_MEMBER_TEMPLATE, **parameters) == "ROLLBACK_COMPLETE"
        assert f"capacity in the Availability Zone you requested ({ZONE})" in (
            cloud.playground.get_failure_reason("no-room")
        )
        cloud.delete("no-room")
    with fail_zone(cloud, "no-capacity", f"c7g.large {ZONE}"):
        cloud.ec2.start_instances(InstanceIds=[machine.instance])
    assert "StateReason" not in describe_instance(cloud, machine)


def test_during_an_outage_a_stop_hangs_and_the_machine_survives(cloud: StackClient, machine: Machine) -> None:
    with fail_zone(cloud, "zone-outage", ZONE):
        wait_until(lambda: is_paused(machine), "the machine is unreachable")
        assert list_impaired_zones(cloud) == [ZONE]
        (change,) = cloud.ec2.stop_instances(InstanceIds=[machine.instance])["StoppingInstances"]
        assert change["CurrentState"]["Name"] == "stopping"
        assert describe_instance(cloud, machine)["State"]["Name"] == "stopping"
        assert cloud.playground.list_machines()[0].pid == machine.pid
    wait_until(lambda: describe_instance(cloud, machine)["State"]["Name"] == "stopped", "the stop completes")
    wait_until(lambda: cloud.playground.list_machines()[0].pid is None, "the machine is off")
    assert list_impaired_zones(cloud) == []


def test_during_an_outage_the_deletion_of_a_stack_hangs(cloud: StackClient, machine: Machine) -> None:
    stack = cloud.playground.get_stack_id("zoned")
    with fail_zone(cloud, "zone-outage", ZONE):
        cloud.cloudformation.delete_stack(StackName=stack)
        wait_until(
            lambda: describe_instance(cloud, machine)["State"]["Name"] == "shutting-down",
            "the termination begins",
        )
        assert cloud.playground.get_stack_status(stack) == "DELETE_IN_PROGRESS"
    assert cloud.playground.wait_for_stack_operation(stack) == "DELETE_COMPLETE"
    assert cloud.playground.list_machines() == []


def test_after_an_outage_with_failing_calls_the_machine_is_back(cloud: StackClient, machine: Machine) -> None:
    with fail_zone(cloud, "zone-outage", f"{ZONE} fail unannounced"):
        wait_until(lambda: is_paused(machine), "the machine is unreachable")
        assert list_impaired_zones(cloud) == []
        for call in (cloud.ec2.stop_instances, cloud.ec2.terminate_instances):
            with pytest.raises(ClientError, match="InternalError"):
                call(InstanceIds=[machine.instance])
    wait_until(lambda: not is_paused(machine), "the machine is reachable")
    assert describe_instance(cloud, machine)["State"]["Name"] == "running"


def test_launch_fails_if_the_image_has_another_architecture(cloud: StackClient) -> None:
    parameters = {**cloud.build_single_member_parameters(), "InstanceType": "t3.small"}
    assert cloud.create("mismatch", SINGLE_MEMBER_TEMPLATE, **parameters) == "ROLLBACK_COMPLETE"
    assert "does not match the architecture 'arm64'" in cloud.playground.get_failure_reason("mismatch")
    cloud.delete("mismatch")
