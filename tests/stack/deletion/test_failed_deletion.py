"""Test that the advice after a failed deletion saves the only copy of the data, if it is followed word for word."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize.errors import FAILED_DELETION_PAGE
from etcd_resize_cli.cloud import instance_power
from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.cluster_keys import put_key, read_test_keys

pytestmark = [pytest.mark.ci, pytest.mark.stack, pytest.mark.timeout(400)]

COMMAND_THAT_NEEDS_FUNCTIONS_PATTERN = re.compile(
    r"etcd-resize (--stack \S+ )?(repair|deploy|restart|replace|snapshot)"
)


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

    steps = [line.strip() for line in refusal.splitlines() if line.startswith("     ")]
    printed = desk.run_verbatim(["{", *steps, "} <<END", "parked", "END"])
    assert (world.machines, world.exists) == ([], False)

    # The on-call policy cannot create the roles of a stack, because the playground's account has no service role.
    (restore_command,) = (line for line in printed.splitlines() if " restore s3://" in line)
    assert f"s3://{bucket}/parked/snapshots/last-" in restore_command
    DocShell(world, tmp_path / "administrator").run_verbatim([restore_command])
    assert read_test_keys(new_world(playground, "parked")) == {b"kept"}
