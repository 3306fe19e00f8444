"""Test the first deployment in a new AWS account."""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest import mock

import pytest
from botocore.exceptions import ClientError
from rich.console import Console

from etcd_resize_cli import __main__ as command
from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.deployment.checks import preflight
from etcd_resize_cli.deployment.messages.failure_report import explain_last_failure
from etcd_resize_cli.deployment.roles import role_stacks
from etcd_resize_cli.errors import CommandError
from playground.client.local import Playground
from playground.client.profiles import apply_quota_profile
from playground.load.world import World
from playground.machines import images
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.checkout.doc_shell import DocShell
from tests.support.stacks import lambda_sandbox
from tests.support.stacks.cluster_keys import put_key, read_test_keys

pytestmark = pytest.mark.stack

# Test that the problems of a new account are reported before the first instance if they can be detected.
#
# If a deployment is attempted anyway, AWS refuses it and the command explains why.


@pytest.fixture
def account(playground: Playground) -> Iterator[Account]:
    with mock.patch.dict(os.environ, playground.environment):
        yield Account()


def get_deploy_error(account: Account, playground: Playground, name: str, **requested: str) -> str:
    """Return the error that ``etcd-resize deploy`` raises before it has created anything."""
    with pytest.raises(CommandError) as problem:
        StackChanger(account, name, Console(file=io.StringIO())).deploy(
            lambda: pytest.fail("the release was uploaded"),
            playground.get_required_parameters() | requested,
            (),
        )
    assert not playground.get_stack_status(name)
    return str(problem.value)


@pytest.mark.ci
def test_deploy_reports_quota_and_zone_together_and_vpc_and_role_warn(
    account: Account, playground: Playground, capsys: pytest.CaptureFixture[str]
) -> None:
    world, had_role = World(playground, "limited"), roles.find_service_role(account)
    with world.inject_fault("vcpus", "5"), world.inject_fault("not-offered", "t4g.small us-east-1b"):
        zone, quota, *_ = get_deploy_error(account, playground, "limited").splitlines()
        assert quota.startswith(
            "ClusterSize=3 with t4g.small needs 6 vCPUs, and this account's quota in us-east-1"
        )
        assert zone.startswith(f"AWS has no t4g.small in us-east-1b ({playground.subnet_ids[1]})")
        for arguments in (["vpc"], ["role", "--whole-account", "--tag", "team=data"]):
            assert command.main(["--stack", "limited", *arguments]) == 0
            printed = capsys.readouterr()
            assert f"Warning: {quota}\n" in printed.err
            assert "vCPU" not in printed.out
    (role,) = playground.client("cloudformation").describe_stacks(StackName="etcd-resize-role")["Stacks"]
    assert role["Tags"] == [{"Key": "team", "Value": "data"}]
    if not had_role:
        role_stacks.delete_role(account)


@pytest.mark.ci
def test_checks_are_skipped_without_permissions(account: Account, playground: Playground) -> None:
    def deny(**_: object) -> None:
        raise ClientError({"Error": {"Code": "AccessDenied"}}, "any")

    for service in ("service-quotas", "ec2", "ssm", "route53"):
        account.client(service).meta.events.register("before-call", deny)
    with World(playground, "denied").inject_fault("vcpus", "1"):
        preflight.run_preflight_checks(
            account, "denied", playground.get_required_parameters(), {}, pytest.fail
        )


@pytest.mark.ci
def test_hosted_zone_that_would_shadow_existing_names_is_refused(
    account: Account, playground: Playground
) -> None:
    route53, vpc = playground.client("route53"), {"VPCRegion": "us-east-1", "VPCId": playground.vpc_id}
    zone = route53.create_hosted_zone(Name="internal", CallerReference="hides", VPC=vpc)["HostedZone"]["Id"]
    record = {"Name": "db.prod.internal", "Type": "A", "TTL": 60, "ResourceRecords": [{"Value": "127.0.0.9"}]}

    def change(action: str) -> None:
        changes = [{"Action": action, "ResourceRecordSet": record}]
        route53.change_resource_record_sets(HostedZoneId=zone, ChangeBatch={"Changes": changes})

    change("CREATE")
    try:
        assert "prod.internal would hide db.prod.internal" in get_deploy_error(account, playground, "prod")
        for name, overrides in (
            ("prod", {"Domain": "etcd.prod.internal"}),
            ("prod", {"Domain": "off"}),
            ("pro", {}),
        ):
            preflight.run_preflight_checks(
                account, name, playground.get_required_parameters() | overrides, {}, pytest.fail
            )
    finally:
        change("DELETE")
        route53.delete_hosted_zone(Id=zone)


