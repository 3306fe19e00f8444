"""Test how a cluster gets through the failure of an availability zone, with the commands of the manual."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.world import World
from playground.machines.machines import is_paused
from tests.support.checkout.doc_pages import read_code_samples, read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.cluster_keys import put_key, read_test_keys
from tests.support.stacks.instances import stop_members
from tests.support.stacks.refusals import find_offered_command

pytestmark = pytest.mark.stack


def run_failing_status(shell: DocShell) -> tuple[str, str]:
    """Run ``status`` on a cluster that is not healthy, and return its output and its next command."""
    output = shell.run_commands(["! etcd-resize status"])
    match = re.search(r"(?m)^Next: (.*)", output)
    return output, match[1] if match else ""


def read_zone_letters(shell: DocShell) -> str:
    """Return the last letter of each member's zone from ``status --json``, which must report a healthy cluster."""
    members = json.loads(shell.run_commands(["etcd-resize status --json"]))["members"]
    return "".join(member["zone"][-1] for member in sorted(members, key=lambda member: member["name"]))


def wait_until_unreachable(world: World, number: int) -> None:
    machine = world.get_machine(number)
    wait_until(lambda: machine.port or is_paused(machine), "the zone has failed")


@pytest.fixture(scope="module")
def world(playground: Playground) -> Iterator[World]:
    """Create a cluster with one member in each zone. Only the last test that uses it changes that layout."""
    created = World(playground, "story")
    try:
        created.resize(3)
        put_key(created, b"kept")
        yield created
    finally:
        created.tear_down()


@pytest.mark.long
def test_a_member_leaves_a_failed_zone_and_returns_while_a_client_writes(
    playground: Playground, world: World, tmp_path: Path
) -> None:
    move_away_commands, move_back_commands = read_command_blocks("docs/incidents/zone-outage.md")[
        "Availability zone outage"
    ]
    (warning_sample,) = [
        sample.strip()
        for sample in read_code_samples("docs/incidents/zone-outage.md", "text")
        if "Warning: the zone" in sample
    ]
    names = {"etcd-2": "story-2"}
    shell, before, old = (
        DocShell(world, tmp_path).use_policy("on-call"),
        world.fingerprint_machines(),
        world.get_machine(2),
    )
    with world.write_in_background_and_verify():
        with world.inject_fault("zone-outage", "us-east-1b"):
            wait_until_unreachable(world, 2)
            wait_until(lambda: world.read_cluster_view().has_quorum, "the others have a leader")
            output, command = run_failing_status(shell)
            assert re.search(r"story-2 +NOT HEALTHY .* us-east-1b ", output), output
            assert command == "etcd-resize --stack story replace story-2 --zone us-east-1a", output

            assert "The update has succeeded" in shell.run_commands(move_away_commands, names)
            output = shell.run_commands(["etcd-resize status"])
            assert f"waiting for EC2 to terminate {old.instance}" in output
            assert "spread the members when us-east-1b works again" in output
            assert "Next:" not in output

        assert world.wait_for_stack_operation() == "UPDATE_COMPLETE"
        output = shell.run_commands(["etcd-resize status"])
        assert warning_sample in output.replace("--stack story ", "").replace("story-2", "etcd-2")

        shell.deploy(move_back_commands, names)
        assert "Warning" not in shell.run_commands(["etcd-resize status"])
    assert read_zone_letters(shell) == "abc"
    after = world.fingerprint_machines()
    assert {name for name in before if before[name] != after[name]} == {"story-2"}
    assert playground.get_stack_parameters("story")["SubnetIds"] == ",".join(playground.subnet_ids)


@pytest.mark.long
def test_repair_refuses_to_abandon_a_majority_unless_each_member_is_named(
    world: World, tmp_path: Path
) -> None:
    shell, before = DocShell(world, tmp_path).use_policy("on-call"), world.fingerprint_machines()
    with world.inject_fault("zone-outage", "us-east-1b fail\nus-east-1c fail"):
        wait_until_unreachable(world, 3)
        refusal = shell.run_commands(["! etcd-resize repair --yes --abandon story-2"])
    assert "two clusters" in refusal, refusal
    assert find_offered_command(refusal) == "etcd-resize --stack story repair --abandon story-2,story-3"
    world.wait_for_healthy_voters(3)
    assert world.fingerprint_machines() == before


