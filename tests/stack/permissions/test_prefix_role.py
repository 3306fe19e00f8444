"""Test the whole life of clusters under a service role with a prefix, its boundary and its operators' policy."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.fakes.same_name_stack import SameNameWorld
from tests.support.stacks.permissions import create_role, read_denials

pytestmark = [pytest.mark.long, pytest.mark.stack, pytest.mark.timeout(1500)]

PREFIX = "orders-of-twenty-chr"
"""The longest prefix. CloudFormation shortens the stacks' names in the names of their roles and buckets."""
OPERATOR = "on-call"

NewWorld = Callable[[Playground, str], World]


def set_up_role(world: World, folder: Path, assignments: str = "") -> tuple[DocShell, DocShell]:
    """Create the role and the on-call policy, and return the shells of an administrator and of an operator."""
    ((role_command, policy_command), (_, _)) = read_command_blocks("docs/reference/security.md")[
        "A service role for one prefix"
    ]
    administrator, operator = DocShell(world, folder / "administrator"), DocShell(world, folder / "operator")
    administrator.run_commands([f"{role_command} {assignments}", policy_command], {"orders": PREFIX})
    create_role(world.playground, OPERATOR, json.loads((administrator.folder / "on-call.json").read_bytes()))
    operator.run_and_keep_environment([f"export AWS_SESSION_TOKEN=role/{OPERATOR}"])
    return administrator, operator


def format_test_parameters(world: World) -> str:
    """Return the parameters for the playground's etcd, and for short timeouts."""
    version = world.playground.format_etcd_version_parameter(world.playground.default_etcd_version)
    return " ".join(
        f"{name}={value}" for name, value in {**world.timeout_parameters, "EtcdVersion": version}.items()
    )


def assert_stack_has_its_own_role_and_uploads(world: World) -> None:
    description = world.playground.describe_stack(world.stack) or {}
    assert description["RoleARN"].endswith(f":role/etcd-resize-{PREFIX}")
    template = world.playground.client("cloudformation").get_template(
        StackName=world.stack, TemplateStage="Processed"
    )
    buckets = set(re.findall(r'"S3Bucket": "([^"]+)"', json.dumps(template["TemplateBody"], default=str)))
    assert buckets == {f"{PREFIX}-etcd-resize-000000000000-{world.playground.region}"}


def list_function_roles(world: World) -> list[str]:
    return [
        name
        for logical_id, name in world.playground.get_physical_ids(world.stack).items()
        if logical_id.endswith("Role")
    ]


