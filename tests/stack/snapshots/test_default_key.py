"""Test that the KMS key which a stack creates outlives each change, so that every snapshot still restores."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from playground.client.local import Playground
from playground.load.world import World
from scripts.history import LATEST_RELEASE
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.releases import BuiltRelease, build_release, install_released_command
from tests.support.stacks.cluster_keys import put_key, read_test_keys
from tests.support.stacks.kms_keys import create_key
from tests.support.stacks.permissions import ADMINISTRATOR_POLICY, create_client, create_role

pytestmark = pytest.mark.stack

NewWorld = Callable[[Playground, str], World]


@pytest.fixture(scope="module")
def release(playground: Playground, tmp_path_factory: pytest.TempPathFactory) -> BuiltRelease:
    return build_release(LATEST_RELEASE, playground, tmp_path_factory.mktemp("release"))


def get_own_key(world: World) -> str:
    return world.playground.get_outputs(world.stack)["SnapshotKey"]


def take_snapshot(shell: DocShell) -> str:
    return str(re.findall(r"s3://\S+\.db", shell.run_commands(["etcd-resize snapshot"]))[-1])


def read_key_of_snapshot(world: World, uri: str) -> str:
    bucket, _, name = uri.removeprefix("s3://").partition("/")
    return str(world.playground.client("s3").head_object(Bucket=bucket, Key=name).get("SSEKMSKeyId", ""))


def read_status(shell: DocShell) -> str:
    return " ".join(shell.run_commands(["etcd-resize status"]).split())


@pytest.mark.ci
def test_snapshots_restore_after_each_change_of_the_key_and_after_the_deletion(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world = new_world(playground, "switch")
    shell = DocShell(world, tmp_path)
    world.resize(1, ProtectMachines="false")
    first_key = get_own_key(world)
    put_key(world, b"kept")
    first_snapshot = take_snapshot(shell)
    assert read_key_of_snapshot(world, first_snapshot) == first_key

    # Not even a role that may do everything can disable or delete the key.
    create_role(playground, "almighty", ADMINISTRATOR_POLICY)
    kms = create_client(playground, "kms", "almighty")
    for call in (kms.disable_key, kms.schedule_key_deletion):
        with pytest.raises(ClientError, match="no resource-based policy allows"):
            call(KeyId=first_key)

    # A repair restores a snapshot whose key has left the stack.
    world.resize(1, SnapshotKeyArn="off")
    playground.client("ec2").terminate_instances(InstanceIds=[world.get_machine(1).instance])
    shell.run_commands(["etcd-resize repair"], answers=f"{world.stack}\n")
    assert read_test_keys(world) == {b"kept"}
    assert read_key_of_snapshot(world, take_snapshot(shell)) == ""

    users_key = create_key(playground)
    world.resize(1, SnapshotKeyArn=users_key)
    users_snapshot = take_snapshot(shell)
    assert read_key_of_snapshot(world, users_snapshot) == users_key

    world.resize(1, SnapshotKeyArn="")
    second_key = get_own_key(world)
    assert second_key not in {first_key, users_key}
    shell.run_commands([f"etcd-resize restore {users_snapshot} --yes"])

    # The advice for a bucket that has lost its default key leads to a new one.
    bucket = playground.get_outputs(world.stack)["SnapshotsBucket"]
    playground.client("s3").delete_bucket_encryption(Bucket=bucket)
    status = read_status(shell)
    assert f"not with the stack's KMS key {second_key}" in status
    advice = re.search(r"run (etcd-resize [^:]+?) and then (etcd-resize .+?) with an empty value", status)
    assert advice, status
    shell.run_verbatim([f"{command} --yes" for command in advice.groups()])
    assert "KMS key" not in read_status(shell)
    last_key = get_own_key(world)

    printed = shell.run_commands(["etcd-resize delete --yes"])
    last_snapshot = re.findall(r"s3://\S+/last-\S+\.db", printed)[-1]
    assert read_key_of_snapshot(world, last_snapshot) == last_key
    restored = new_world(playground, "switched")
    restored.resize(1, RestoreFrom=last_snapshot)
    assert read_test_keys(restored) == {b"kept"}


@pytest.mark.long
@pytest.mark.parametrize("prefix", ["", "former"], ids=["whole account", "prefix"])
def test_snapshot_of_an_update_from_the_last_release_restores_after_its_rollback(
    release: BuiltRelease, new_world: NewWorld, request: pytest.FixtureRequest, tmp_path: Path, prefix: str
) -> None:
    """The service role and the operator's policy remain those of the last release."""
    playground, name = release.playground, f"{prefix or 'wide'}-1"
    world = new_world(playground, name)
    administrator = DocShell(world, tmp_path / "administrator")
    released = install_released_command(release, tmp_path / "released")
    role_command = f"{released} role --prefix {prefix}" if prefix else f"{released} role --whole-account"
    administrator.run_verbatim(
        [role_command, f"{role_command} --stack {name} --policy on-call > policy.json"]
    )
    request.addfinalizer(lambda: administrator.run_verbatim([f"{role_command} --delete"]))
    create_role(
        playground, f"{name}-on-call", json.loads((administrator.folder / "policy.json").read_bytes())
    )

    operator = DocShell(world, tmp_path / "operator")
    operator.run_and_keep_environment([f"export AWS_SESSION_TOKEN=role/{name}-on-call"])
    settings = f"ClusterName={name} ClusterSize=2 StabilizationSeconds=0"
    operator.run_verbatim([f"{released} --stack {name} deploy --yes {settings}"])
    put_key(world, b"kept")

    # The shrink takes a snapshot before the update fails.
    with world.inject_fault("lose", "Update Custom::EtcdCluster"):
        operator.run_commands(["! etcd-resize deploy --yes ClusterSize=1"])
    assert world.status == "UPDATE_ROLLBACK_COMPLETE"
    listing = operator.run_commands(["etcd-resize snapshot --list"])
    snapshot, *_ = (uri for uri in re.findall(r"s3://\S+\.db", listing) if read_key_of_snapshot(world, uri))
    first_key = read_key_of_snapshot(world, snapshot)

    put_key(world, b"kept until the restore")
    operator.run_verbatim([f"{released} --stack {name} restore {snapshot} --yes"])
    assert read_test_keys(world) == {b"kept"}

    operator.run_commands(["etcd-resize deploy --yes ClusterSize=1"])
    assert read_key_of_snapshot(world, take_snapshot(operator)) == get_own_key(world) == first_key
    operator.run_commands([f"etcd-resize restore {snapshot} --yes"])
    assert read_test_keys(world) == {b"kept"}
    assert "KMS key" not in operator.run_verbatim([f"{released} --stack {name} status"])

    operator.run_commands(["etcd-resize delete --yes"])
