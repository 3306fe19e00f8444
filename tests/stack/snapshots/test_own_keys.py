"""Test stacks whose snapshots and copies have the user's KMS keys, also when such a key fails."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from playground.client.advice import follow_advice
from playground.client.local import Playground
from playground.host.waiting import wait_until
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks.cluster_keys import put_key, read_test_keys
from tests.support.stacks.kms_keys import create_key, read_key_commands, turn_on_bucket_keys
from tests.support.stacks.permissions import create_client, create_role, read_denials

pytestmark = pytest.mark.stack

NewWorld = Callable[[Playground, str], World]

READER_POLICY = {"Statement": [{"Effect": "Allow", "Action": ["s3:Get*", "s3:List*"], "Resource": "*"}]}
CONNECT = 'eval "$(etcd-resize connect)"'
FILL_TWO_PARTS = "for n in $(seq 9); do head -c 750000 /dev/urandom | base64 | etcdctl put /large/$n; done"
"""Makes the database larger than one part of an upload."""
OTHER_ACCOUNT = "222222222222"


def list_objects(world: World) -> set[str]:
    listing = world.playground.client("s3").list_objects_v2(Bucket=get_bucket(world))
    return {entry["Key"] for entry in listing["Contents"]}


def get_bucket(world: World) -> str:
    return world.playground.get_outputs(world.stack)["SnapshotsBucket"]


def read_as_auditor(world: World, keys: set[str]) -> dict[str, bytes]:
    """Return those of the objects that a role which may only read S3 can download."""
    create_role(world.playground, "auditor", READER_POLICY)
    s3, bucket, contents = create_client(world.playground, "s3", "auditor"), get_bucket(world), {}
    for key in keys:
        try:
            contents[key] = s3.get_object(Bucket=bucket, Key=key)["Body"].read()
        except ClientError as error:
            assert "kms:Decrypt" in str(error)  # noqa: PT017 - Either outcome is expected.
    return contents


def take_snapshot(desk: DocShell) -> str:
    (uri,) = re.findall(r"s3://\S+\.db", desk.run_commands(["etcd-resize snapshot"]))
    return str(uri)


def read_ways_out() -> list[list[str]]:
    """Return the manual's commands for an unusable key: with an update, and while the stack accepts none."""
    return read_command_blocks("docs/incidents/failed-snapshot.md")["KMS key is unusable"]


