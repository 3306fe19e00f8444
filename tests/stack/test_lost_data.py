"""A data volume is missing, or instances are stopped. No data is lost, and a message says what to do."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from etcd_resize.errors import Retryable
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.world import World
from playground.machines import machines
from tests.support.desk import Desk
from tests.support.permissions import Role, calls

pytestmark = [pytest.mark.ci, pytest.mark.stack, pytest.mark.timeout(400)]

DATA = "root/var/lib/etcd/default/member"


def test_a_cluster_of_one_whose_data_is_gone_starts_no_new_cluster(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "emptied")
    world.resize(1)
    with world.gateway() as gateway:
        gateway.view()
        gateway.publish("hello", "world")
    snapshot = playground.invoke("emptied", "Watch/ClusterMaintenance", {"action": "snapshot"})["Snapshot"]
    data = world.machine(1).folder / DATA
    world.kill(1)
    data.rename(data.with_name("elsewhere"))
    machines.restart(world.machine(1))  # `world.restart` would wait for etcd, which does not start

    def told() -> str:
        return str(playground.invoke("emptied", "Watch/ClusterHealth")["problems"][0])

    wait_until(lambda: told().startswith("the data of emptied-1 is gone"), "the report says so", 60)
    assert told().endswith(f"RestoreFrom={snapshot}")
    with pytest.raises(Retryable, match="no endpoint answers"):
        world.view(world.endpoints or ("https://127.0.0.1:1",))
    assert not data.exists()

    data.with_name("elsewhere").rename(data)  # the volume is mounted again
    assert_it_has_its_data(world)

    stays_while_it_is_stopped(world, Desk(world, tmp_path))


def stays_while_it_is_stopped(world: World, desk: Desk) -> None:
    """Its stack is not deleted, because there could be no last snapshot."""
    playground, begin = world.playground, time.time()
    instance, ec2 = world.machines[0].instance, playground.client("ec2")
    role = Role.of_stack(playground, world.stack)
    ec2.modify_instance_attribute(InstanceId=instance, DisableApiStop={"Value": False})

    def stopped() -> bool:
        with suppress(ClientError):  # the protection counts for some more seconds
            return bool(ec2.stop_instances(InstanceIds=[instance]))
        return False

    wait_until(stopped, "EC2 stops it")
    printed = desk.type(["! etcd-resize delete"], answers=f"{world.stack}\n")
    assert (f"Run etcd-resize restart {world.stack}-1" in printed, "Type the name" in printed) == (
        True,
        False,
    )
    assert world.try_delete() == "DELETE_FAILED"
    assert f"cannot take the last snapshot, because instances are stopped: start {instance}" in world.reason
    requests = [call for call in calls(playground, begin) if call.action == "ec2:DescribeInstanceStatus"]
    assert requests
    assert all(map(role.granting, requests))
    ec2.start_instances(InstanceIds=[instance])
    assert_it_has_its_data(world)


def assert_it_has_its_data(world: World) -> None:
    world.wait_whole(1)
    with world.gateway() as gateway:
        (member,) = gateway.view().members
        assert gateway._client(member).get("hello")[0] == b"world"
