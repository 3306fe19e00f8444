"""Test that the advice of ``status`` leads out of an upgrade that was rolled back after old members had left."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from etcd_resize.errors import EtcdResizeError
from playground.client.local import Playground
from playground.host.tools import SUPPORTED_ETCD_VERSIONS
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.load.world import World
from playground.machines.machines import Machine
from tests.support.checkout.doc_shell import DocShell
from tests.support.processes.etcd import require_etcd
from tests.support.stacks.dns_lookup import assert_names_always_resolve, resolve_endpoint_addresses

pytestmark = [pytest.mark.stack, pytest.mark.long, pytest.mark.timeout(900)]

NewWorld = Callable[[Playground, str], World]

OLD_VERSION, NEW_VERSION = SUPPORTED_ETCD_VERSIONS[-2:]
MAX_COMMANDS = 2
REMOVAL_TIMEOUT_SECONDS = 300


def create_cluster(playground: Playground, new_world: NewWorld, name: str) -> World:
    """Create a cluster of three members with the old version."""
    for version in (OLD_VERSION, NEW_VERSION):
        require_etcd(version)
    world = new_world(playground, name)
    world.resize(3, EtcdVersion=playground.format_etcd_version_parameter(OLD_VERSION))
    return world


def list_dns_names(world: World) -> list[str]:
    """Return the names of the cluster and of its members."""
    domain = world.playground.get_outputs(world.stack)["Domain"]
    return [domain, *(f"{machine.name}.{domain}" for machine in world.machines)]


def follow_advice(world: World, folder: Path) -> tuple[str, list[str]]:
    """Run what ``status`` advises until the stack is fine, and return its first output and the commands.

    Only the checksum of the playground's archive is added to the commands.
    """
    desk, commands = DocShell(world, folder), list[str]()
    first_output = output = desk.run_commands(["! etcd-resize status"])
    while match := re.search(r"^Next: (.+)$", output, re.MULTILINE):
        commands.append(match[1].replace(f" --stack {world.stack}", ""))
        assert len(commands) <= MAX_COMMANDS, output
        command = match[1].replace(NEW_VERSION, world.playground.format_etcd_version_parameter(NEW_VERSION))
        desk.run_commands([command], answers=f"{world.stack}\n")
        output = desk.run_commands(["etcd-resize status || true"])
    assert output.startswith(f"{world.stack} is fine: 3 of 3 members are healthy."), output
    voters = {host for voter in world.wait_for_healthy_voters(3).voters for host in voter.hosts}
    assert {machine.address for machine in world.machines} == voters
    assert resolve_endpoint_addresses(world.playground, world.stack) == voters
    return first_output, commands


def test_upgrade_is_finished_if_all_old_members_had_left(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = create_cluster(playground, new_world, "stranded")
    version = playground.format_etcd_version_parameter(NEW_VERSION)
    with (
        assert_names_always_resolve(playground, *list_dns_names(world)),
        world.write_in_background_and_verify(),
    ):
        with world.inject_fault("lose", "Update Custom::EtcdCluster"):
            failed = world.deploy(3, EtcdVersion=version, Members="green", ProtectMachines="false")
        assert failed.status == "UPDATE_ROLLBACK_COMPLETE"
        output, commands = follow_advice(world, tmp_path)
    assert "failed after it had replaced stranded-1, stranded-2, stranded-3, and" in output
    assert f"The cluster keeps the new members with etcd {NEW_VERSION} (" in output
    assert "should have left" not in output
    assert commands == [f"etcd-resize upgrade {NEW_VERSION}", "etcd-resize repair"]
    assert playground.get_outputs(world.stack)["EtcdVersion"] == NEW_VERSION


def test_upgrade_is_undone_if_one_old_member_had_left_and_cannot_rejoin(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = create_cluster(playground, new_world, "halfway")
    version = playground.format_etcd_version_parameter(NEW_VERSION)
    old_addresses, removed = {machine.address for machine in world.machines}, list[Machine]()

    def has_old_member_left() -> bool:
        with suppress(EtcdResizeError):
            hosts = {host for member in world.read_cluster_view().members for host in member.hosts}
            removed[:] = [machine for machine in world.machines if machine.address in old_addresses - hosts]
        return bool(removed)

    with (
        assert_names_always_resolve(playground, *list_dns_names(world)),
        world.write_in_background_and_verify(),
    ):
        # The stabilization after the first removal leaves time to cancel the update.
        world.start_deploy(3, EtcdVersion=version, Members="green", StabilizationSeconds="30")
        wait_until(
            has_old_member_left, "a removal", REMOVAL_TIMEOUT_SECONDS, interval=SLOW_POLL_INTERVAL_SECONDS
        )
        (machine,) = removed
        playground.unprotect_instances(machine.instance)
        playground.client("ec2").terminate_instances(InstanceIds=[machine.instance])
        playground.client("cloudformation").cancel_update_stack(StackName=world.stack)
        assert world.wait_for_stack_operation() == "UPDATE_ROLLBACK_COMPLETE"
        output, commands = follow_advice(world, tmp_path)
    assert f"failed after it had replaced {machine.name}, and" in output
    assert commands == [f"etcd-resize replace {machine.name}", "etcd-resize repair"]
    assert playground.get_outputs(world.stack)["EtcdVersion"] == OLD_VERSION
