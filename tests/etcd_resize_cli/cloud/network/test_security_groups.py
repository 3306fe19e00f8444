"""Test which rules count as missing from the security groups."""

from __future__ import annotations

from functools import cache
from typing import Any

import pytest
import yaml
from botocore.exceptions import ClientError, EndpointConnectionError

from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.network.security_groups import audit_rules
from etcd_resize_cli.templates import TemplateEvaluator, TemplateLoader
from playground.host.tools import ROOT
from scripts.history import LATEST_RELEASE, read_release_files
from tests.support.account.fake_account import FakeAccount

MEMBERS, FUNCTIONS = "sg-members", "sg-functions"
PHYSICAL_IDS = {
    "MemberSecurityGroup": MEMBERS,
    "ProviderSecurityGroup": FUNCTIONS,
    "MembersReachMembers": "sgr-1",
}
PARAMETERS = {
    "VpcId": "vpc-1",
    "SubnetIds": "subnet-0, subnet-1",
    "ClientCidr": "10.9.0.5/16",
    "ClientSecurityGroupId": "sg-clients",
    "PrometheusSecurityGroupId": "",
    "ExistingSecurityGroupId": "",
}
ERRORS = (
    ClientError({"Error": {"Code": "UnauthorizedOperation"}}, "Describe"),
    EndpointConnectionError(endpoint_url="https://ec2.invalid"),
)
Permission = dict[str, Any]


def allow(peer: str, first: int, last: int = 0, protocol: str = "tcp") -> Permission:
    """Return a rule as EC2 describes it."""
    fields = {
        "sg": ("UserIdGroupPairs", "GroupId"),
        "pl": ("PrefixListIds", "PrefixListId"),
        "::": ("Ipv6Ranges", "CidrIpv6"),
    }
    key, field = fields.get(peer[:2], ("IpRanges", "CidrIp"))
    return {"IpProtocol": protocol, "FromPort": first, "ToPort": last or first, key: [{field: peer}]}


ALLOW_ALL = {"IpProtocol": "-1", "IpRanges": [{"CidrIp": "0.0.0.0/0"}]}
INBOUND_RULES = {
    FUNCTIONS: allow(FUNCTIONS, 2378, 2379),
    MEMBERS: allow(MEMBERS, 2379, 2380),
    "10.9.0.0/16": allow("10.9.0.0/16", 2379),
    "sg-clients": allow("sg-clients", 2379),
}


@cache
def read_template(release: str | None = None) -> Any:
    """Return the template of a release, or that of the checkout."""
    text = read_release_files(release)["template.yaml"] if release else (ROOT / "template.yaml").read_bytes()
    return yaml.load(text, TemplateLoader)  # noqa: S506 - a SafeLoader


def create_account(
    deleted: str = "", *added: Permission, outbound: list[Permission] | None = None
) -> FakeAccount:
    """Create an account without the rule for one peer. ``outbound`` replaces the members' outbound rules."""
    account, inbound = (
        FakeAccount(),
        [*(rule for peer, rule in INBOUND_RULES.items() if peer != deleted), *added],
    )
    account.responses["describe_security_groups"] = {
        "SecurityGroups": [
            {
                "GroupId": MEMBERS,
                "IpPermissions": inbound,
                "IpPermissionsEgress": [ALLOW_ALL] if outbound is None else outbound,
            },
            {"GroupId": FUNCTIONS, "IpPermissions": [], "IpPermissionsEgress": [ALLOW_ALL]},
        ]
    }
    subnets = [{"SubnetId": f"subnet-{number}", "CidrBlock": f"10.0.{number}.0/24"} for number in range(3)]
    account.responses["describe_subnets"] = {"Subnets": subnets}
    return account


def list_blocked_peers(account: FakeAccount, release: str | None = None) -> list[str]:
    stack = Stack("etcd", "etcd", "UPDATE_COMPLETE", PARAMETERS, {})
    rules = audit_rules(account.connect(), stack, read_template(release), PHYSICAL_IDS).missing
    return [str(rule.peer) for rule in rules]


@pytest.mark.parametrize("release", [None, LATEST_RELEASE])
def test_each_deleted_rule_is_found_and_intact_groups_take_one_call(release: str | None) -> None:
    assert list_blocked_peers(account := create_account(), release) == []
    assert len(account.calls) == 1
    for peer in INBOUND_RULES:
        assert list_blocked_peers(create_account(peer), release) == [peer]