@pytest.mark.long
@pytest.mark.usefixtures("without_endpoint")
def test_quota_failure_is_explained_and_next_deploy_enlarges_volume_and_tags_endpoint(
    account: Account,
    playground: Playground,
    new_world: Callable[[Playground, str], World],
    capsys: pytest.CaptureFixture[str],
) -> None:
    world = new_world(playground, "fresh")
    with world.inject_fault("vcpus", "1"):
        assert world.deploy(1).status == "ROLLBACK_COMPLETE"
    assert command.main(["--stack", "fresh", "why"]) == 0
    why = capsys.readouterr().out
    assert "Running On-Demand Standard instances" in why
    assert "ClusterSize=1" in why
    assert "is left. It has no snapshot" in why
    world.delete()

    ec2, warnings = playground.client("ec2"), list[str]()
    image = playground.client("ssm").get_parameter(Name=images.TRIXIE.get_ssm_parameter_name())["Parameter"][
        "Value"
    ]
    with world.inject_fault("image-sizes", f"{image} 30"):
        preflight.run_preflight_checks(
            account, "fresh", playground.get_required_parameters(), {}, warnings.append
        )
        values = {
            **playground.get_required_parameters(),
            **world.timeout_parameters,
            "ClusterName": "fresh",
            "ClusterSize": "1",
        }
        deploy = playground.build_deploy_command("fresh", values, playground.built_template)
        playground.run_command(*deploy, "--tags", "team=data", timeout=600)
    assert len(warnings) == 1
    assert playground.get_outputs("fresh")["Warnings"].endswith(warnings[0])
    assert "set VolumeSize=30" in warnings[0]
    attached = [{"Name": "attachment.instance-id", "Values": [world.get_machine(1).instance]}]
    assert [volume["Size"] for volume in ec2.describe_volumes(Filters=attached)["Volumes"]] == [30]
    (endpoint,) = playground._list_vpc_endpoints()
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
    with world.inject_fault(order, text):
        assert world.deploy(1).status == "ROLLBACK_COMPLETE"
    assert remedy in explain_last_failure(account, "refused")


@pytest.mark.long
def test_members_get_a_new_instance_type_one_at_a_time(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    (commands,) = read_command_blocks("docs/guides/aws-account.md")["Replace one member at a time"]
    world = new_world(playground, "stepwise")
    world.resize(3)

    with world.inject_fault("vcpus", "8"):
        DocShell(world, tmp_path).run_commands(commands, {"replace etcd-": "replace stepwise-"})

    instance_ids = [world.get_machine(number).instance for number in (1, 2, 3)]
    reservations = playground.client("ec2").describe_instances(InstanceIds=instance_ids)["Reservations"]
    types = [
        instance["InstanceType"] for reservation in reservations for instance in reservation["Instances"]
    ]
    assert types == ["t4g.medium"] * 3
    assert world.has_healthy_voters(3)


# Test that a cluster works within the quotas of a new AWS account, and under the restrictions of Lambda's sandbox.


@pytest.fixture
def new_account(playground: Playground) -> Iterator[Playground]:
    if os.geteuid():
        pytest.skip("Lambda's restrictions need root")
    control_file = playground.control_dir / "lambda-sandbox"
    control_file.touch()
    with apply_quota_profile(playground.control_dir, "new"):
        yield playground
    control_file.unlink()


@pytest.mark.long
def test_cluster_is_created_grown_replaced_checked_and_restored_in_a_new_account(
    new_account: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    lambda_sandbox.assert_restrictions_are_in_force(new_account)
    world = new_world(new_account, "novice")
    desk, functions = DocShell(world, tmp_path / "desk"), new_account.client("lambda")
    etcd = new_account.format_etcd_version_parameter(new_account.default_etcd_version)
    world.resize(1, InstanceType="c6g.medium", EtcdVersion=etcd)
    assert functions.get_function_configuration(FunctionName="novice-etcd-check")["MemorySize"] == 512

    with world.write_in_background_and_verify():
        desk.run_commands(["etcd-resize resize 3"])
        old = world.get_machine(2)
        desk.run_commands(["etcd-resize replace novice-2"])
    assert world.is_machine_replaced(old)
    assert world.has_healthy_voters(3)

    put_key(world, b"k-before")
    with world.inject_fault("throttle", "novice-etcd-check"):
        output = desk.run_commands(["etcd-resize snapshot --check"])
    snapshot = output.partition("Checked: ")[2].split()[0]
    put_key(world, b"k-after")
    desk.run_commands([f"etcd-resize restore {snapshot} --yes"])
    assert read_test_keys(world) == {b"k-before"}
    assert lambda_sandbox.list_restricted_functions(new_account) >= {
        f"novice-etcd-{function}" for function in ("resize", "inside", "net", "health", "upkeep", "check")
    }

    refused = world.deploy(3, SnapshotCheckMemory="1024")
    assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
    explanation = " ".join(desk.run_commands(["etcd-resize why || true"]).split())
    assert "Member must have value less than or equal to 512" in explanation
    assert "Deploy again with SnapshotCheckMemory=512" in explanation
