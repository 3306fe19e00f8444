"""Test a stack in the hour after a termination, during which EC2 lists the instance but refuses to modify it."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from botocore.exceptions import ClientError

from playground.client.local import Playground
from playground.load.world import World

pytestmark = [pytest.mark.stack, pytest.mark.long, pytest.mark.timeout(900)]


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