@pytest.mark.parametrize(
    ("peer", "substitutes", "is_accepted"),
    [
        (MEMBERS, [ALLOW_ALL], True),
        (MEMBERS, [allow(MEMBERS, 2000, 3000, "6")], True),
        (MEMBERS, [allow(MEMBERS, 2380), allow("10.0.0.0/16", 2379)], True),
        (MEMBERS, [allow("10.0.0.0/23", 2379, 2380)], True),
        (MEMBERS, [allow("pl-1", 2379, 2380)], True),
        (MEMBERS, [allow("10.0.0.0/24", 2379, 2380)], False),
        (MEMBERS, [allow(MEMBERS, 2379, 2380, "udp")], False),
        (MEMBERS, [allow("::/0", 2379, 2380)], False),
        (MEMBERS, [allow("sg-other", 2379, 2380)], False),
        ("sg-clients", [allow("10.0.0.0/16", 2379)], True),
        ("sg-clients", [allow("10.0.0.0/23", 2379)], False),
        ("10.9.0.0/16", [allow("10.9.0.0/17", 2379), allow("10.9.128.0/17", 2379)], True),
        ("10.9.0.0/16", [allow("10.9.0.0/17", 2379)], False),
    ],
)
def test_other_rules_are_accepted_if_they_allow_the_same_traffic(
    peer: str, substitutes: list[Permission], *, is_accepted: bool
) -> None:
    assert list_blocked_peers(create_account(peer, *substitutes)) == ([] if is_accepted else [peer])


@pytest.mark.parametrize(
    ("outbound", "blocked"),
    [
        ([], [MEMBERS, "S3"]),
        ([allow("pl-s3", 443)], [MEMBERS]),
        ([allow(MEMBERS, 2379, 2380)], ["S3"]),
        ([allow(MEMBERS, 2379, 2380), allow("pl-s3", 443)], []),
    ],
)
def test_outbound_traffic_may_be_restricted_to_what_the_stack_needs(
    outbound: list[Permission], blocked: list[str]
) -> None:
    assert list_blocked_peers(create_account(outbound=outbound)) == blocked


@pytest.mark.parametrize(
    "response", [*ERRORS, {}, {"SecurityGroups": []}, {"SecurityGroups": [{"GroupId": MEMBERS}]}]
)
def test_failed_or_incomplete_lookup_proves_no_rule_missing(account: FakeAccount, response: object) -> None:
    account.responses["describe_security_groups"] = response
    assert list_blocked_peers(account) == []


@pytest.mark.parametrize("error", ERRORS)
def test_any_address_range_may_include_subnets_that_cannot_be_read(error: Exception) -> None:
    with_range, without_range = (
        create_account(MEMBERS, allow("10.7.0.0/24", 2379, 2380)),
        create_account(MEMBERS),
    )
    with_range.responses["describe_subnets"] = without_range.responses["describe_subnets"] = error
    assert (list_blocked_peers(with_range), list_blocked_peers(without_range)) == ([], [MEMBERS])


@pytest.mark.parametrize(
    ("client_cidr", "added", "is_reported"),
    [
        ("", [], True),
        ("", [allow("sg-prometheus", 2381), allow("10.0.0.0/8", 2379, protocol="udp")], True),
        ("", [allow("10.1.0.0/16", 2379)], False),
        ("", [allow("sg-own", 2000, 3000)], False),
        ("", [allow("pl-1", 2379)], False),
        ("", [ALLOW_ALL], False),
        ("", None, False),  # EC2 has omitted the rules.
        ("10.9.0.0/16", [], False),  # This is reported as a missing rule.
    ],
)
def test_real_rules_decide_whether_no_client_is_admitted(
    account: FakeAccount, client_cidr: str, added: list[Permission] | None, *, is_reported: bool
) -> None:
    rules = (
        {} if added is None else {"IpPermissions": [INBOUND_RULES[FUNCTIONS], INBOUND_RULES[MEMBERS], *added]}
    )
    account.responses["describe_security_groups"] = {"SecurityGroups": [{"GroupId": MEMBERS, **rules}]}
    parameters = PARAMETERS | {"ClientCidr": client_cidr, "ClientSecurityGroupId": ""}
    stack = Stack("etcd", "etcd", "UPDATE_COMPLETE", parameters, {})
    audit = audit_rules(account.connect(), stack, read_template(), PHYSICAL_IDS)
    assert audit.group_without_clients == (MEMBERS if is_reported else "")


@pytest.mark.parametrize("parameter", ["", "ClientCidr", "ClientSecurityGroupId"])
def test_output_warns_unless_a_parameter_admits_clients(parameter: str) -> None:
    values = {"ClientCidr": "", "ClientSecurityGroupId": "", parameter: "set", "Cluster.Warnings": "others"}
    values["ClusterSize"] = "1"
    template = read_template()
    warnings = TemplateEvaluator(template, values).evaluate(template["Outputs"]["Warnings"]["Value"])
    assert warnings.endswith("others")
    assert ("set ClientCidr" in warnings) == (not parameter)
