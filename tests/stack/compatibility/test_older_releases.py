"""Refuse the stacks of older releases, and update one step by step with the commands that the refusals name."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from etcd_resize.model.previous_release import INSTALL_PREVIOUS_COMMAND
from etcd_resize_cli.cloud.iam.roles import ROLE_STACK_NAME
from playground.client.local import Playground
from playground.host.tools import ROOT
from playground.load.connections import Connections
from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.releases import BuiltRelease, build_release
from tests.support.stacks.cluster_keys import put_key, read_test_keys

pytestmark = [pytest.mark.stack, pytest.mark.long]

NewWorld = Callable[[Playground, str], World]

INSTALL_COMMAND_PATTERN = re.compile(r'python3 -m venv [^"]*"[^"]*"')
INSTALLED_COMMAND_PATTERN = re.compile(r"~(/\S+/bin/etcd-resize)\b")
NON_DEFAULT_SETTINGS = {
    "AutoCompactionMode": "revision",
    "AutoCompactionRetention": "5000",
    "VolumeSize": "30",
}


def install_named_command(refusal: str, home: Path) -> str:
    """Install the command that a refusal names into another home folder, and return its path.

    The installation runs in this clone, with the user's settings for pip.
    """
    (install_command,) = INSTALL_COMMAND_PATTERN.findall(refusal)
    environment = {
        "XDG_CACHE_HOME": str(Path.home() / ".cache"),
        **os.environ,
        "XDG_CONFIG_HOME": str(Path.home() / ".config"),
        "HOME": str(home),
    }
    subprocess.run(["sh", "-euc", install_command], cwd=ROOT, env=environment, check=True)

    return shlex.quote(f"{home}{INSTALLED_COMMAND_PATTERN.findall(refusal)[0]}")


def create_old_stack(release: BuiltRelease, world: World, shell: DocShell) -> str:
    """Create a stack with a snapshot, and a key from before and after it. Return the snapshot's URI."""
    playground = release.playground
    parameters = {
        **world.timeout_parameters,
        **NON_DEFAULT_SETTINGS,
        "ClusterName": world.stack,
        "ClusterSize": "1",
        "SubnetIds": ",".join(playground.nat_subnet_ids),  # The old functions call AWS from these subnets.
    }
    deployment = playground.deploy(world.stack, parameters, template=release.template)
    assert deployment.ok, deployment.reason

    put_key(world, b"key before the snapshot")
    output = shell.run_verbatim([playground.get_outputs(world.stack)["SnapshotCommand"]])
    snapshot: str = re.findall(r"s3://[^\s\"]+\.db", output)[-1]

    put_key(world, b"key after the snapshot")
    return snapshot


def read_keys_and_values(world: World) -> dict[bytes, bytes]:
    with closing(Connections(world.client_bundle)) as connections:
        return dict(connections.read(world.endpoints[-1], b"k", b"l", 5))


def list_objects_with_snapshot_key(world: World) -> list[str]:
    """Store an object with the bucket's default encryption, and return all but the certificates that have a KMS key."""
    s3, bucket = world.playground.client("s3"), world.playground.get_outputs(world.stack)["SnapshotsBucket"]
    s3.put_object(Bucket=bucket, Key="default-encryption")

    names = [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]]
    names = [name for name in names if not re.search("/(pki|client)/", name)]
    return [name for name in names if "SSEKMSKeyId" in s3.head_object(Bucket=bucket, Key=name)]


def attempt_refused_update(world: World) -> str:
    """Deploy this release with sam, assert that the update changes no instance and no key, and return its reason."""
    before = world.fingerprint_machines(), world.describe_members_by_id(), read_keys_and_values(world)

    deployment = world.playground.deploy(world.stack, {"ClusterSize": "1"})

    assert not deployment.ok
    assert deployment.status in {"CREATE_COMPLETE", "UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE"}, deployment
    assert (
        world.fingerprint_machines(),
        world.describe_members_by_id(),
        read_keys_and_values(world),
    ) == before
    assert list_objects_with_snapshot_key(world) == [], "old functions may be unable to decrypt them"
    return deployment.reason


