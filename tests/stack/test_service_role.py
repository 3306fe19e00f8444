"""A stack of release 0.4 gets the service role. CloudFormation has written its names in DNS until then."""

from __future__ import annotations

import re
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcd_resize_cli.deployment import service_roles
from etcd_resize_cli.files import text
from playground.client.local import Playground
from playground.host.threads import StoppableThread
from playground.host.tools import ROOT
from playground.load.world import World
from tests.support.desk import Desk

pytestmark = [pytest.mark.ci, pytest.mark.stack, pytest.mark.timeout(900)]

STACK = "roled"
REVISION = re.compile(r"(?<='etcd-resize:revision', Value: ')\d+")


@pytest.mark.long
def test_stack_of_release_0_4_gets_the_role_and_keeps_its_names(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world, fresh = new_world(playground, STACK), new_world(playground, "planned")
    subnets = ",".join(playground.subnets_with_nat)  # the functions of that release call AWS from there
    parameters = {**world.patience, "ClusterName": STACK, "ClusterSize": "2", "SubnetIds": subnets}
    deployment = playground.deploy(STACK, parameters, template=built_release(playground, tmp_path))
    assert deployment.ok, deployment.reason
    assert writers(playground) == {"1": {"Names"}, "2": {"Names"}}
    desk = Desk(world, tmp_path / "desk")

    create_old_role(playground)
    with pytest.raises(AssertionError, match=r"older than this release, .*: run etcd-resize role"):
        desk.type(["etcd-resize deploy ClusterSize=3"])
    desk.type(["etcd-resize role"])
    delete_role_by_hand(playground)
    desk.type(["etcd-resize role"])
    assert_only_planned(
        desk, fresh, "etcd-resize --stack planned deploy ClusterSize=3", "joining: etcd-1, etcd-2, etcd-3"
    )
    assert_only_planned(desk, world, "etcd-resize deploy ClusterSize=3", f"joining: {STACK}-3")
    before = world.frozen()
    desk.type(["etcd-resize deploy ClusterSize=3"])
    assert role_of(playground) == "etcd-resize"
    assert before.items() <= world.frozen().items()
    assert writers(playground) == {"1": {"Names"}, "2": {"Names"}, "3": {"PublishedNames"}}

    create_old_role(playground)  # as after a sam deploy without etcd-resize role
    assert "Next: etcd-resize role" in desk.type(["etcd-resize status"])
    printed = desk.type(["! etcd-resize restore s3://bucket/missing.db --yes"])
    assert "Warning: the service role" in printed
    assert "cannot read the snapshot" in printed, "the revision alone does not stop a restore"
    assert "Next: etcd-resize role" not in desk.type(["etcd-resize role", "etcd-resize status"])

    all_members = f"{STACK}-1, {STACK}-2, {STACK}-3"
    assert_only_planned(desk, world, "etcd-resize replace --all", f"replaced: {all_members}")
    assert_only_planned(desk, world, "etcd-resize upgrade 3.7.4", f"replaced: {all_members}")
    assert_only_planned(desk, world, "etcd-resize resize 1", f"leaving: {STACK}-2, {STACK}-3")
    with named(playground, 3):
        desk.type(["etcd-resize replace --all"])
    assert writers(playground) == {number: {"PublishedNames"} for number in "123"}
    addresses = {machine.name: [machine.address] for machine in world.machines}
    assert {name.partition(".")[0]: actual for name, actual in records(playground).items()} == addresses

    own = playground.service_role("own")
    desk.type([f"etcd-resize resize 1 --role-arn {own}"])
    assert role_of(playground) == "own"
    desk.type(["etcd-resize deploy StabilizationSeconds=1"])
    assert role_of(playground) == "own", "a stack with a role of the user keeps it"
    world.delete()


def built_release(playground: Playground, folder: Path) -> Path:
    """The template of release 0.4, as ``sam build`` makes it."""
    release, build = folder / "release", folder / "build"
    release.mkdir()
    subprocess.run(["tar", "-xf", ROOT / "tests/releases/0.4.0.tar.gz", "-C", release], check=True)
    template = str(release / "template.yaml")
    playground.run("sam", "build", "--template-file", template, "--build-dir", str(build), timeout=300)
    return build / "template.yaml"


def create_old_role(playground: Playground) -> None:
    """Create the service role as an earlier release did."""
    client = playground.client("cloudformation")
    change = client.update_stack if playground.describe(service_roles.STACK) else client.create_stack
    template = REVISION.sub("1", text(service_roles.FILE))
    change(StackName=service_roles.STACK, TemplateBody=template, Capabilities=["CAPABILITY_NAMED_IAM"])
    playground.rest(service_roles.STACK)


def delete_role_by_hand(playground: Playground) -> None:
    """Delete the service role, but not its stack."""
    iam, name = playground.client("iam"), {"RoleName": service_roles.NAME}
    for attached in iam.list_attached_role_policies(**name)["AttachedPolicies"]:
        iam.detach_role_policy(**name, PolicyArn=attached["PolicyArn"])
    for policy in iam.list_role_policies(**name)["PolicyNames"]:
        iam.delete_role_policy(**name, PolicyName=policy)
    iam.delete_role(**name)


def role_of(playground: Playground) -> str:
    return str((playground.describe(STACK) or {}).get("RoleARN", "")).rpartition("/")[2]


def assert_only_planned(desk: Desk, world: World, command: str, planned: str) -> None:
    """A dry run says what would happen and what it costs, changes nothing, and leaves no change set."""
    before = world.exists, world.frozen(), change_sets(world)
    printed = desk.type([f"{command} --dry-run"])
    assert f"{planned}\n" in printed
    assert re.search(r"estimated price of a month, without traffic: \$\d+", printed), printed
    assert (world.exists, world.frozen(), change_sets(world)) == before


def change_sets(world: World) -> set[str]:
    """The change sets of the stack. Those that were executed stay."""
    if not world.exists:
        return set()
    summaries = world.playground.client("cloudformation").list_change_sets(StackName=world.stack)["Summaries"]
    return {change_set["ChangeSetName"] for change_set in summaries}


def writers(playground: Playground) -> dict[str, set[str]]:
    """The resources that write each member's names, by the member's number."""
    resources = defaultdict[str, set[str]](set)
    for name in playground.resources(STACK):
        if candidate := re.fullmatch(r"Member(\d)/(\w*Names)", name):
            resources[candidate[1]].add(candidate[2])
    return dict(resources)


def records(playground: Playground) -> dict[str, list[str]]:
    """The addresses of each member's name in Route 53."""
    route53, addresses = playground.client("route53"), defaultdict[str, list[str]](list)
    zone = playground.resources(STACK)["HostedZone"]
    for record_set in route53.list_resource_record_sets(HostedZoneId=zone)["ResourceRecordSets"]:
        if record_set["Type"] == "A" and record_set["Name"].startswith(f"{STACK}-"):
            addresses[record_set["Name"]] += [value["Value"] for value in record_set["ResourceRecords"]]
    return dict(addresses)


@contextmanager
def named(playground: Playground, size: int) -> Iterator[None]:
    """Look again and again during the block: each member has a name at any time."""
    missing: list[dict[str, list[str]]] = []

    def look() -> None:
        while not thread.stopped:
            names = records(playground)
            missing.extend([names] if len(names) < size else [])
            time.sleep(0.5)

    thread = StoppableThread(look, "names")
    thread.start()
    try:
        yield
    finally:
        thread.stop()
    assert missing == []
