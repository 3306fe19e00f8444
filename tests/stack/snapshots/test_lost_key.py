"""Follow the command's advice for the stack's own snapshot key: if it is lost, and if it outlives its stack."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.cluster_keys import put_key, read_test_keys
from tests.support.stacks.kms_keys import ACCOUNT

pytestmark = pytest.mark.stack

NewWorld = Callable[[Playground, str], World]


def schedule_key_deletion(world: World) -> str:
    """Change the policy of the stack's key, schedule its deletion, and return its ARN."""
    kms = world.playground.client("kms")
    key = world.playground.get_outputs(world.stack)["SnapshotKey"]
    principal = {"AWS": f"arn:aws:iam::{ACCOUNT}:root"}
    statement = {"Effect": "Allow", "Principal": principal, "Action": "kms:*", "Resource": "*"}

    kms.put_key_policy(KeyId=key, PolicyName="default", Policy=json.dumps({"Statement": [statement]}))
    kms.schedule_key_deletion(KeyId=key, PendingWindowInDays=7)
    return key


def delete_key(world: World) -> str:
    """Delete the stack's key for good, and return its ARN."""
    key = schedule_key_deletion(world)
    with (world.playground.control_dir / "deleted-keys").open("a", encoding="utf-8") as file:
        file.write(f"{key}\n")
    return key


def follow_purge_advice(desk: DocShell, world: World, output: str) -> list[str]:
    """Run the ``purge`` that the output names, and return the states of the keys that it names."""
    (command,) = re.findall(r"can later run (etcd-resize .*purge \S+)$", output, re.MULTILINE)
    return purge_keys(desk, world, command, output)


def purge_keys(desk: DocShell, world: World, command: str, output: str) -> list[str]:
    """Run a ``purge``, and return the states of the keys that the output of a deletion names."""
    desk.run_verbatim([command], answers=f"{world.stack}\n")

    kms = world.playground.client("kms")
    keys = re.findall(r"The KMS key (\S+) remains", output)
    return [kms.describe_key(KeyId=key)["KeyMetadata"]["KeyState"] for key in keys]


@pytest.mark.ci
def test_repair_and_delete_keep_the_data_although_the_key_is_lost(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "lostkey")
    world.resize(2, ProtectMachines="false")
    administrator = DocShell(world, tmp_path / "administrator")
    operator = DocShell(world, tmp_path / "operator").use_policy("on-call")
    operator.run_commands(["etcd-resize snapshot"])
    put_key(world, b"kept")

    def run(command: str) -> str:
        return " ".join(operator.run_commands([command]).split())

    schedule_key_deletion(world)
    status = run("etcd-resize status || true")
    assert "and the snapshots with it" in status
    assert re.search("Next: etcd-resize (--stack lostkey )?repair", status), status
    refusal = run("! etcd-resize delete --yes")
    assert re.search(r"and the snapshots with it\. Run etcd-resize (--stack lostkey )?repair", refusal), (
        refusal
    )
    assert "2 of 2 members are healthy" in run("etcd-resize repair --yes")
    run("etcd-resize snapshot")

    lost_key = delete_key(world)
    playground.client("ec2").terminate_instances(InstanceIds=[world.get_machine(2).instance])
    assert "is deleted for good, so its snapshots cannot be read" in run("etcd-resize status || true")
    run("etcd-resize repair --yes")
    assert read_test_keys(world) == {b"kept"}

    outputs = playground.get_outputs(world.stack)
    (name,) = re.findall(r"s3://[^/]+/(\S+\.db)", run("etcd-resize snapshot"))
    stored = playground.client("s3").head_object(Bucket=outputs["SnapshotsBucket"], Key=name)
    assert stored["SSEKMSKeyId"] == outputs["SnapshotKey"] != lost_key

    printed = operator.run_commands(["etcd-resize delete --yes"])
    assert f"The KMS key {outputs['SnapshotKey']} remains, and costs $1 a month" in printed
    assert lost_key not in printed
    assert follow_purge_advice(administrator, world, printed) == ["PendingDeletion"]


@pytest.mark.long
def test_failed_deletion_keeps_the_data_although_the_key_is_deleted(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "nokey")
    world.resize(1)
    put_key(world, b"kept")
    delete_key(world)
    assert world.try_delete() == "DELETE_FAILED"

    operator = DocShell(world, tmp_path).use_policy("on-call")
    refusal = operator.run_commands(["! etcd-resize delete"])
    *saving, _without_healthy_member, deletion = (
        [line.strip() for line in step.splitlines() if line.startswith("     ")]
        for step in re.split(r"^\d\. ", refusal, flags=re.MULTILINE)[1:]
    )
    commands = [command for step in (*saving, deletion) for command in step]
    printed = operator.run_verbatim(["{", *commands, "} <<END", world.stack, "END"])
    assert "The KMS key" not in printed

    DocShell(world, tmp_path / "administrator").run_verbatim([printed.splitlines()[-1]])
    assert read_test_keys(new_world(playground, "nokey")) == {b"kept"}


@pytest.mark.long
def test_key_of_each_failed_creation_is_named_and_can_be_removed(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "unborn")
    purge = f"etcd-resize purge --stack {world.stack}"
    desk = DocShell(world, tmp_path)
    assert not world.deploy(1, RestoreFrom="s3://no-such-bucket/last.db").ok
    printed = desk.run_commands(["etcd-resize delete --yes"])
    assert not re.search("etcd-resize .*purge", printed)
    assert purge_keys(desk, world, purge, printed) == ["PendingDeletion"]

    assert not world.deploy(1, RestoreFrom="s3://no-such-bucket/last.db").ok
    printed = desk.run_commands(["etcd-resize deploy --yes RestoreFrom=off"])
    assert not re.search("etcd-resize .*purge", printed)
    assert purge_keys(desk, world, purge, printed) == ["PendingDeletion"]

    key = playground.get_outputs(world.stack)["SnapshotKey"]
    preview = " ".join(desk.run_commands(["etcd-resize deploy --dry-run SnapshotKeyArn=off"]).split())
    assert f"still need the key {key}" in preview
    assert "every role that may read the bucket" in preview
