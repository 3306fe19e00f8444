"""Test that a stack of release 0.4, whose DNS records CloudFormation wrote, can adopt the service role."""

from __future__ import annotations

import re
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcd_resize_cli.cloud import roles
from etcd_resize_cli.deployment import role_stacks
from etcd_resize_cli.release_files import read_template_text
from playground.client.local import Playground
from playground.host.threads import StoppableThread
from playground.host.tools import ROOT
from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell

pytestmark = [pytest.mark.ci, pytest.mark.stack, pytest.mark.timeout(900)]

STACK_NAME = "roled"
ROLE_REVISION_PATTERN = re.compile(r"(?<='etcd-resize:revision', Value: ')\d+")


@pytest.mark.long
def test_stack_of_release_0_4_adopts_the_role_and_keeps_its_dns_records(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world, fresh = new_world(playground, STACK_NAME), new_world(playground, "planned")
    subnets = ",".join(playground.nat_subnet_ids)  # That release calls AWS from these subnets.
    parameters = {
        **world.timeout_parameters,
        "ClusterName": STACK_NAME,
        "ClusterSize": "2",
        "SubnetIds": subnets,
    }
    deployment = playground.deploy(STACK_NAME, parameters, template=build_release_0_4(playground, tmp_path))
    assert deployment.ok, deployment.reason
    assert find_dns_record_owners(playground) == {"1": {"Names"}, "2": {"Names"}}
    desk = DocShell(world, tmp_path / "desk")

    create_old_role(playground)
    with pytest.raises(
        AssertionError, match=f"older than this release, .*: run etcd-resize --stack {STACK_NAME} role"
    ):
        desk.run_commands(["etcd-resize deploy ClusterSize=3"])
    desk.run_commands(["etcd-resize role"])
    delete_role_by_hand(playground)
    desk.run_commands(["etcd-resize role"])
    assert_dry_run_only_previews(
        desk, fresh, "etcd-resize --stack planned deploy ClusterSize=3", "joining: etcd-1, etcd-2, etcd-3"
    )
    assert_dry_run_only_previews(desk, world, "etcd-resize deploy ClusterSize=3", f"joining: {STACK_NAME}-3")
    before = world.fingerprint_machines()
    desk.run_commands(["etcd-resize deploy ClusterSize=3"])
    assert get_service_role_name(playground) == "etcd-resize"
    assert before.items() <= world.fingerprint_machines().items()
    assert find_dns_record_owners(playground) == {"1": {"Names"}, "2": {"Names"}, "3": {"PublishedNames"}}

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
    assert find_dns_record_owners(playground) == {number: {"PublishedNames"} for number in "123"}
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


def build_release_0_4(playground: Playground, folder: Path) -> Path:
    """Build release 0.4 with ``sam build``, and return the path of its template."""
    release, build = folder / "release", folder / "build"
    release.mkdir()
    subprocess.run(["tar", "-xf", ROOT / "tests/releases/0.4.0.tar.gz", "-C", release], check=True)
    template = str(release / "template.yaml")
    playground.run_command(
        "sam", "build", "--template-file", template, "--build-dir", str(build), timeout=300
    )
    return build / "template.yaml"


def create_old_role(playground: Playground) -> None:
    """Create the service role as an earlier release did."""
    client = playground.client("cloudformation")
    change = client.update_stack if playground.describe_stack(roles.ROLE_STACK_NAME) else client.create_stack
    template = ROLE_REVISION_PATTERN.sub("1", read_template_text(role_stacks.ROLE_TEMPLATE_NAME))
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


def find_dns_record_owners(playground: Playground) -> dict[str, set[str]]:
    """Return the resources that write each member's DNS records, by member number."""
    resources = defaultdict[str, set[str]](set)
    for name in playground.get_physical_ids(STACK_NAME):
        if candidate := re.fullmatch(r"Member(\d)/(\w*Names)", name):
            resources[candidate[1]].add(candidate[2])
    return dict(resources)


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
