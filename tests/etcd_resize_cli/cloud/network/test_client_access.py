"""Test that no route admits the whole VPC to a cluster without TLS, or beside the clients that the user has named."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from rich.console import Console

from etcd_resize_cli.cloud.network.networks import choose_network_parameters
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.repair.restore.snapshot_copies import find_snapshot_and_build_new_stack_parameters
from tests.support.account.clusters import REPORT, add_cluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED, ACCOUNT_ID
from tests.support.account.stack_kinds import add_declared_resources
from tests.support.checkout.templates import TEMPLATE

VPC_RANGE = "172.31.0.0/16"
SUBNET_RANGE = "172.31.1.0/24"
GROUP = "sg-0123456789abcdef0"
OPEN_WARNING = "can read and change all data"
CHOICES = [
    ({}, VPC_RANGE),
    ({"ClientCertAuth": "off"}, VPC_RANGE),
    ({"ClientSecurityGroupId": ""}, VPC_RANGE),
    ({"Tls": "off"}, ""),
    ({"ClientSecurityGroupId": GROUP}, ""),
    ({"Tls": "off", "ClientSecurityGroupId": GROUP}, ""),
    ({"ClientCidr": ""}, ""),
    ({"Tls": "off", "ClientCidr": SUBNET_RANGE}, SUBNET_RANGE),
    ({"Tls": "off", "ClientCidr": VPC_RANGE}, VPC_RANGE),
]
"""The parameters that a user sets, and the ``ClientCidr`` that a new stack gets."""


def deploy(account: FakeAccount, parameters: dict[str, str]) -> tuple[str, str]:
    """Create a stack, and return its ``ClientCidr`` and the output."""
    console = Console(record=True, width=1000)
    changer = StackChanger(account.connect(), "etcd", console)
    changer.deploy(lambda: "https://template", parameters, TEMPLATE["Parameters"])

    sent = account.list_requests("create_change_set")[-1]["Parameters"]
    values = {parameter["ParameterKey"]: parameter["ParameterValue"] for parameter in sent}
    return values.get("ClientCidr", ""), console.export_text()


@pytest.mark.parametrize(("chosen", "expected"), CHOICES)
def test_deploy_admits_the_vpc_only_with_tls_and_without_named_clients(
    account: FakeAccount, chosen: dict[str, str], expected: str
) -> None:
    client_cidr, output = deploy(account, chosen)

    assert client_cidr == expected
    assert ("To admit" in output) == (not expected)
    assert ("every host of the VPC" in output) == (expected == VPC_RANGE and "Tls" in chosen)


def test_range_that_was_chosen_for_another_vpc_is_not_admitted(account: FakeAccount) -> None:
    chosen = {"Tls": "off", "VpcId": "vpc-other", "ClientCidr": VPC_RANGE}

    network, _ = choose_network_parameters(account.connect(), chosen)

    assert "ClientCidr" not in network


def test_deploy_recognizes_the_whole_vpc_in_a_range_with_host_bits(account: FakeAccount) -> None:
    _, output = deploy(account, {"Tls": "off", "ClientCidr": "172.31.0.1/16"})

    assert "every host of the VPC" in output


@pytest.mark.parametrize("command", ["vpc", "samconfig", "samconfig --save"])
@pytest.mark.parametrize(("chosen", "expected"), CHOICES)
def test_printed_network_follows_the_environment(
    account: FakeAccount,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    command: str,
    chosen: dict[str, str],
    expected: str,
) -> None:
    overrides = json.dumps(["ClusterSize=3", *(f'{name}="{value}"' for name, value in chosen.items())])
    settings = f'[default.deploy.parameters]\nstack_name = "etcd"\nparameter_overrides = {overrides}\n'
    (tmp_path / "samconfig.toml").write_text(settings, encoding="utf-8")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(
        "etcd_resize_cli.deployment.sam_environment._choose_role", lambda *_: ("arn:role", {})
    )

    terminal = account.run(f"etcd-resize {command}")

    terminal.check_exit_status()
    assert (VPC_RANGE in terminal.output) == (expected == VPC_RANGE)
    assert ("To admit" in terminal.output) == (not expected)
    assert ("every host of the VPC" in terminal.output) == (expected == VPC_RANGE and "Tls" in chosen)


@pytest.mark.parametrize(
    ("failed", "requested", "expected"),
    [
        ({"ClientCidr": VPC_RANGE}, {}, VPC_RANGE),
        ({"ClientCidr": VPC_RANGE}, {"Tls": "off"}, ""),
        ({"ClientCidr": VPC_RANGE}, {"ClientSecurityGroupId": GROUP}, ""),
        ({"ClientCidr": SUBNET_RANGE}, {"Tls": "off"}, SUBNET_RANGE),
        ({"ClientCidr": VPC_RANGE, "Tls": "off"}, {}, VPC_RANGE),
    ],
)
def test_second_attempt_does_not_inherit_the_default_range_without_tls(
    account: FakeAccount, failed: dict[str, str], requested: dict[str, str], expected: str
) -> None:
    parameters = {"ClusterSize": "1", "VpcId": "vpc-1", "SubnetIds": "subnet-a", **failed}
    stack = account.cloudformation.add_stack(parameters=parameters, template=TEMPLATE)
    stack.set_status("CREATE_IN_PROGRESS", "ROLLBACK_COMPLETE")

    assert deploy(account, requested)[0] == expected


@pytest.mark.parametrize(
    ("copied", "expected"),
    [
        ({"ClientCidr": SUBNET_RANGE}, SUBNET_RANGE),
        ({"ClientCidr": "", "ClientSecurityGroupId": GROUP}, ""),
        ({"Tls": "off"}, ""),
    ],
)
def test_restore_admits_no_more_than_the_copy(
    account: FakeAccount, copied: dict[str, str], expected: str
) -> None:
    folder = f"{ACCOUNT_ID}/us-east-1/etcd/"
    account.s3.buckets["copies"] = account.region
    account.s3.add_object("copies", f"{folder}snapshots/20270104T140000Z-r1-etcd-1.db", b"")
    account.s3.add_object("copies", f"{folder}parameters.json", json.dumps(copied).encode())

    words = find_snapshot_and_build_new_stack_parameters(account.connect(), "s3://copies", (), print)
    parameters = dict(word.split("=", 1) for word in words if not word.startswith("RestoreFrom="))

    assert deploy(account, parameters)[0] == expected


def create_open_cluster(admitted: str, report: dict[str, object], **parameters: str) -> FakeAccount:
    """Return an account with a cluster without TLS, whose security group admits one range to the client port."""
    account = FakeAccount()
    stack = add_cluster(account)
    stack.template = TEMPLATE
    stack.parameters |= {name: "" for name in TEMPLATE["Parameters"] if name.endswith("SecurityGroupId")}
    stack.parameters |= {
        "Tls": "off",
        "VpcId": "vpc-1",
        "SubnetIds": "subnet-a",
        "ClientCidr": admitted,
        **parameters,
    }
    add_declared_resources(stack)

    members, functions = "membersecuritygroup", "providersecuritygroup"
    rules = [
        {"IpProtocol": "-1", "UserIdGroupPairs": [{"GroupId": members}, {"GroupId": functions}]},
        {"IpProtocol": "tcp", "FromPort": 2379, "ToPort": 2379, "IpRanges": [{"CidrIp": admitted}]},
    ]
    account.responses["describe_security_groups"] = {
        "SecurityGroups": [{"GroupId": members, "IpPermissions": rules}]
    }
    account.lambda_.functions["etcd-etcd-health"] = lambda _: REPORT | report
    return account


@pytest.mark.parametrize(
    ("admitted", "is_anonymous_accepted", "parameters", "remedy"),
    [
        (VPC_RANGE, True, {"EtcdUser": "root"}, "set ClientCidr"),
        ("0.0.0.0/0", True, {"ClientCidr": ""}, "narrow the rules"),
        (VPC_RANGE, None, {}, "set ClientCidr"),  # The functions of 0.20 do not report anonymous access.
        (VPC_RANGE, None, {"EtcdUser": "root"}, ""),
        (VPC_RANGE, False, {"EtcdUser": "root"}, ""),
        (VPC_RANGE, None, {"Tls": "on"}, ""),
        (SUBNET_RANGE, True, {}, ""),
    ],
)
def test_status_warns_if_the_whole_vpc_can_write_and_exits_with_0(
    admitted: str, parameters: dict[str, str], remedy: str, *, is_anonymous_accepted: bool | None
) -> None:
    account = create_open_cluster(
        admitted, {"accepts_anonymous_clients": is_anonymous_accepted}, **parameters
    )

    terminal = account.run("etcd-resize status --json")

    warnings = [warning for warning in json.loads(terminal.stdout)["warnings"] if OPEN_WARNING in warning]
    assert terminal.exit_status == 0
    assert [remedy in warning for warning in warnings] == ([True] if remedy else [])


@pytest.mark.parametrize("operation", ["describe_vpcs", "describe_security_groups"])
def test_status_does_not_warn_of_a_network_that_it_cannot_read(operation: str) -> None:
    account = create_open_cluster(VPC_RANGE, {"accepts_anonymous_clients": True})
    account.responses[operation] = ACCESS_DENIED

    terminal = account.run("etcd-resize status")

    assert terminal.exit_status == 0
    assert OPEN_WARNING not in terminal.output
