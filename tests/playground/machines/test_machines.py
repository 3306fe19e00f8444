"""Test how the machines behind EC2 instances boot, and how they are protected, replaced, stopped and restarted."""

from __future__ import annotations

import gzip
import json
import os
import signal
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from botocore.exceptions import ClientError

from playground.machines.machines import Machine
from tests.playground.stack_client import SINGLE_MEMBER_TEMPLATE, StackClient, encode_user_data_parameter
from tests.support.machines.containers import is_member_healthy
from tests.support.processes.addresses import PLAYGROUND_NETWORK
from tests.support.stacks.instances import list_machine_events, set_termination_protection

pytestmark = [pytest.mark.long, pytest.mark.stack]

IMAGE_SSM_PARAMETER = "/aws/service/debian/release/13/latest/arm64"


@pytest.fixture
def given(cloud: StackClient) -> dict[str, str]:
    """Return the parameters of the test's stack."""
    return cloud.build_single_member_parameters()


@pytest.fixture
def stack(cloud: StackClient, given: dict[str, str], request: pytest.FixtureRequest) -> Iterator[str]:
    """Create a stack with one machine, and delete it after the test, even if the machine is protected."""
    name = request.node.name.replace("_", "-")
    assert cloud.create(name, SINGLE_MEMBER_TEMPLATE, **given) == "CREATE_COMPLETE", (
        cloud.playground.get_failure_reason(name)
    )
    assert becomes_true(lambda: is_member_healthy(cloud.wait_for_machine().address))
    yield name
    cloud.playground.unprotect_instances(*(machine.instance for machine in cloud.playground.list_machines()))
    cloud.cloudformation.delete_stack(StackName=name)
    assert becomes_true(lambda: not cloud.playground.list_machines())


def get_only_machine(cloud: StackClient) -> Machine:
    (machine,) = cloud.playground.list_machines()
    return machine


def becomes_true(condition: Callable[[], bool]) -> bool:
    """Poll the condition for up to 15 seconds, and return whether it became true."""
    deadline = time.monotonic() + 15
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True


def test_a_machine_boots_etcd_from_its_user_data(cloud: StackClient, stack: str) -> None:
    machine = get_only_machine(cloud)
    assert (machine.name, machine.state, machine.protected) == ("lonely", "running", False)
    assert machine.address == cloud.playground.get_outputs(stack)["Address"]
    assert machine.address.startswith(f"{PLAYGROUND_NETWORK}.1.")
    assert (machine.folder / "root/var/lib/etcd/default/member").is_dir()
    (reservation,) = cloud.ec2.describe_instances(InstanceIds=[machine.instance])["Reservations"]
    assert reservation["Instances"][0]["PrivateIpAddress"] == machine.address
    cloud.delete(stack)
    assert not is_member_healthy(machine.address)
    assert list_machine_events(cloud, machine) == ["start", "stop"]


def test_a_protected_machine_is_not_terminated(cloud: StackClient, stack: str) -> None:
    machine = get_only_machine(cloud)
    set_termination_protection(cloud, machine, protected=True)
    attribute = cloud.ec2.describe_instance_attribute(
        InstanceId=machine.instance, Attribute="disableApiTermination"
    )
    assert attribute["DisableApiTermination"] == {"Value": True}
    with pytest.raises(
        ClientError, match=r"OperationNotPermitted.*: The instance 'i-\w+' may not be terminated. Modify"
    ):
        cloud.ec2.terminate_instances(InstanceIds=[machine.instance])
    assert cloud.delete(stack) == "DELETE_FAILED"
    assert set(cloud.playground.get_physical_ids(stack)) == {"Interface", "Instance"}
    assert "is currently in use" in str(cloud.list_stack_events(stack))
    assert is_member_healthy(machine.address)
    assert get_only_machine(cloud).protected
    set_termination_protection(cloud, machine, protected=False)
    # EC2 takes a few seconds to apply the change.
    with pytest.raises(ClientError, match="OperationNotPermitted"):
        cloud.ec2.terminate_instances(InstanceIds=[machine.instance])
    cloud.playground.unprotect_instances(machine.instance)
    assert list(machine.folder.rglob("*.wal"))
    assert cloud.delete(stack) == "DELETE_COMPLETE"
    assert not list(machine.folder.rglob("*.wal")), "the data of terminated machines would fill the disk"
    assert list_machine_events(cloud, machine) == [
        "start",
        "protect",
        "refused",
        "refused",
        "unprotect",
        "refused",
        "stop",
    ]


