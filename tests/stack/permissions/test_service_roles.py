"""Test stacks that CloudFormation deploys with a service role."""

from __future__ import annotations

import json
import re
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.release_files import read_template_text
from playground.client.local import Playground
from playground.host.threads import StoppableThread
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.fakes.stacks.same_name_stack import SameNameWorld
from tests.support.stacks.permissions import create_role, read_denials

pytestmark = pytest.mark.stack

# Test the whole life of clusters under a service role with a prefix, its boundary and its operators' policy.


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
        if logical_id.endswith("Role") and logical_id != "HealthRole"  # That resource is not a role.
    ]


@pytest.mark.long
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


@pytest.mark.long
def test_stack_of_sam_is_copied_and_recovered_in_another_region(
    playground: Playground, new_world: NewWorld, tmp_path: Path
) -> None:
    """The bucket is in the stacks' account, and has the manual's policy. test_snapshots.py uses another account."""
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
    copy_key = administrator.run_commands(
        [*create_bucket_commands, *bucket_policy_commands, 'echo "$key"'],
        {**bucket, "123456789012": "000000000000", "role/etcd*": f"role/{PREFIX}*"},
    ).split()[-1]
    # The shell's samconfig.toml names a template whose code is already in another bucket.
    unpackaged = (
        f"--template-file {playground.directory}/build/template.yaml --config-file $PWD/samconfig.toml"
    )
    administrator.deploy(
        [f"{sam_command} SnapshotCopyBucket=kept-copies SnapshotCopyKeyArn={copy_key} {unpackaged}"],
        {"orders-test": lost.stack, "--prefix orders)": f"--prefix {PREFIX})"},
    )
    assert_stack_has_its_own_role_and_uploads(lost)
    operator.run_commands(['eval "$(etcd-resize connect)"', "etcdctl put k copied", "etcd-resize snapshot"])
    lost.delete()

    restored = new_world(playground.with_region("eu-west-1"), lost.stack)
    refusal = operator.run_commands(["! etcd-resize restore s3://elsewhere/old/monday.db --region eu-west-1"])
    assert f"role --prefix {PREFIX} Buckets=elsewhere/old" in refusal
    operator.run_commands(["etcd-resize restore s3://kept-copies/ --region eu-west-1"])
    assert_stack_has_its_own_role_and_uploads(restored)
    read = ['eval "$(etcd-resize connect --region eu-west-1)"', "etcdctl get k --print-value-only"]
    assert operator.run_commands(read).endswith("copied\n")


# Test that a stack that sam has created without a role can adopt the service role.


STACK_NAME = "roled"
ROLE_REVISION_PATTERN = re.compile(r"(?<='etcd-resize:revision', Value: ')\d+")


