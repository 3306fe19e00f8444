"""Test the faults that the simulated stack offers, so that a test which plans one cannot pass without meeting it."""

from __future__ import annotations

import pytest
from botocore.exceptions import ClientError

from etcd_resize.errors import Retryable
from etcd_resize.model.instance_status import READY, UNREACHABLE
from tests.support.account.damaged_cluster import DamagedCluster
from tests.support.fakes.recovery.mishaps import Mishap
from tests.support.fakes.recovery.recovery_steps import create_stack, get_host, get_instance


def test_agent_misses_only_the_planned_requests() -> None:
    world = create_stack(1)
    identity = get_host(world, 1).machine.identity
    world.mishaps.add(Mishap.SILENT_AGENT, get_instance(world, 1), skip=1, times=2)

    states = [world.get_statuses([identity])[identity].state for _ in range(4)]

    assert states == [READY, UNREACHABLE, UNREACHABLE, READY]


def test_etcd_that_misses_probes_for_a_minute_still_serves_its_clients() -> None:
    world = create_stack(1)
    client = world.etcd.connect(world.etcd.members[0].client_urls)
    world.mishaps.add(Mishap.SILENT_ETCD, get_instance(world, 1), seconds=60)

    with pytest.raises(Retryable, match="no endpoint answers"):
        client.observe_cluster()
    assert world.write()

    world.clock.sleep(60)
    assert client.observe_cluster().has_quorum


def test_start_is_refused_and_then_falls_back_before_it_succeeds() -> None:
    world = create_stack(1)
    instance = get_instance(world, 1)
    world.set_power(instance, is_powered=False)
    world.mishaps.add(Mishap.NO_CAPACITY, instance, times=1)
    world.mishaps.add(Mishap.FUTILE_START, instance, times=1)
    ec2 = DamagedCluster(world).account.connect().client("ec2")

    def start_and_wait() -> str:
        ec2.start_instances(InstanceIds=[instance])
        world.clock.sleep(60)
        return ec2.describe_instances(InstanceIds=[instance])["Reservations"][0]["Instances"][0]["State"][
            "Name"
        ]

    with pytest.raises(ClientError, match="InsufficientInstanceCapacity"):
        start_and_wait()
    assert start_and_wait() == "stopped"
    assert start_and_wait() == "running"
    assert world.write()