def test_ec2_reports_an_unknown_instance(cloud: StackClient) -> None:
    with pytest.raises(
        ClientError, match=r"InvalidInstanceID.NotFound.*The instance ID 'i-0123456789abcdef0' does not"
    ):
        cloud.ec2.modify_instance_attribute(
            InstanceId="i-0123456789abcdef0", DisableApiTermination={"Value": True}
        )


def test_changed_user_data_reboots_the_same_machine(
    cloud: StackClient, stack: str, given: dict[str, str]
) -> None:
    machine = get_only_machine(cloud)
    given |= encode_user_data_parameter(gzip.compress(gzip.decompress(machine.user_data) + b"\n"))
    assert cloud.update(stack, SINGLE_MEMBER_TEMPLATE, **given) == "UPDATE_COMPLETE"
    updated = get_only_machine(cloud)
    assert (updated.instance, updated.address) == (machine.instance, machine.address)
    assert updated.pid != machine.pid
    assert list_machine_events(cloud, machine) == ["start", "reboot"]
    assert becomes_true(lambda: is_member_healthy(updated.address))


def test_changed_tag_does_not_affect_the_machine(
    cloud: StackClient, stack: str, given: dict[str, str]
) -> None:
    machine = get_only_machine(cloud)
    assert cloud.update(stack, SINGLE_MEMBER_TEMPLATE, **given, Tag="two") == "UPDATE_COMPLETE"
    assert get_only_machine(cloud) == machine


def test_changed_network_interface_replaces_the_machine(
    cloud: StackClient, stack: str, given: dict[str, str]
) -> None:
    machine = get_only_machine(cloud)
    assert cloud.update(stack, SINGLE_MEMBER_TEMPLATE, **given, More="yes") == "UPDATE_COMPLETE"
    replacement = get_only_machine(cloud)
    assert replacement.instance != machine.instance
    assert replacement.address != machine.address
    events = cloud.list_resource_statuses(stack)
    assert events[-2:] == [("Instance", "DELETE_COMPLETE"), (stack, "UPDATE_COMPLETE")]


def test_newer_image_replaces_the_machine_unless_the_image_is_pinned(
    cloud: StackClient, stack: str, given: dict[str, str]
) -> None:
    machine = get_only_machine(cloud)
    images = cloud.playground.control_dir / "images.json"
    images.write_text(json.dumps({IMAGE_SSM_PARAMETER: "ami-0newer"}))
    try:
        assert (
            cloud.update(stack, SINGLE_MEMBER_TEMPLATE, **given, Frozen=machine.image, Tag="two")
            == "UPDATE_COMPLETE"
        )
        assert get_only_machine(cloud) == machine
        assert cloud.update(stack, SINGLE_MEMBER_TEMPLATE, **given, Tag="three") == "UPDATE_ROLLBACK_COMPLETE"
        # As on AWS, the old instance still has the network interface that the new one needs.
        assert "in use" in cloud.playground.get_failure_reason(stack)
    finally:
        images.unlink()


def test_a_machine_that_never_boots_starts_no_etcd(cloud: StackClient) -> None:
    control_file = cloud.playground.control_dir / "never-boot"
    control_file.touch()
    try:
        cloud.create("never", SINGLE_MEMBER_TEMPLATE, **cloud.build_single_member_parameters())
    finally:
        control_file.unlink()
    machine = get_only_machine(cloud)
    assert (machine.name, machine.state, machine.pid) == ("lonely", "never-booted", None)
    assert cloud.delete("never") == "DELETE_COMPLETE"
    assert list_machine_events(cloud, machine) == ["never-booted", "stop"]


def test_machine_does_not_boot_if_user_data_lacks_the_stack_part(cloud: StackClient) -> None:
    foreign = encode_user_data_parameter(b"#cloud-config\npackages: [jq]\n")
    cloud.create("strict", SINGLE_MEMBER_TEMPLATE, **cloud.build_single_member_parameters() | foreign)
    machine = get_only_machine(cloud)
    assert machine.state == "never-booted"
    assert "was not written by a stack" in (machine.folder / "etcd.log").read_text()
    assert cloud.delete("strict") == "DELETE_COMPLETE"


def test_user_data_over_16_kb_is_refused(cloud: StackClient, given: dict[str, str]) -> None:
    too_large = encode_user_data_parameter(b"#" * 16_385)["UserData"]
    template = SINGLE_MEMBER_TEMPLATE.replace("!Ref UserData", too_large)
    assert cloud.create("large", template, **given) == "ROLLBACK_COMPLETE"
    assert "User data is limited to 16384 bytes" in cloud.playground.get_failure_reason("large")
    assert cloud.delete("large") == "DELETE_COMPLETE"


