"""Test the replacement of members, in which a new member with the same name takes the place of the old one."""

from __future__ import annotations

import json
import urllib.request
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path

import pytest

from etcd_resize.model.urls import build_metrics_url
from playground.client.local import Playground
from playground.host import tools
from playground.load.world import World
from playground.machines import containers, images
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.processes.etcd import require_etcd
from tests.support.stacks.dns_lookup import resolve_endpoint_addresses

pytestmark = [pytest.mark.long, pytest.mark.stack]

NewWorld = Callable[[Playground, str], World]


def test_newer_image_applies_only_when_members_are_replaced_even_while_growing(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    """The first member is replaced too, and all old members leave in the same update."""
    (replace_commands,) = read_command_blocks("docs/guides/replacing.md")["Replacing members"]
    (replace_all_commands,) = read_command_blocks("docs/guides/replacing.md")[
        "Change the instance type or the disk size"
    ]
    (replace_by_parameter_commands,) = read_command_blocks("docs/guides/deployment-tools.md")[
        "Replace members without etcd-resize"
    ]
    world = new_world(playground, "rolled")
    world.resize(2)
    before, machines = world.describe_members_by_id(), world.fingerprint_machines()
    newer = {images.TRIXIE.get_ssm_parameter_name(): "ami-0fedcba9876543210"}
    with world.inject_fault("images.json", json.dumps(newer)):
        prometheus = playground.client("ec2").create_security_group(
            GroupName="prometheus", Description="-", VpcId=playground.vpc_id
        )
        event_count = len(world.event_summaries)
        world.resize(2)
        assert world.event_summaries[event_count:] == ["Update Settings", "Update Cluster"]
        assert world.fingerprint_machines() == machines
        outputs = world.playground.get_outputs(world.stack)
        assert outputs["Outdated"] == "rolled-1 (ImageId); rolled-2 (ImageId)"

        changes = f"VolumeSize=40 PrometheusSecurityGroupId={prometheus['GroupId']} ClusterSize=3"
        event_count = len(world.event_summaries)
        desk = DocShell(world, tmp_path)
        with world.write_in_background_and_verify():
            desk.deploy(replace_all_commands, {"VolumeSize=40": changes})
    events = world.event_summaries[event_count:]
    joined = events.index("Update Cluster")
    assert sorted(events[:joined]) == [
        *("Create Member3", "Update Member1", "Update Member2", "Update Settings"),
        *("start 1", "start 2", "start 3"),
    ]
    assert sorted(events[joined + 1 :]) == ["Delete Member1", "Delete Member2", "stop 1", "stop 2"]
    world.wait_for_healthy_voters(3)
    assert world.list_member_names() == ["rolled-1", "rolled-2", "rolled-3"]
    assert not before.keys() & world.describe_members_by_id().keys()
    assert [machine.protected for machine in world.machines] == [True, True, True]
    outputs = world.playground.get_outputs(world.stack)
    assert resolve_endpoint_addresses(playground, "rolled") == {machine.address for machine in world.machines}
    assert outputs["Outdated"] == "none"
    assert (outputs["ReplaceAll"], outputs["ReplaceOne"].count("=green")) == ("Members=green", 3)
    for machine in world.machines:
        url = build_metrics_url(machine.address) + "/metrics"
        with urllib.request.urlopen(url, timeout=5) as scraped:  # noqa: S310 - http
            assert scraped.headers["Content-Type"].startswith("text/plain; version=0.0.4")
            assert b"\netcd_server_has_leader 1\n" in scraped.read()

    first, dead, last = world.machines
    old_parameters = playground.get_stack_parameters("rolled")
    playground.kill(dead)
    with world.write_in_background_and_verify(world.endpoints):
        desk.deploy(replace_commands, {"etcd-2": "rolled-2"})
        replaced = world.fingerprint_machines()
        world.resize(3, **old_parameters)
        assert world.fingerprint_machines() == replaced, (
            "a deploy with the parameters from before the replacement"
        )
        desk.deploy(replace_by_parameter_commands)
    assert world.list_member_names() == ["rolled-1", "rolled-2", "rolled-3"]
    assert dead.address not in "".join(world.describe_members_by_id().values())
    assert {first.instance, dead.instance, last.instance} & {
        machine.instance for machine in world.machines
    } == {last.instance}


def test_upgrade_passes_through_each_minor_version(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    (upgrade_commands,) = read_command_blocks("docs/guides/upgrading-etcd.md")["Upgrade etcd"]
    first, between, last = tools.SUPPORTED_ETCD_VERSIONS
    for version in (first, between, last):
        require_etcd(version)
    world = new_world(playground, "upgraded")
    world.resize(1, EtcdVersion=playground.format_etcd_version_parameter(first))
    with world.write_in_background_and_verify():
        # The versions include the SHA-256 of the local builds.
        parameters = " ".join(map(playground.format_etcd_version_parameter, (between, last)))
        DocShell(world, tmp_path).deploy(upgrade_commands, {upgrade_commands[-1].split()[-1]: parameters})
    assert playground.get_outputs("upgraded")["EtcdVersion"] == last


def test_replacement_upgrades_debian_12_to_13_and_etcd_3_4_to_3_5(
    playground_containers: Playground, new_world: NewWorld
) -> None:
    """Both machines boot real Debian. The old one runs Debian's etcd package, and the new one the newest 3.5."""
    world = new_world(playground_containers, "upgraded")
    newest = tools.query_etcd_version(require_etcd(tools.SUPPORTED_ETCD_VERSIONS[0]))
    # Debian's packages need internet access.
    subnets = ",".join(playground_containers.nat_subnet_ids)
    for debian, marker, etcd, version in (
        (images.BOOKWORM, "blue", "distribution", images.BOOKWORM.etcd_version),
        (images.TRIXIE, "green", playground_containers.format_etcd_version_parameter(newest), newest),
    ):
        with world.write_in_background_and_verify() if world.exists else nullcontext():
            world.resize(
                1,
                Members=marker,
                ImageId=debian.get_ssm_parameter_name(),
                EtcdVersion=etcd,
                SubnetIds=subnets,
            )
        (machine,) = world.machines
        release = containers.run_in_container(machine.pid or 0, "cat", "/etc/os-release")
        assert f'VERSION_ID="{debian.number}"' in release
        outputs = playground_containers.get_outputs("upgraded")
        assert outputs["EtcdVersion"] == version
        assert outputs["Outdated"] == "none"
