"""Test that the advice after a failed deletion saves the only copy of the data, if it is followed word for word."""

from __future__ import annotations

import re
from collections.abc import Callable
from itertools import chain
from pathlib import Path

import pytest

from etcd_resize.errors import FAILED_DELETION_PAGE
from etcd_resize_cli.cloud.ec2 import instance_power
from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.cluster_keys import put_key, read_test_keys

pytestmark = pytest.mark.stack

COMMAND_THAT_NEEDS_FUNCTIONS_PATTERN = re.compile(
    r"etcd-resize (--stack \S+ )?(repair|deploy|restart|replace|snapshot)"
)


def parse_steps(refusal: str) -> list[list[str]]:
    """Return the commands of each numbered step."""
    steps = re.split(r"^\d\. ", refusal, flags=re.MULTILINE)[1:]
    return [[line.strip() for line in step.splitlines() if line.startswith("     ")] for step in steps]


def follow_steps_and_restore(desk: DocShell, world: World, commands: list[str]) -> str:
    """Run commands that end with the forced deletion, then run the restore command that it prints, and return that."""
    earlier_records = len(world.playground.journal.read_records())
    printed = desk.run_verbatim(["{", *commands, "} <<END", world.stack, "END"])
    assert (world.machines, world.exists) == ([], False)
    records = world.playground.journal.read_records()[earlier_records:]
    assert not [record for record in records if "Function not found" in str(record.get("reason"))]
    # The on-call policy cannot create the roles of a stack, because the playground's account has no service role.
    (restore_command,) = {line for line in printed.splitlines() if " restore s3://" in line}
    DocShell(world, desk.folder / "administrator").run_verbatim([restore_command])
    return restore_command


@pytest.mark.ci
def test_printed_steps_save_a_parked_cluster_whose_deletion_has_failed(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """The operator has no certificate yet, and EC2 protects the instance only because the deletion was refused."""
    ((delete_command,),) = read_command_blocks("docs/incidents/failed-deletion.md")["Deletion fails"]
    world = new_world(playground, "parked")
    world.resize(1, ProtectMachines="false")
    put_key(world, b"kept")
    instance, bucket = world.machines[0].instance, playground.get_outputs("parked")["SnapshotsBucket"]
    ec2 = playground.client("ec2")
    ec2.stop_instances(InstanceIds=[instance])
    assert world.try_delete() == "DELETE_FAILED"
    assert instance_power.is_protection_enabled(ec2, instance, "DisableApiTermination")

    desk = DocShell(world, tmp_path).use_policy("on-call")
    status, why, refusal = (
        desk.run_commands([command])
        for command in ("! etcd-resize status", "etcd-resize why", f"! {delete_command}")
    )
    for message in (world.failure_reason, status, why, refusal):
        assert FAILED_DELETION_PAGE in message
        assert not COMMAND_THAT_NEEDS_FUNCTIONS_PATTERN.search(message), message
    assert "Next: etcd-resize --stack parked delete\n" in status

    *saving, _without_healthy_member, deletion = parse_steps(refusal)
    restore_command = follow_steps_and_restore(desk, world, [*chain(*saving), *deletion])
    assert f"s3://{bucket}/parked/snapshots/last-" in restore_command
    assert read_test_keys(new_world(playground, "parked")) == {b"kept"}


@pytest.mark.long
def test_printed_steps_save_the_survivor_if_no_member_is_healthy(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """The deletion fails because the stored settings are missing, and the cluster loses its quorum afterwards."""
    world = new_world(playground, "minority")
    world.resize(2)
    put_key(world, b"kept")
    bucket = playground.get_outputs("minority")["SnapshotsBucket"]
    playground.client("s3").delete_object(Bucket=bucket, Key="minority/stacks/minority/settings.json")
    assert world.try_delete() == "DELETE_FAILED"
    world.kill(2)
    desk = DocShell(world, tmp_path).use_policy("on-call")
    certificate, healthy_member, each_member, deletion = parse_steps(
        desk.run_commands(["! etcd-resize delete"])
    )
    select_member, health_check, *_ = healthy_member
    commands = [*certificate, select_member, f"if {health_check}; then exit 1; fi", *each_member, *deletion]
    assert re.search(r"/last-partial-\w+-r\d+-minority-1-", follow_steps_and_restore(desk, world, commands))
    assert read_test_keys(new_world(playground, "minority")) == {b"kept"}
