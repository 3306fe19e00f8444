"""Protect, terminate and inspect the instances of a stack in the playground."""

from __future__ import annotations

from collections.abc import Iterable

from etcd_resize_cli.cloud.ec2 import instance_power
from playground.host.waiting import wait_until
from playground.load.world import World
from playground.machines.machines import Machine
from tests.playground.stack_client import StackClient


def set_termination_protection(cloud: StackClient, machine: Machine, *, protected: bool) -> None:
    cloud.ec2.modify_instance_attribute(
        InstanceId=machine.instance, DisableApiTermination={"Value": protected}
    )


def list_machine_events(cloud: StackClient, machine: Machine) -> list[str]:
    """Return the actions that the journal has recorded for this machine, oldest first."""
    records = cloud.playground.journal.read_records()
    return [r["what"] for r in records if r["kind"] == "machine" and r["instance"] == machine.instance]


def terminate_members(world: World, numbers: Iterable[int]) -> None:
    """Terminate the instances of these members, even if they are protected."""
    ec2, instances = (
        world.playground.client("ec2"),
        [world.get_machine(number).instance for number in numbers],
    )
    instance_power.disable_instance_protection(ec2, instances)
    ec2.terminate_instances(InstanceIds=instances)


def stop_members(world: World, numbers: Iterable[int]) -> None:
    """Stop the instances of these members, even if they are protected, and wait until their machines are off."""
    ec2 = world.playground.client("ec2")
    instances = [world.get_machine(number).instance for number in numbers]
    world.playground.unprotect_instances(*instances)
    ec2.stop_instances(InstanceIds=instances)

    def are_all_stopped() -> bool:
        reservations = ec2.describe_instances(InstanceIds=instances)["Reservations"]
        states = {instance["State"]["Name"] for entry in reservations for instance in entry["Instances"]}
        machines = [machine for machine in world.machines if machine.instance in instances]
        return states == {"stopped"} and not any(
            machine.pid or machine.state == "running" for machine in machines
        )

    wait_until(are_all_stopped, "the instances are stopped")


def list_members_that_used_staged_data(world: World) -> list[str]:
    """Return the members on process machines that have started a cluster from data that they had staged."""
    return [
        machine.name
        for machine in world.machines
        if "using the staged data" in (machine.folder / "talk.log").read_text(encoding="utf-8")
    ]


def list_instance_types(world: World) -> list[str]:
    """Return the type of each of the stack's instances, as EC2 reports it."""
    instance_ids = [machine.instance for machine in world.machines]
    reservations = world.playground.client("ec2").describe_instances(InstanceIds=instance_ids)["Reservations"]
    return [instance["InstanceType"] for reservation in reservations for instance in reservation["Instances"]]