@pytest.mark.ci
@pytest.mark.long
def test_stack_without_a_role_adopts_the_role_and_keeps_its_dns_records(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world, fresh = new_world(playground, STACK_NAME), new_world(playground, "planned")
    world.resize(2)
    desk = DocShell(world, tmp_path / "desk")

    create_old_role(playground)
    with pytest.raises(
        AssertionError, match=f"older than this release, .*: run etcd-resize --stack {STACK_NAME} role"
    ):
        desk.run_commands(["etcd-resize deploy ClusterSize=3"])
    desk.run_commands(["etcd-resize role"])
    delete_role_by_hand(playground)
    desk.run_commands(["etcd-resize role --whole-account"])
    assert_dry_run_only_previews(
        desk, fresh, "etcd-resize --stack planned deploy ClusterSize=3", "joining: etcd-1, etcd-2, etcd-3"
    )
    assert_dry_run_only_previews(desk, world, "etcd-resize deploy ClusterSize=3", f"joining: {STACK_NAME}-3")
    before = world.fingerprint_machines()
    desk.run_commands(["etcd-resize deploy ClusterSize=3"])
    assert get_service_role_name(playground) == "etcd-resize"
    assert before.items() <= world.fingerprint_machines().items()

    create_old_role(playground)  # This happens after `sam deploy` without `etcd-resize role`.
    advice = f"Next: etcd-resize --stack {STACK_NAME} role"
    assert advice in desk.run_commands(["etcd-resize status"])
    printed = desk.run_commands(["! etcd-resize restore s3://bucket/missing.db --yes"])
    assert "Warning: the service role" in printed
    assert "cannot read the snapshot" in printed, "the revision alone does not stop a restore"
    assert advice not in desk.run_commands(["etcd-resize role", "etcd-resize status"])

    all_members = f"{STACK_NAME}-1, {STACK_NAME}-2, {STACK_NAME}-3"
    assert_dry_run_only_previews(desk, world, "etcd-resize replace --all", f"replaced: {all_members}")
    assert_dry_run_only_previews(desk, world, "etcd-resize upgrade 3.7.4", f"replaced: {all_members}")
    assert_dry_run_only_previews(
        desk, world, "etcd-resize resize 1", f"leaving: {STACK_NAME}-2, {STACK_NAME}-3"
    )
    with assert_members_keep_dns_names(playground, 3):
        desk.run_commands(["etcd-resize replace --all"])
    addresses = {machine.name: [machine.address] for machine in world.machines}
    assert {
        name.partition(".")[0]: actual for name, actual in read_member_records(playground).items()
    } == addresses

    custom_role = playground.create_admin_role_for_cloudformation("own")
    desk.run_commands([f"etcd-resize resize 1 --role-arn {custom_role}"])
    assert get_service_role_name(playground) == "own"
    desk.run_commands(["etcd-resize deploy StabilizationSeconds=1"])
    assert get_service_role_name(playground) == "own", "a stack with a role of the user keeps it"
    world.delete()


def create_old_role(playground: Playground) -> None:
    """Create the service role as an earlier release did."""
    client = playground.client("cloudformation")
    change = client.update_stack if playground.describe_stack(roles.ROLE_STACK_NAME) else client.create_stack
    template = ROLE_REVISION_PATTERN.sub("1", read_template_text(roles.ROLE_TEMPLATE_NAME))
    change(StackName=roles.ROLE_STACK_NAME, TemplateBody=template, Capabilities=["CAPABILITY_NAMED_IAM"])
    playground.wait_for_stack_operation(roles.ROLE_STACK_NAME)


def delete_role_by_hand(playground: Playground) -> None:
    """Delete the service role, but not its stack."""
    iam, name = playground.client("iam"), {"RoleName": roles.ROLE_NAME}
    for attached in iam.list_attached_role_policies(**name)["AttachedPolicies"]:
        iam.detach_role_policy(**name, PolicyArn=attached["PolicyArn"])
    for policy in iam.list_role_policies(**name)["PolicyNames"]:
        iam.delete_role_policy(**name, PolicyName=policy)
    iam.delete_role(**name)


def get_service_role_name(playground: Playground) -> str:
    return str((playground.describe_stack(STACK_NAME) or {}).get("RoleARN", "")).rpartition("/")[2]


def assert_dry_run_only_previews(desk: DocShell, world: World, command: str, planned: str) -> None:
    """Assert that a dry run prints the change and its cost, changes nothing, and leaves no change set."""
    before = world.exists, world.fingerprint_machines(), list_change_sets(world)
    printed = desk.run_commands([f"{command} --dry-run"])
    assert f"{planned}\n" in printed
    assert re.search(r"estimated price of a month, without traffic: \$\d+", printed), printed
    assert (world.exists, world.fingerprint_machines(), list_change_sets(world)) == before


def list_change_sets(world: World) -> set[str]:
    """Return the names of the stack's change sets, which include those that were executed."""
    if not world.exists:
        return set()
    summaries = world.playground.client("cloudformation").list_change_sets(StackName=world.stack)["Summaries"]
    return {change_set["ChangeSetName"] for change_set in summaries}


def read_member_records(playground: Playground) -> dict[str, list[str]]:
    """Return the addresses of each member's name in Route 53."""
    route53, addresses = playground.client("route53"), defaultdict[str, list[str]](list)
    zone = playground.get_physical_ids(STACK_NAME)["HostedZone"]
    for record_set in route53.list_resource_record_sets(HostedZoneId=zone)["ResourceRecordSets"]:
        if record_set["Type"] == "A" and record_set["Name"].startswith(f"{STACK_NAME}-"):
            addresses[record_set["Name"]] += [value["Value"] for value in record_set["ResourceRecords"]]
    return dict(addresses)


@contextmanager
def assert_members_keep_dns_names(playground: Playground, size: int) -> Iterator[None]:
    """Poll Route 53 during the block, and assert that each member has a DNS name at all times."""
    missing: list[dict[str, list[str]]] = []

    def poll() -> None:
        while not thread.is_stop_requested:
            names = read_member_records(playground)
            missing.extend([names] if len(names) < size else [])
            time.sleep(0.5)

    thread = StoppableThread(poll, "names")
    thread.start()
    try:
        yield
    finally:
        thread.stop()
    assert missing == []