@pytest.mark.ci
def test_late_confirmation_spares_a_cluster_that_works_again(
    playground: Playground, world: World, tmp_path: Path
) -> None:
    shell = DocShell(world, tmp_path).use_policy("on-call")
    majority = [world.get_machine(number) for number in (2, 3)]
    for machine in majority:
        playground.kill(machine)

    repair = "! etcd-resize repair --give-up story-2,story-3"
    with (
        world.inject_fault("no-capacity", "us-east-1b\nus-east-1c"),
        shell.hold_question([repair]) as confirm,
    ):
        for machine in majority:
            playground.restart(machine)
        world.wait_for_healthy_voters(3)
        put_key(world, b"keel")
        machines = world.fingerprint_machines()

        output = confirm()

    assert "The cluster continues from" in output
    assert "nothing was changed" in output
    assert world.fingerprint_machines() == machines
    assert b"keel" in read_test_keys(world)


@pytest.mark.ci
def test_repair_abandons_a_majority_on_request_and_the_stack_stops_it_later(
    playground: Playground, world: World, tmp_path: Path
) -> None:
    shell, ec2 = DocShell(world, tmp_path).use_policy("on-call"), playground.client("ec2")
    old_instances = [world.get_machine(number).instance for number in (2, 3)]
    with world.inject_fault("zone-outage", "us-east-1b fail\nus-east-1c fail"):
        wait_until_unreachable(world, 3)
        output = shell.run_commands(["! etcd-resize repair --yes --abandon story-2,story-3"])
        assert "clients may still reach the old cluster" in output, output
        assert "Next: etcd-resize --stack story replace story-2 story-3 --zone us-east-1a" in output
        put_key(world, b"keen")

    def are_old_instances_stopped() -> bool:
        playground.invoke_function("story", "Watch/ClusterHealth")
        reservations = ec2.describe_instances(InstanceIds=old_instances)["Reservations"]
        return {it["State"]["Name"] for entry in reservations for it in entry["Instances"]} == {"stopped"}

    wait_until(are_old_instances_stopped, "the health function has stopped the old cluster")
    wait_until(lambda: len(world.endpoints) == 1, "the old machines are off")
    output, command = run_failing_status(shell)
    assert "old cluster" not in output
    shell.deploy([command])
    world.wait_for_healthy_voters(3)
    assert read_test_keys(world) >= {b"kept", b"keen"}


@pytest.mark.long
def test_repair_continues_from_the_survivor_once_the_members_that_cannot_start_are_given_up(
    world: World, tmp_path: Path
) -> None:
    shell = DocShell(world, tmp_path).use_policy("on-call")
    stop_members(world, [2, 3])
    before = world.fingerprint_machines()

    with world.inject_fault("no-capacity", "us-east-1b\nus-east-1c"):
        command = find_offered_command(shell.run_commands(["! etcd-resize repair --yes"]))
        assert command == "etcd-resize --stack story repair --give-up story-2,story-3"
        assert world.fingerprint_machines() == before

        output = shell.run_verbatim([f"! {command}"], answers="story\n")
        assert "Restarting" not in output, output
        assert "story works again, but story-2, story-3 cannot be replaced" in output, output
        output, command = run_failing_status(shell)
        assert command == "etcd-resize --stack story replace story-2 story-3 --zone us-east-1a", output
        assert "InstanceType=t4g.medium" in output
        shell.deploy([command])
    assert read_zone_letters(shell) == "aaa"
    assert b"kept" in read_test_keys(world)


@pytest.mark.long
def test_only_the_named_members_of_five_are_moved_while_clients_write(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "zones")
    world.resize(5)
    shell, before = DocShell(world, tmp_path).use_policy("on-call"), world.fingerprint_machines()
    with world.write_in_background_and_verify():
        with world.inject_fault("zone-outage", "us-east-1a fail"):
            wait_until_unreachable(world, 4)
            shell.deploy(["etcd-resize replace zones-1 zones-4 --zone use1-az1"])
        # EC2 could not terminate the old instances, and CloudFormation has given up.
        assert "Next: etcd-resize --stack zones repair" in shell.run_commands(["etcd-resize status"])
        shell.run_commands(["etcd-resize repair --yes"])
    assert read_zone_letters(shell) == "cbccb"
    after = world.fingerprint_machines()
    assert {name for name in before if before[name] != after[name]} == {"zones-1", "zones-4"}
    world.delete()


