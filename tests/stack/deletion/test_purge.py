"""Test that a purge removes what deleted stacks have left, and nothing of a cluster that runs beside them."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from etcd_resize.aws import paginate
from playground.client.local import Playground
from playground.load.connections import Connections
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.permissions import create_role

pytestmark = pytest.mark.stack


def get_key_state(playground: Playground, key: str) -> str:
    return str(playground.client("kms").describe_key(KeyId=key)["KeyMetadata"]["KeyState"])


def count_versions(playground: Playground, bucket: str) -> int:
    return len([*paginate(playground.client("s3"), "list_object_versions", "Versions", Bucket=bucket)])


def sign_in(world: World, suffix: str, *denied_actions: str) -> str:
    """Return the shell command that signs in to a new role. Unlike the default user, a role obeys a key's policy."""
    role = f"{world.stack}-{suffix}"
    statements = [{"Effect": "Allow", "Action": "*", "Resource": "*"}]
    statements += [{"Effect": "Deny", "Action": action, "Resource": "*"} for action in denied_actions]
    create_role(world.playground, role, {"Version": "2012-10-17", "Statement": statements})
    return f"export AWS_SESSION_TOKEN=role/{role}"


@pytest.mark.ci
def test_only_the_buckets_and_keys_of_a_running_stack_remain(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    (preview,), (purge,) = read_command_blocks("docs/incidents/deleted-stack.md")["Purge"]
    third = new_world(playground, "parked-beside")
    third.resize(1)
    world = new_world(playground, "parked")
    desk = DocShell(world, tmp_path)

    world.resize(1)
    first = playground.get_outputs(world.stack)
    world.delete()
    listing = playground.client("s3").list_objects_v2(
        Bucket=first["SnapshotsBucket"], Prefix=f"{world.stack}/snapshots/last-"
    )
    world.resize(1, RestoreFrom=f"s3://{first['SnapshotsBucket']}/{listing['Contents'][-1]['Key']}")
    second = playground.get_outputs(world.stack)

    refusal = desk.run_commands([f"{purge} --yes"])
    assert "its parameter RestoreFrom" in refusal
    assert len(world.list_buckets()) == 2

    (release,) = re.findall(r"To release the bucket, run (.*)$", refusal, re.MULTILINE)
    desk.run_verbatim([release])
    assert f"- the bucket {first['SnapshotsBucket']}, with" in desk.run_commands([preview])

    world.delete()
    version_counts = [count_versions(playground, bucket) for bucket in world.list_buckets()]
    leftovers = desk.run_commands([preview])
    assert "/snapshots/last-" in leftovers
    assert "has not written" not in leftovers

    # Like the on-call policy, this role may delete versions, but no bucket.
    refused = desk.run_commands([sign_in(world, "operator", "s3:DeleteBucket"), f"! {purge} --yes 2>&1"])
    assert "s3:DeleteBucket" in refused
    assert [count_versions(playground, bucket) for bucket in world.list_buckets()] == version_counts
    assert get_key_state(playground, first["SnapshotKey"]) == "Enabled"

    desk.run_commands([sign_in(world, "administrator"), purge], answers=f"{world.stack}\n")

    running = playground.get_outputs(third.stack)
    assert (world.list_buckets(), third.list_buckets()) == ([], [running["SnapshotsBucket"]])
    states = [get_key_state(playground, outputs["SnapshotKey"]) for outputs in (first, second, running)]
    assert states == ["PendingDeletion", "PendingDeletion", "Enabled"]

    with closing(Connections(third.client_bundle)) as connections:
        connections.put(third.endpoints[0], b"after", b"the purge", 30)
    DocShell(third, tmp_path / "third").run_commands(["etcd-resize snapshot", "etcd-resize status"])


@pytest.mark.ci
def test_commands_of_the_page_remove_what_a_purge_leaves(playground: Playground, tmp_path: Path) -> None:
    blocks = read_command_blocks("docs/incidents/deleted-stack.md")["Remove secrets and shared resources"]
    (delete_secret,), (delete_key,), (delete_bucket,) = blocks
    secrets, s3 = playground.client("secretsmanager"), playground.client("s3")
    secrets.create_secret(Name="unused-password", SecretString="word")
    s3.create_bucket(Bucket="unused-copies")
    key = playground.client("kms").create_key()["KeyMetadata"]["Arn"]

    DocShell(World(playground, "unused"), tmp_path).run_commands(
        [delete_secret, delete_key, delete_bucket],
        {"<secret>": "unused-password", "<key>": key, "<bucket>": "unused-copies"},
    )

    assert "DeletedDate" in secrets.describe_secret(SecretId="unused-password")
    assert get_key_state(playground, key) == "PendingDeletion"
    assert "unused-copies" not in [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]]
