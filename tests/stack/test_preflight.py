"""A new account: what can be known before the first instance is said then, and AWS refuses what is tried anyway."""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Iterator
from unittest import mock

import pytest
from botocore.exceptions import ClientError
from rich.console import Console

from etcd_resize_cli import __main__ as command
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.deployment import preflight, service_roles
from etcd_resize_cli.deployment.changing import Changer
from etcd_resize_cli.deployment.explaining import explained
from etcd_resize_cli.problem import Failed
from playground.client.local import Playground
from playground.load.world import World
from playground.machines import images

pytestmark = [pytest.mark.stack, pytest.mark.timeout(900)]


@pytest.fixture
def account(playground: Playground) -> Iterator[Account]:
    with mock.patch.dict(os.environ, playground.environment):
        yield Account()


def refusal(account: Account, playground: Playground, name: str, **requested: str) -> str:
    """What ``etcd-resize deploy`` says before it has created anything."""
    with pytest.raises(Failed) as problem:
        Changer(account, name, Console(file=io.StringIO())).deploy(
            lambda: pytest.fail("the release was uploaded"), playground.parameters() | requested, ()
        )
    assert not playground.status(name)
    return str(problem.value)


def test_quota_and_zones_are_refused_in_one_message_and_sam_s_line_warns(
    account: Account, playground: Playground, capsys: pytest.CaptureFixture[str]
) -> None:
    world, had_role = World(playground, "limited"), service_roles.look_up(account)
    with world.ordered("vcpus", "5"), world.ordered("not-offered", "t4g.small us-east-1b"):
        zone, quota, *_ = refusal(account, playground, "limited").splitlines()
        assert quota.startswith(
            "ClusterSize=3 with t4g.small needs 6 vCPUs, and this account's quota in us-east-1"
        )
        assert zone.startswith(f"AWS has no t4g.small in us-east-1b ({playground.subnet_ids[1]})")
        for words in (["vpc"], ["role", "--tag", "team=data"]):
            assert command.main(["--stack", "limited", *words]) == 0
            printed = capsys.readouterr()
            assert f"Warning: {quota}\n" in printed.err
            assert "vCPU" not in printed.out
    (role,) = playground.client("cloudformation").describe_stacks(StackName="etcd-resize-role")["Stacks"]
    assert role["Tags"] == [{"Key": "team", "Value": "data"}]
    if not had_role:
        service_roles.delete(account)


def test_without_permissions_nothing_is_refused(account: Account, playground: Playground) -> None:
    def deny(**_: object) -> None:
        raise ClientError({"Error": {"Code": "AccessDenied"}}, "any")

    for service in ("service-quotas", "ec2", "ssm", "route53"):
        account.client(service).meta.events.register("before-call", deny)
    with World(playground, "denied").ordered("vcpus", "1"):
        preflight.check(account, "denied", playground.parameters(), {}, pytest.fail)


def test_a_zone_that_would_hide_names_is_refused(account: Account, playground: Playground) -> None:
    route53, vpc = playground.client("route53"), {"VPCRegion": "us-east-1", "VPCId": playground.vpc_id}
    zone = route53.create_hosted_zone(Name="internal", CallerReference="hides", VPC=vpc)["HostedZone"]["Id"]
    record = {"Name": "db.prod.internal", "Type": "A", "TTL": 60, "ResourceRecords": [{"Value": "127.0.0.9"}]}

    def change(action: str) -> None:
        changes = [{"Action": action, "ResourceRecordSet": record}]
        route53.change_resource_record_sets(HostedZoneId=zone, ChangeBatch={"Changes": changes})

    change("CREATE")
    try:
        assert "prod.internal would hide db.prod.internal" in refusal(account, playground, "prod")
        for name, more in (
            ("prod", {"Domain": "etcd.prod.internal"}),
            ("prod", {"Domain": "off"}),
            ("pro", {}),
        ):
            preflight.check(account, name, playground.parameters() | more, {}, pytest.fail)
    finally:
        change("DELETE")
        route53.delete_hosted_zone(Id=zone)


@pytest.mark.ci
@pytest.mark.usefixtures("without_endpoint")
def test_first_deploy_over_the_quota_says_why_and_the_next_one_fits_its_volume_and_tags_its_endpoint(
    account: Account,
    playground: Playground,
    new_world: Callable[[Playground, str], World],
    capsys: pytest.CaptureFixture[str],
) -> None:
    world = new_world(playground, "fresh")
    with world.ordered("vcpus", "1"):
        assert world.deploy(1).status == "ROLLBACK_COMPLETE"
    assert command.main(["--stack", "fresh", "why"]) == 0
    why = capsys.readouterr().out
    assert "Running On-Demand Standard instances" in why
    assert "etcd-resize deploy InstanceType=c6g.medium" in why
    assert "is left. It has no snapshot" in why
    world.delete()

    ec2, said = playground.client("ec2"), list[str]()
    image = playground.client("ssm").get_parameter(Name=images.TRIXIE.parameter())["Parameter"]["Value"]
    with world.ordered("image-sizes", f"{image} 30"):
        preflight.check(account, "fresh", playground.parameters(), {}, said.append)
        values = {**playground.parameters(), **world.patience, "ClusterName": "fresh", "ClusterSize": "1"}
        deploy = playground.deploy_command("fresh", values, playground.built_template)
        playground.run(*deploy, "--tags", "team=data", timeout=600)
    assert said == [playground.outputs("fresh")["Warnings"]]
    assert "set VolumeSize=30" in said[0]
    attached = [{"Name": "attachment.instance-id", "Values": [world.machine(1).instance]}]
    assert [volume["Size"] for volume in ec2.describe_volumes(Filters=attached)["Volumes"]] == [30]
    (endpoint,) = playground._endpoints()
    assert {"Key": "team", "Value": "data"} in endpoint["Tags"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("order", "text", "remedy"),
    [
        ("not-offered", "lambda us-east-1b", "Choose SubnetIds in other availability zones"),
        ("not-offered", "t4g.small us-east-1a", "etcd-resize vpc --instance-type"),
        ("launch-fails", "Member1", "EC2 cannot encrypt the volume"),
    ],
)
def test_first_deploy_that_aws_refuses_rolls_back_and_has_advice(
    order: str,
    text: str,
    remedy: str,
    account: Account,
    playground: Playground,
    new_world: Callable[[Playground, str], World],
) -> None:
    world = new_world(playground, "refused")
    with world.ordered(order, text):
        assert world.deploy(1).status == "ROLLBACK_COMPLETE"
    assert remedy in explained(account, "refused")
