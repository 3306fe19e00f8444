"""Take stacks of old releases over the bridge, release 0.19, by following what this release prints."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from collections.abc import Callable
from contextlib import closing
from functools import cache
from pathlib import Path

import pytest

from bench.baseline import build_cli_command
from playground.client.local import Playground
from playground.host.tools import ROOT
from playground.load.connections import Connections
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.releases import BuiltRelease, build_release
from tests.support.stacks.cluster_keys import put_key, read_test_keys

pytestmark = [pytest.mark.stack, pytest.mark.long]

NewWorld = Callable[[Playground, str], World]

INSTALL_COMMAND_PATTERN = re.compile(r'python3 -m venv [^"]*"[^"]*"')
BRIDGE_COMMAND_PATTERN = re.compile(r"~/\S+/bin/etcd-resize\b")
RELEASE_WITHOUT_AGENT = "0.2.0"
"""Its instances get everything from the UserData, so it needs machines that really boot."""
NON_DEFAULT_SETTINGS = {
    "AutoCompactionMode": "revision",
    "AutoCompactionRetention": "5000",
    "VolumeSize": "30",
}


@pytest.fixture(params=[RELEASE_WITHOUT_AGENT, "0.4.0", "0.6.0", "0.16.0", "0.18.0"])
def release(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> BuiltRelease:
    fixture = "playground_containers" if request.param == RELEASE_WITHOUT_AGENT else "playground"
    return build_release(request.param, request.getfixturevalue(fixture), tmp_path_factory.mktemp("release"))


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the home folder into which the tests install the command of the bridge."""
    return tmp_path_factory.mktemp("home")


@cache
def run_in_clone(command: str, home: Path) -> None:
    """Run a shell command once in this clone, with another home folder but the user's settings for pip."""
    environment = {
        "XDG_CACHE_HOME": str(Path.home() / ".cache"),
        **os.environ,
        "XDG_CONFIG_HOME": str(Path.home() / ".config"),
        "HOME": str(home),
    }
    subprocess.run(["sh", "-euc", command], cwd=ROOT, env=environment, check=True)


def create_old_stack(release: BuiltRelease, world: World, shell: DocShell) -> str:
    """Create a stack with keys, a snapshot and, if the release can restore, a recovery. Return the snapshot's URI."""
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

    if release.version >= (0, 6):
        restore = build_cli_command(release.folder, "--stack", world.stack, "restore", snapshot)
        shell.run_verbatim([shlex.join(restore)], answers=f"{world.stack}\n")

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


def test_old_stack_is_refused_and_keeps_its_keys_on_the_way_over_the_bridge(
    release: BuiltRelease, new_world: NewWorld, home: Path, tmp_path: Path
) -> None:
    playground, name = release.playground, f"old{release.version[1]}"
    world = new_world(playground, name)
    shell = DocShell(world, tmp_path / "shell")
    snapshot = create_old_stack(release, world, shell)
    keys, machines = read_keys_and_values(world), world.fingerprint_machines()
    assert len(keys) == 2

    # Neither sam nor the command can skip the bridge.
    reason = attempt_refused_update(world)
    explanation = shell.run_commands(["etcd-resize why"])
    refusal = shell.run_commands(["! etcd-resize deploy --yes"])
    (install_command,) = INSTALL_COMMAND_PATTERN.findall(refusal)
    assert install_command in explanation
    assert install_command in reason or release.number == RELEASE_WITHOUT_AGENT
    assert install_command in shell.run_commands(["! etcd-resize status"])

    # The subcommands that invoke no function still work.
    assert name in shell.run_verbatim(["etcd-resize list || true"])
    assert snapshot in shell.run_commands(["etcd-resize snapshot --list"])
    get_key = "etcdctl get 'key after the snapshot' --print-value-only"
    assert "value" in shell.run_commands(['eval "$(etcd-resize connect)"', get_key]).split()

    # Follow the refusal.
    run_in_clone(install_command, home)
    bridge_command = f"{BRIDGE_COMMAND_PATTERN.findall(refusal)[0]} --stack {name}"
    set_home = f"HOME={shlex.quote(str(home))}"
    install_lines, help_lines = read_command_blocks("docs/guides/upgrading.md")["Releases before 0.19"]
    assert [*install_lines] == [install_command]
    assert "Before the update" in shell.run_verbatim([set_home, *help_lines])
    shell.run_verbatim([set_home, f"{bridge_command} deploy"], answers=f"{name}\n")
    assert (world.fingerprint_machines(), read_keys_and_values(world)) == (machines, keys)

    if release.version < (0, 17):
        reason = attempt_refused_update(world)
        assert f"{name}-1" in reason
        (replace_command,) = re.findall(r"run (etcd-resize replace .*--all)", reason)
        shell.run_verbatim([replace_command], answers=f"{name}\n")
        machines = world.fingerprint_machines()

    shell.run_commands(["etcd-resize deploy"], answers=f"{name}\n")
    assert (world.fingerprint_machines(), read_keys_and_values(world)) == (machines, keys)
    assert NON_DEFAULT_SETTINGS.items() <= playground.get_stack_parameters(name).items()
    assert "1 of 1 members are healthy" in shell.run_commands(["etcd-resize status"])

    shell.run_commands([f"etcd-resize restore {snapshot} --yes"])
    assert read_test_keys(world) == {b"key before the snapshot"}