def assert_command_refuses_but_reads(world: World, shell: DocShell, snapshot: str) -> str:
    """Assert that only the subcommands that invoke no function work, and return the refusal of ``deploy``."""
    refusal = shell.run_commands(["! etcd-resize deploy --yes"])
    assert INSTALL_PREVIOUS_COMMAND in refusal
    assert INSTALL_PREVIOUS_COMMAND in shell.run_commands(["etcd-resize why"])
    assert INSTALL_PREVIOUS_COMMAND in shell.run_commands(["! etcd-resize status"])

    assert world.stack in shell.run_verbatim(["etcd-resize list || true"])
    assert snapshot in shell.run_commands(["etcd-resize snapshot --list"])
    get_key = "etcdctl get 'key after the snapshot' --print-value-only"
    assert "value" in shell.run_commands(['eval "$(etcd-resize connect)"', get_key]).split()
    return refusal


@pytest.mark.parametrize("number", ["0.4.0", "0.16.0", "0.19.0"])
def test_older_stack_is_refused_and_rolls_back(
    number: str, playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    release = build_release(number, playground, tmp_path / "release")
    world = new_world(playground, f"refused{release.version[1]}")
    shell = DocShell(world, tmp_path / "shell")
    snapshot = create_old_stack(release, world, shell)

    assert INSTALL_PREVIOUS_COMMAND in attempt_refused_update(world)
    assert_command_refuses_but_reads(world, shell, snapshot)


def test_stack_of_release_0_2_keeps_its_keys_through_each_step_under_the_current_role(
    playground_containers: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    """The instances of release 0.2 get everything from the UserData, so they need machines that really boot."""
    playground = playground_containers
    release = build_release("0.2.0", playground, tmp_path / "release")
    world = new_world(playground, "old2")
    shell = DocShell(world, tmp_path / "shell")
    snapshot = create_old_stack(release, world, shell)
    keys = read_keys_and_values(world)
    assert len(keys) == 2

    shell.run_commands(["etcd-resize role --whole-account"])
    role = playground.get_outputs(ROLE_STACK_NAME)["RoleArn"]

    def update_with(command: str) -> None:
        """Deploy the command's release, and assert that the stack keeps its instances, keys and settings."""
        machines = world.fingerprint_machines()

        shell.run_verbatim([f"{command} --stack old2 deploy"], answers="old2\n")

        assert (world.fingerprint_machines(), read_keys_and_values(world)) == (machines, keys)
        assert NON_DEFAULT_SETTINGS.items() <= playground.get_stack_parameters("old2").items()
        assert (playground.describe_stack("old2") or {})["RoleARN"] == role

    # Each command names the one before it.
    attempt_refused_update(world)
    refusal = assert_command_refuses_but_reads(world, shell, snapshot)
    command_0_21 = install_named_command(refusal, tmp_path / "home")
    refusal = shell.run_verbatim([f"! {command_0_21} --stack old2 deploy --yes"])
    command_0_20 = install_named_command(refusal, tmp_path / "home")
    refusal = shell.run_verbatim([f"! {command_0_20} --stack old2 deploy --yes"])
    command_0_19 = install_named_command(refusal, tmp_path / "home")

    # Release 0.20 refuses the agents of release 0.2, so skipping it must not get them past that check.
    update_with(command_0_19)
    assert INSTALL_PREVIOUS_COMMAND in attempt_refused_update(world)
    shell.run_verbatim([f"{command_0_19} --stack old2 replace --all"], answers="old2\n")

    update_with(command_0_20)
    update_with(command_0_21)
    update_with("etcd-resize")
    assert "1 of 1 members are healthy" in shell.run_commands(["etcd-resize status"])

    shell.run_commands([f"etcd-resize restore {snapshot} --yes"])
    assert read_test_keys(world) == {b"key before the snapshot"}