def test_cluster_is_created_resized_healed_repaired_restored_and_deleted(
    playground: Playground, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    ((_, _), (deploy_command, _)) = read_command_blocks("docs/reference/security.md")[
        "A service role for one prefix"
    ]
    world = SameNameWorld(playground, f"{PREFIX}-production-in-europe")
    request.addfinalizer(world.tear_down)
    _, operator = set_up_role(world, tmp_path)
    operator.deploy([f"{deploy_command} {format_test_parameters(world)}"], {"orders-prod": world.stack})
    assert_stack_has_its_own_role_and_uploads(world)
    roles, resources = list_function_roles(world), playground.get_physical_ids(world.stack)
    assert not any(role.startswith(world.stack) for role in roles), "their names are shortened"
    operator.run_and_keep_environment(['eval "$(etcd-resize connect)"', "etcdctl put k before"])
    operator.run_commands(["etcd-resize deploy ClusterSize=3 HealAfterMinutes=10 --tag team=orders"])
    (snapshot,) = re.findall(r"s3://\S+\.db", operator.run_commands(["etcd-resize snapshot"]))
    operator.run_commands(
        [
            "etcd-resize snapshot --check",
            "etcd-resize defragment",
            "etcd-resize client add app --secret " + f"{PREFIX}/app",
        ]
    )

    lost = world.machines[1]
    playground.unprotect_instances(lost.instance)
    playground.client("ec2").terminate_instances(InstanceIds=[lost.instance])
    wait_until(
        lambda: (
            playground.invoke_function(world.stack, "Watch/ClusterHealth") and world.is_machine_replaced(lost)
        ),
        "the stack replaces the terminated member",
        interval=SLOW_POLL_INTERVAL_SECONDS,
    )
    assert world.wait_for_stack_operation() == "UPDATE_COMPLETE"
    world.wait_for_healthy_voters(3)

    operator.run_commands(["etcd-resize restart etcd-1", "etcd-resize resize 1"])
    playground.client("kms").disable_key(KeyId=resources["CertificatesKey"])
    playground.client("lambda").delete_function(FunctionName=resources["Watch/ClusterMaintenance"])
    delete_address_records(playground, resources["HostedZone"])
    operator.run_commands(["etcd-resize repair --yes", "etcd-resize status", "etcd-resize logs etcd-1"])
    operator.run_and_keep_environment(['eval "$(etcd-resize connect)"', "etcdctl put k after"])
    operator.run_commands([f"etcd-resize restore {snapshot} --yes"])
    assert operator.run_commands(["etcdctl get k --print-value-only"]) == "before\n"
    operator.run_commands(["etcd-resize delete --yes"])
    assert not world.exists
    assert [denial for role in (OPERATOR, *roles) for denial in read_denials(playground, role)] == []


def delete_address_records(playground: Playground, zone: str) -> None:
    route53 = playground.client("route53")
    records = route53.list_resource_record_sets(HostedZoneId=zone)["ResourceRecordSets"]
    changes = [
        {"Action": "DELETE", "ResourceRecordSet": record} for record in records if record["Type"] == "A"
    ]
    route53.change_resource_record_sets(HostedZoneId=zone, ChangeBatch={"Changes": changes})


def test_stack_of_sam_is_copied_and_recovered_in_another_region(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    """The bucket is in the stacks' account, and has the manual's policy. test_lost_region.py uses another account."""
    ((_, _), (_, sam_command)) = read_command_blocks("docs/reference/security.md")[
        "A service role for one prefix"
    ]
    ((*create_bucket_commands, _, _),) = read_command_blocks("docs/guides/snapshots.md")[
        "Copy snapshots to another region"
    ]
    (bucket_policy_commands,) = read_command_blocks("docs/guides/snapshots.md")[
        "Restrict who can read the copies"
    ]
    lost, bucket = new_world(playground, f"{PREFIX}-test"), {"my-copies": "kept-copies"}
    administrator, operator = set_up_role(lost, tmp_path, "CopyBuckets=kept-copies")
    administrator.run_commands(
        [*create_bucket_commands, *bucket_policy_commands],
        {**bucket, "123456789012": "000000000000", "role/etcd*": f"role/{PREFIX}*"},
    )
    # The shell's samconfig.toml names a template whose code is already in another bucket.
    unpackaged = (
        f"--template-file {playground.directory}/build/template.yaml --config-file $PWD/samconfig.toml"
    )
    administrator.deploy(
        [f"{sam_command} SnapshotCopyBucket=kept-copies {unpackaged}"],
        {"orders-test": lost.stack, "--prefix orders)": f"--prefix {PREFIX})"},
    )
    assert_stack_has_its_own_role_and_uploads(lost)
    operator.run_commands(['eval "$(etcd-resize connect)"', "etcdctl put k copied", "etcd-resize snapshot"])
    lost.delete()

    restored = new_world(playground.with_region("eu-west-1"), lost.stack)
    refusal = operator.run_commands(["! etcd-resize restore s3://elsewhere/monday.db --region eu-west-1"])
    assert f"role --prefix {PREFIX} Buckets=elsewhere" in refusal
    operator.run_commands(["etcd-resize restore s3://kept-copies/ --region eu-west-1"])
    assert_stack_has_its_own_role_and_uploads(restored)
    read = ['eval "$(etcd-resize connect --region eu-west-1)"', "etcdctl get k --print-value-only"]
    assert operator.run_commands(read).endswith("copied\n")