def test_machines_are_killed_paused_and_restarted(cloud: StackClient, stack: str) -> None:
    machine = get_only_machine(cloud)
    playground = cloud.playground
    playground.pause(machine)
    assert not is_member_healthy(machine.address)
    playground.resume(machine)
    assert becomes_true(lambda: is_member_healthy(machine.address))
    playground.kill(machine)
    assert get_only_machine(cloud).state == "stopped"
    assert not is_member_healthy(machine.address)
    playground.restart(machine)
    assert becomes_true(lambda: is_member_healthy(machine.address))


def test_ec2_stops_and_starts_a_hung_machine_with_its_data(cloud: StackClient, stack: str) -> None:
    machine = get_only_machine(cloud)
    cloud.playground.pause(machine)
    cloud.ec2.stop_instances(InstanceIds=[machine.instance])
    assert becomes_true(lambda: get_only_machine(cloud).state == "stopped")
    assert not is_member_healthy(machine.address)
    cloud.ec2.start_instances(InstanceIds=[machine.instance])
    assert becomes_true(lambda: is_member_healthy(machine.address))
    before = get_only_machine(cloud).pid
    # It is already running, so nothing happens.
    cloud.ec2.start_instances(InstanceIds=[machine.instance])
    cloud.ec2.stop_instances(InstanceIds=[machine.instance])
    cloud.ec2.start_instances(InstanceIds=[machine.instance])  # It has not stopped yet.
    assert becomes_true(lambda: get_only_machine(cloud).pid not in (before, None))
    assert becomes_true(lambda: is_member_healthy(machine.address))
    assert list_machine_events(cloud, machine) == ["start"]


def test_ec2_reboots_a_hung_protected_machine_and_reports_scheduled_events(
    cloud: StackClient, stack: str
) -> None:
    before = get_only_machine(cloud)
    set_termination_protection(cloud, before, protected=True)
    cloud.playground.pause(before)
    cloud.ec2.reboot_instances(InstanceIds=[before.instance])
    assert becomes_true(lambda: get_only_machine(cloud).pid not in {None, before.pid})
    assert becomes_true(lambda: is_member_healthy(get_only_machine(cloud).address))
    control_file = cloud.playground.directory / "control/scheduled-events"
    control_file.write_text(f"{before.instance} instance-retirement 2030-01-02T00:00:00Z\n")

    def status(instance: str) -> dict[str, Any]:
        response = cloud.ec2.describe_instance_status(InstanceIds=[instance], IncludeAllInstances=True)
        (candidate,) = response["InstanceStatuses"]
        return dict(candidate)

    output = status(before.instance)
    control_file.unlink()
    assert output["InstanceState"]["Name"] == "running"
    assert [(event["Code"], event["NotBefore"].year) for event in output["Events"]] == [
        ("instance-retirement", 2030)
    ]
    assert not status(before.instance).get("Events")
    with pytest.raises(ClientError, match=r"InvalidInstanceID\.NotFound"):
        status("i-0123456789abcdef0")


def test_crashed_etcd_is_restarted_as_systemd_would(cloud: StackClient, stack: str) -> None:
    machine = get_only_machine(cloud)
    assert machine.pid
    os.kill(machine.pid, signal.SIGKILL)
    assert becomes_true(lambda: get_only_machine(cloud).pid not in (machine.pid, None))
    assert becomes_true(lambda: is_member_healthy(machine.address))


@pytest.mark.parametrize("attempt", range(3))
def test_machine_that_exits_between_two_signals_is_deleted(cloud: StackClient, attempt: int) -> None:
    """A newly started etcd exits immediately on SIGTERM. The SIGCONT that follows must not fail the deletion."""
    name = f"young-{attempt}"
    cloud.create(name, SINGLE_MEMBER_TEMPLATE, **cloud.build_single_member_parameters())
    assert cloud.delete(name) == "DELETE_COMPLETE"


def test_released_address_is_not_reused_immediately(cloud: StackClient, stack: str) -> None:
    subnet = cloud.playground.subnet_ids[1]
    template = """
Parameters: {Subnet: {Type: String}}
Resources: {I: {Type: AWS::EC2::NetworkInterface, Properties: {SubnetId: !Ref Subnet}}}
Outputs: {A: {Value: !GetAtt I.PrimaryPrivateIpAddress}}
"""
    addresses: list[Any] = []
    for name in ("address-1", "address-2"):
        cloud.create(name, template, Subnet=subnet)
        addresses.append(cloud.playground.get_outputs(name)["A"])
        cloud.delete(name)
    assert addresses == [f"{PLAYGROUND_NETWORK}.2.11", f"{PLAYGROUND_NETWORK}.2.12"]