@pytest.mark.long
def test_automatic_replacement_does_not_block_a_move(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "moves")
    world.resize(3, TimeoutSeconds="600")
    world.update_stack_with_new_service_role(HealAfterMinutes="10")
    shell = DocShell(world, tmp_path).use_policy("on-call")

    def terminate_and_wait_for_healing(number: int, status: str) -> None:
        playground.unprotect_instances(instance := world.get_machine(number).instance)
        playground.client("ec2").terminate_instances(InstanceIds=[instance])
        wait_until(
            lambda: playground.invoke_function("moves", "Watch/ClusterHealth") and world.status == status,
            "the stack has tried to replace the member",
        )

    with world.inject_fault("no-capacity", "us-east-1b"):
        terminate_and_wait_for_healing(2, "UPDATE_ROLLBACK_COMPLETE")
        output, command = run_failing_status(shell)
        assert command == "etcd-resize --stack moves replace moves-2 --zone us-east-1a", output
        assert "etcd-resize --stack moves replace moves-2 InstanceType=t4g.medium" in output
        shell.deploy([command])

    with world.inject_fault("never-boot"):
        old = world.get_machine(3)
        terminate_and_wait_for_healing(3, "UPDATE_IN_PROGRESS")
        wait_until(lambda: world.is_machine_replaced(old), "an instance that never answers is launched")
    assert "is rolled back first" in shell.deploy(["etcd-resize replace moves-3 --zone us-east-1b"])
    assert read_zone_letters(shell) == "aab"


@pytest.mark.long
def test_the_advice_leads_to_a_move_although_aws_does_not_announce_the_outage(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "quiet")
    world.resize(3)
    shell = DocShell(world, tmp_path).use_policy("on-call")
    with world.inject_fault("zone-outage", "us-east-1b fail unannounced"):
        wait_until_unreachable(world, 2)
        wait_until(lambda: world.read_cluster_view().has_quorum, "the others have a leader")
        output, command = run_failing_status(shell)
        assert command == "etcd-resize --stack quiet restart quiet-2", output
        assert "the cause is unknown" in output
        assert re.search("EC2 could not restart .* status", shell.run_commands([f"! {command}"]))
        output, command = run_failing_status(shell)
        assert re.search(r"EC2 could not stop quiet-2 .* in the zone us-east-1b \(InternalError\)", output), (
            output
        )
        assert command == "etcd-resize --stack quiet replace quiet-2 --zone us-east-1a", output
        shell.deploy([command])
        assert read_zone_letters(shell) == "aac"


@pytest.mark.long
def test_repair_goes_on_if_the_stop_of_a_minority_hangs(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "hangs")
    world.resize(3)
    put_key(world, b"kept")
    shell, ec2 = DocShell(world, tmp_path).use_policy("on-call"), playground.client("ec2")
    terminated, hanging = (world.get_machine(number).instance for number in (2, 3))
    playground.unprotect_instances(terminated)
    ec2.terminate_instances(InstanceIds=[terminated])

    def read_state() -> str:
        return str(
            ec2.describe_instances(InstanceIds=[hanging])["Reservations"][0]["Instances"][0]["State"]["Name"]
        )

    with world.inject_fault("zone-outage", "us-east-1c"):
        wait_until_unreachable(world, 3)
        command = find_offered_command(shell.run_commands(["! etcd-resize repair --yes"]))
        assert command == "etcd-resize --stack hangs repair --give-up hangs-3"

        output = shell.run_verbatim([f"! {command}"], answers="hangs\n")
        assert f"EC2 cannot stop hangs-3 ({hanging}) in us-east-1c: timeout" in output, output
        assert "too few for the quorum of the old cluster" in output, output
        assert read_state() == "stopping"
        output, command = run_failing_status(shell)
        assert "clients may still reach the old cluster" in output, output
        assert command.startswith("etcd-resize --stack hangs replace hangs-2 hangs-3 SubnetIds="), output
        put_key(world, b"keen")
    wait_until(lambda: read_state() == "stopped", "EC2 has completed the stop")
    output, command = run_failing_status(shell)
    assert "old cluster" not in output
    shell.deploy([command])
    world.wait_for_healthy_voters(3)
    assert read_test_keys(world) == {b"kept", b"keen"}


@pytest.mark.long
def test_repair_takes_back_the_only_member_after_its_zone_has_returned(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "returns")
    world.resize(1)
    shell, ec2 = DocShell(world, tmp_path).use_policy("on-call"), playground.client("ec2")
    shell.run_commands(["etcd-resize snapshot"])
    instance = world.get_machine(1).instance
    (zone,) = read_zone_letters(shell)

    with world.inject_fault("zone-outage", f"us-east-1{zone} fail"):
        wait_until_unreachable(world, 1)
        assert "cannot be replaced" in shell.run_commands(["! etcd-resize repair --yes --abandon returns-1"])

    world.wait_for_healthy_voters(1)
    put_key(world, b"keep")

    def is_fenced() -> bool:
        playground.invoke_function("returns", "Watch/ClusterHealth")
        (reservation,) = ec2.describe_instances(InstanceIds=[instance])["Reservations"]
        return bool(reservation["Instances"][0]["State"]["Name"] == "stopped")

    wait_until(is_fenced, "the health function has stopped the old cluster")

    assert "takes back returns-1" in shell.run_commands(["etcd-resize repair --yes"])
    assert world.get_machine(1).instance == instance
    assert b"keep" in read_test_keys(world)
