"""Replaces members. A new member with the same name takes the place of the old one."""

from __future__ import annotations

import json
import urllib.request
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path

import pytest

from etcd_resize.model.membership import metrics_url
from playground.client.local import Playground
from playground.host import tools
from playground.load.world import World
from playground.machines import containers, images
from tests.support.desk import Desk
from tests.support.etcd import program
from tests.support.names import endpoint_addresses
from tests.support.pages import blocks

pytestmark = [pytest.mark.stack, pytest.mark.timeout(600)]

NewWorld = Callable[[Playground, str], World]

PAGE = blocks("docs/replacing.md")
REPLACE, REPLACE_ALL = PAGE["Replacing members"]
(BY_COLOUR,), (UPGRADE,) = PAGE["Replace members without etcd-resize"], PAGE["Upgrade etcd"]


@pytest.mark.ci
def test_settings_touch_nobody_and_one_word_replaces_all_while_the_cluster_grows(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    """This replaces the first member, too. All old members leave in the same update."""
    world = new_world(playground, "rolled")
    world.resize(2)
    before, machines = world.identities(), world.frozen()
    newer = {images.TRIXIE.parameter(): "ami-0fedcba9876543210"}
    with world.ordered("images.json", json.dumps(newer)):
        prometheus = playground.client("ec2").create_security_group(
            GroupName="prometheus", Description="-", VpcId=playground.vpc_id
        )
        changes = {
            "VolumeSize": "40",
            "PrometheusSecurityGroupId": prometheus["GroupId"],
        }
        for changed in ({}, changes):
            result = len(world.story)
            world.resize(2, **changed)
            assert world.story[result:] == ["Update Settings", "Update Cluster"]
            assert world.frozen() == machines
        behind = "ImageId, VolumeSize, Prometheus"
        outputs = world.playground.outputs(world.stack)
        assert outputs["Outdated"] == f"rolled-1 ({behind}); rolled-2 ({behind})"
        result = len(world.story)
        desk = Desk(world, tmp_path)
        with world.written_to():
            desk.deploy(REPLACE_ALL, {"VolumeSize=40": "ClusterSize=3"})
    events = world.story[result:]
    joined = events.index("Update Cluster")
    assert sorted(events[:joined]) == [
        *("Create Member3", "Update Member1", "Update Member2", "Update Settings"),
        *("start 1", "start 2", "start 3"),
    ]
    assert sorted(events[joined + 1 :]) == ["Delete Member1", "Delete Member2", "stop 1", "stop 2"]
    world.wait_whole(3)
    assert world.names() == ["rolled-1", "rolled-2", "rolled-3"]
    assert not before.keys() & world.identities().keys()
    assert [machine.protected for machine in world.machines] == [True, True, True]
    outputs = world.playground.outputs(world.stack)
    assert endpoint_addresses(playground, "rolled") == {machine.address for machine in world.machines}
    assert outputs["Outdated"] == "none"
    assert (outputs["ReplaceAll"], outputs["ReplaceOne"].count("=green")) == ("Members=green", 3)
    for machine in world.machines:
        url = metrics_url(machine.address) + "/metrics"
        with urllib.request.urlopen(url, timeout=5) as scraped:  # noqa: S310 - http
            assert scraped.headers["Content-Type"].startswith("text/plain; version=0.0.4")
            assert b"\netcd_server_has_leader 1\n" in scraped.read()

    first, dead, last = world.machines
    file = playground.given("rolled")
    playground.kill(dead)
    with world.written_to(world.endpoints):
        desk.deploy(REPLACE, {"etcd-2": "rolled-2"})
        replaced = world.frozen()
        world.resize(3, **file)
        assert world.frozen() == replaced, "a deploy with the parameters from before the replacement"
        desk.deploy(BY_COLOUR)
    assert world.names() == ["rolled-1", "rolled-2", "rolled-3"]
    assert dead.address not in "".join(world.identities().values())
    assert {first.instance, dead.instance, last.instance} & {
        machine.instance for machine in world.machines
    } == {last.instance}


@pytest.mark.ci
def test_an_upgrade_takes_each_step_that_etcd_asks_for(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    first, between, last = "3.5.36", "3.6.17", "3.7.4"
    for version in (first, between, last):
        program(version)
    world = new_world(playground, "upgraded")
    world.resize(1, EtcdVersion=playground.etcd_version(first))
    with world.written_to():
        parameters = " ".join(
            map(playground.etcd_version, (between, last))
        )  # with the sha256 of the builds here
        Desk(world, tmp_path).deploy(UPGRADE, {last: parameters})
    assert playground.outputs("upgraded")["EtcdVersion"] == last


@pytest.mark.long
def test_a_replacement_takes_a_machine_from_debian_12_to_13_and_etcd_from_3_4_to_3_5(
    playground_containers: Playground, new_world: NewWorld
) -> None:
    """Both machines boot real Debian. The old one has the etcd of Debian's package, the new one the newest 3.5."""
    world = new_world(playground_containers, "upgraded")
    newest = tools.etcd_version(program("3.5.36"))
    subnets = ",".join(playground_containers.subnets_with_nat)  # to download Debian's packages
    for debian, colour, etcd, version in (
        (images.BOOKWORM, "blue", "distribution", images.BOOKWORM.etcd),
        (images.TRIXIE, "green", playground_containers.etcd_version(newest), newest),
    ):
        with world.written_to() if world.exists else nullcontext():
            world.resize(1, Members=colour, ImageId=debian.parameter(), EtcdVersion=etcd, SubnetIds=subnets)
        (machine,) = world.machines
        release = containers.run(machine.pid or 0, "cat", "/etc/os-release")
        assert f'VERSION_ID="{debian.number}"' in release
        outputs = playground_containers.outputs("upgraded")
        assert outputs["EtcdVersion"] == version
        assert outputs["Outdated"] == "none"