@pytest.mark.long
def test_key_guards_all_data_and_never_takes_the_cluster_hostage(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world, kms = new_world(playground, "keyed"), playground.client("kms")
    world.resize(1)
    machines = world.fingerprint_machines()
    administrator = DocShell(world, tmp_path / "administrator")
    operator = DocShell(world, tmp_path / "operator").use_policy("on-call")
    assert "still need the key" in administrator.run_commands(read_key_commands())
    key = playground.get_stack_parameters(world.stack)["SnapshotKeyArn"]
    assert world.fingerprint_machines() == machines

    operator.run_and_keep_environment([CONNECT, "etcdctl put /secrets/shop correct-horse", FILL_TWO_PARTS])
    snapshot = take_snapshot(operator)
    # From here on, the roles need both encryption contexts.
    turn_on_bucket_keys(playground, get_bucket(world))
    operator.run_commands(
        [
            "etcd-resize snapshot --check",
            "etcd-resize logs keyed-1",
            "etcdctl del /secrets/shop",
            f"etcd-resize restore {snapshot} --prefix /secrets/ --yes",
            "etcdctl put /secrets/shop wrong",
            f"etcd-resize restore {snapshot} --dry-run",
            f"etcd-resize restore {snapshot} --yes",
        ]
    )
    versions = playground.client("s3").list_object_versions(
        Bucket=get_bucket(world), Prefix="keyed/restore/dry-run-"
    )
    assert "Versions" not in versions
    assert operator.run_commands(["etcdctl get /secrets/shop --print-value-only"]) == "correct-horse\n"
    objects = list_objects(world)
    readable = read_as_auditor(world, objects)
    data_folders = ("keyed/snapshots/", "keyed/restore/", "_logs/")
    assert all(any(name.startswith(folder) for name in objects) for folder in data_folders)
    assert [name for name in readable if name.startswith(data_folders)] == []
    assert "keyed/stacks/keyed/state.json" in readable
    assert not any(b"/secrets/" in content or b"correct-horse" in content for content in readable.values())

    kms.schedule_key_deletion(KeyId=key, PendingWindowInDays=7)
    status = " ".join(operator.run_commands(["etcd-resize status"]).split())
    assert f"SnapshotKeyArn {key} is unusable" in status
    assert "healing waits" in status
    assert key in operator.run_commands(["! etcd-resize delete --yes"])
    assert key in world.deploy(1, Replace1="green").reason
    assert (world.status, len(world.machines)) == ("UPDATE_ROLLBACK_COMPLETE", 1)
    assert f"still need the key {key}" in administrator.run_commands(read_ways_out()[0])
    assert "unusable" not in operator.run_commands(["etcd-resize status"])


@pytest.mark.long
def test_key_that_cannot_work_is_refused_with_its_cause(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world, kms = new_world(playground, "badkey"), playground.client("kms")
    good_key, disabled_key = create_key(playground), create_key(playground)
    kms.disable_key(KeyId=disabled_key)
    world.resize(1, SnapshotKeyArn=good_key)
    deny_proxy = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "kms:Decrypt",
        "Resource": "*",
        "Condition": {"ArnLike": {"aws:PrincipalArn": "arn:aws:iam::*:role/*-InsideRole-*"}},
    }
    causes = {
        disabled_key: "is disabled",
        f"{good_key[:-4]}0000": "does not exist",
        create_key(playground.with_region("eu-west-1")): "Invalid arn eu-west-1",
        create_key(playground, deny_proxy): "kms:Decrypt",
        kms.create_key(KeySpec="HMAC_256", KeyUsage="GENERATE_VERIFY_MAC")["KeyMetadata"]["Arn"]: "KeyUsage",
    }
    desk = DocShell(world, tmp_path)
    for key, cause in causes.items():
        reason = world.deploy(1, SnapshotKeyArn=key).reason
        assert f"SnapshotKeyArn {key} cannot be used" in reason
        assert cause in reason
        assert world.status == "UPDATE_ROLLBACK_COMPLETE"
        bucket, _, name = take_snapshot(desk).removeprefix("s3://").partition("/")
        assert playground.client("s3").head_object(Bucket=bucket, Key=name)["SSEKMSKeyId"] == good_key


@pytest.mark.long
def test_advice_leads_out_if_the_key_goes_in_the_middle_of_a_replacement(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    """The new member has joined, and neither the update nor its rollback may remove a voter without a snapshot."""
    world, key = new_world(playground, "midway"), create_key(playground)
    world.resize(1, SnapshotKeyArn=key)
    put_key(world, b"kept")
    world.start_deploy(1, Replace1="green")
    wait_until(lambda: len(world.machines) == 2, "the new instance is launched")
    playground.client("kms").schedule_key_deletion(KeyId=key, PendingWindowInDays=7)
    assert world.wait_for_stack_operation() == "UPDATE_ROLLBACK_COMPLETE"
    assert key in world.failure_reason
    assert len(world.read_cluster_view().voters) == 2

    desk = DocShell(world, tmp_path)

    def run_status() -> str:
        return desk.run_commands(["etcd-resize status || true"])

    status = run_status()
    assert (key in status, "Next:" in status) == (True, False), status
    desk.run_commands(read_ways_out()[0])
    _, status = follow_advice(run_status, lambda line: desk.run_verbatim([line], f"{world.stack}\n"), 2)
    assert "1 of 1 members are healthy" in status
    assert (len(world.machines), read_test_keys(world)) == (1, {b"kept"})


@pytest.mark.long
def test_lost_quorum_and_failed_deletion_keep_the_data_although_the_key_is_gone(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    world, kms = new_world(playground, "gonekey"), playground.client("kms")
    first_key, second_key = create_key(playground), create_key(playground)
    world.resize(2, SnapshotKeyArn=first_key, ProtectMachines="false")
    desk = DocShell(world, tmp_path / "administrator")
    take_snapshot(desk)
    put_key(world, b"kept")
    kms.schedule_key_deletion(KeyId=first_key, PendingWindowInDays=7)
    playground.client("ec2").terminate_instances(InstanceIds=[world.get_machine(2).instance])
    with_update, without_update = read_ways_out()
    desk.run_commands(without_update, {"<bucket>": get_bucket(world)}, answers=f"{world.stack}\n")
    assert "and not with SnapshotKeyArn" in " ".join(desk.run_commands(["etcd-resize status"]).split())
    desk.run_commands(with_update, {"SnapshotKeyArn=": f"SnapshotKeyArn={second_key}"})
    assert read_test_keys(world) == {b"kept"}

    put_key(world, b"kept, too")
    kms.schedule_key_deletion(KeyId=second_key, PendingWindowInDays=7)
    assert world.try_delete() == "DELETE_FAILED"
    assert second_key in world.failure_reason
    operator = DocShell(world, tmp_path / "operator").use_policy("on-call")
    refusal = operator.run_commands(["! etcd-resize delete"])
    assert "every role that may read the bucket" in " ".join(refusal.split())
    *saving, _without_healthy_member, deletion = (
        [line.strip() for line in step.splitlines() if line.startswith("     ")]
        for step in re.split(r"^\d\. ", refusal, flags=re.MULTILINE)[1:]
    )
    commands = [command for step in (*saving, deletion) for command in step]
    printed = operator.run_verbatim(["{", *commands, "} <<END", world.stack, "END"])
    assert "leaves out SnapshotKeyArn" in printed
    desk.run_verbatim([printed.splitlines()[-1]])
    assert read_test_keys(new_world(playground, "gonekey")) == {b"kept", b"kept, too"}


@pytest.mark.long
@pytest.mark.parametrize("prefix", ["", "vault"], ids=["default role", "prefix"])
def test_whole_life_with_keys_under_a_service_role(
    playground: Playground, new_world: NewWorld, request: pytest.FixtureRequest, tmp_path: Path, prefix: str
) -> None:
    """The copies and their key are in another account, and the operator has only the printed policy."""
    name = f"{prefix or 'safe'}-1"
    bucket, role = f"{name}-copies", f"{name}-on-call"
    world = new_world(playground, name)
    administrator, operator = (
        DocShell(world, tmp_path / "administrator"),
        DocShell(world, tmp_path / "operator"),
    )
    pages = read_command_blocks("docs/guides/snapshots.md")
    ((*create_bucket, _, _),), (set_policy,) = (
        pages["Copy snapshots to another region"],
        pages["Restrict who can read the copies"],
    )
    (set_key_policy,) = pages["A bucket in another account"]
    copy_key = administrator.run_commands(
        [
            f"export AWS_ACCESS_KEY_ID={OTHER_ACCOUNT} AWS_REGION=eu-west-1 AWS_DEFAULT_REGION=eu-west-1",
            *(*create_bucket, *set_policy, *set_key_policy, 'echo "$key"'),
        ],
        {
            "my-copies": bucket,
            "123456789012": "000000000000",
            "role/on-call": f"role/{role}",
            "role/etcd*": f"role/{name}*",
        },
    ).split()[-1]
    assert copy_key.startswith(f"arn:aws:kms:eu-west-1:{OTHER_ACCOUNT}:")
    options = f" --prefix {prefix}" if prefix else " --whole-account"
    administrator.run_commands(
        [
            f"etcd-resize role{options}" + (f" CopyBuckets={bucket}" if prefix else ""),
            f"etcd-resize role{options} --policy on-call > policy.json",
        ]
    )
    request.addfinalizer(lambda: administrator.run_commands([f"etcd-resize role{options} --delete"]))
    policy = json.loads((administrator.folder / "policy.json").read_bytes())
    if not prefix:
        resources = [f"arn:*:s3:::{bucket}", f"arn:*:s3:::{bucket}/*"]
        policy["Statement"].append(
            {"Effect": "Allow", "Action": ["s3:GetObject", "s3:ListBucket"], "Resource": resources}
        )
    create_role(playground, role, policy)
    operator.run_and_keep_environment([f"export AWS_SESSION_TOKEN=role/{role}"])

    keys = (
        f"SnapshotKeyArn={create_key(playground)} SnapshotCopyBucket={bucket} SnapshotCopyKeyArn={copy_key}"
    )
    operator.deploy([f"etcd-resize deploy --yes ClusterName={name} ClusterSize=1 {keys} …"])
    roles = [
        physical
        for logical, physical in playground.get_physical_ids(name).items()
        if logical.endswith("Role") and logical != "HealthRole"  # That resource is not a role.
    ]
    turn_on_bucket_keys(playground, get_bucket(world))
    operator.run_and_keep_environment([CONNECT, "etcdctl put kept 1", FILL_TWO_PARTS])
    operator.run_commands(
        ["etcd-resize resize 2", f"etcd-resize replace {name}-2", "etcd-resize snapshot --check"]
    )
    assert "The newest copy of a snapshot" in operator.run_commands(["etcd-resize status"])
    copies = administrator.run_commands(
        [
            f"export AWS_ACCESS_KEY_ID={OTHER_ACCOUNT}",
            f"for name in $(aws s3api list-objects-v2 --bucket {bucket} --query 'Contents[].Key' --output text); do",
            f'aws s3api head-object --bucket {bucket} --key "$name" --query SSEKMSKeyId --output text; done',
        ]
    )
    assert copies.split() == [copy_key] * 3
    lost = world.get_machine(2).instance
    playground.unprotect_instances(lost)
    playground.client("ec2").terminate_instances(InstanceIds=[lost])
    operator.run_commands(["etcd-resize repair --yes"])
    printed = operator.run_commands(["etcd-resize delete --yes"])
    denials = [denial for caller in (role, *roles) for denial in read_denials(playground, caller)]
    assert [denial for denial in denials if "kms:" in denial] == []
    (restore_command,) = {line for line in printed.splitlines() if " restore s3://" in line}
    assert "Warning: this snapshot has a KMS key" not in operator.run_verbatim([restore_command])
    assert read_test_keys(new_world(playground, name)) == {b"kept"}
    operator.run_commands(["etcd-resize delete --yes"])

    moved = new_world(playground.with_region("eu-west-1"), name)
    printed = operator.run_commands([f"etcd-resize restore s3://{bucket}/ --region eu-west-1 ClusterSize=1"])
    assert "this snapshot has a KMS key" not in " ".join(printed.split())
    assert "SnapshotKey" in moved.playground.get_outputs(name)
    assert read_test_keys(moved) == {b"kept"}
    operator.run_commands(["etcd-resize delete --yes --region eu-west-1"])


@pytest.mark.long
def test_objects_that_the_user_names_may_have_a_key(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    """test_whole_life_with_keys_under_a_service_role does this for RestoreFrom and ExistingTlsBucketKey."""
    s3, world = playground.client("s3"), new_world(playground, "userkey")
    s3.create_bucket(Bucket="encrypted-documents")
    s3.put_object(
        Bucket="encrypted-documents",
        Key="user-data",
        Body=b"#cloud-config\ntimezone: UTC\n",
        ServerSideEncryption="aws:kms",
        SSEKMSKeyId=create_key(playground),
    )
    world.resize(1, BaseUserData="s3://encrypted-documents/user-data")
    assert "is fine" in DocShell(world, tmp_path).run_commands(["etcd-resize status"])
