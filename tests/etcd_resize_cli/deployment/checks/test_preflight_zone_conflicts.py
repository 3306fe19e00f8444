"""Test which hosted zones of the VPC stand in the way of the stack's own zone."""

from __future__ import annotations

import pytest

from etcd_resize.errors import Problem
from etcd_resize.model.dns import DnsRecord, MemberNames
from etcd_resize.planning.network.dns import build_dns_records
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.deployment.checks import preflight
from etcd_resize_cli.stack_parameters import StackParameters
from tests.support.account.fake_account import FakeAccount


@pytest.mark.parametrize(
    ("status", "own_zone", "is_refused"),
    [
        ("ROLLBACK_FAILED", "Z1", False),
        ("ROLLBACK_FAILED", "Z2", True),
        ("ROLLBACK_FAILED", None, True),
        (None, None, True),
    ],
)
def test_only_the_zone_of_the_failed_stack_is_ignored(
    account: FakeAccount, status: str | None, own_zone: str | None, *, is_refused: bool
) -> None:
    account.route53.dns.create_zone("Z1", "etcd.internal")
    if status:
        account.cloudformation.add_stack(status=status)
    resource = {"ResourceType": "AWS::Route53::HostedZone", "ResourceStatus": "DELETE_FAILED"} | (
        {"PhysicalResourceId": own_zone} if own_zone else {}
    )
    account.responses["list_stack_resources"] = {"StackResourceSummaries": [resource]}
    problems = preflight._check_dns_conflicts(
        account.connect(), "etcd", StackParameters({"Domain": "", "VpcId": "vpc-1"}), StackParameters()
    )
    assert [problem.text for problem in problems] == [
        "the VPC has a hosted zone etcd.internal already"
    ] * is_refused


def check_move_into_own_zone(zone_name: str, records: list[DnsRecord]) -> list[Problem]:
    """Return the problems of a move out of the user's zone, which has this name and these records."""
    account = FakeAccount()
    account.route53.dns.create_zone("Z1", zone_name.rstrip("."))
    account.responses["list_resource_record_sets"] = {"ResourceRecordSets": records}
    before = {"Domain": "etcd.corp", "HostedZoneId": "Z1", "VpcId": "vpc-1"}
    return [
        *preflight._check_dns_conflicts(
            account.connect(),
            "etcd",
            StackParameters({**before, "HostedZoneId": ""}),
            StackParameters(before),
        )
    ]


@pytest.mark.parametrize(
    ("zone_name", "other_name", "expected"),
    [
        ("corp.", "", ""),
        (
            "corp.",
            "ui.etcd.corp.",
            "would hide ui.etcd.corp of the zone corp from the VPC: set another Domain",
        ),
        ("etcd.corp.", "", "has a hosted zone etcd.corp already: set HostedZoneId=Z1"),
    ],
)
def test_move_into_the_stacks_own_zone_is_checked_although_the_domain_stays(
    zone_name: str, other_name: str, expected: str
) -> None:
    records = build_dns_records(MemberNames("Z1", "etcd.corp", "etcd-1", "blue", "10.0.0.1"), tls=True)
    records += [{"Name": other_name, "Type": "A"}] if other_name else []
    problems = check_move_into_own_zone(zone_name, records)
    assert [expected in str(problem) for problem in problems] == [True] * bool(expected)


@pytest.mark.parametrize(
    ("domain", "member_name", "hidden_name"),
    [("b.etcd.corp", "etcd-1", "etcd-1.b.etcd.corp"), ("etcd.corp", "orders-1", "orders-1.etcd.corp")],
)
def test_move_into_the_stacks_own_zone_is_refused_if_it_would_hide_another_cluster(
    domain: str, member_name: str, hidden_name: str
) -> None:
    records = [
        *build_dns_records(MemberNames("Z1", "etcd.corp", "etcd-1", "green", "10.0.0.1"), tls=True),
        *build_dns_records(MemberNames("Z1", domain, member_name, "blue", "10.0.0.2"), tls=True),
    ]
    (problem,) = check_move_into_own_zone("corp.", records)
    assert f"would hide {hidden_name} of the zone corp" in problem.text


def test_zone_whose_records_cannot_be_listed_is_reported_and_the_next_zone_is_checked(
    account: FakeAccount, capsys: pytest.CaptureFixture[str]
) -> None:
    account.route53.dns.create_zone("Z1", "internal").error_code = "Throttling"
    account.route53.dns.create_zone("Z2", "etcd.internal")
    (problem,) = preflight._check_dns_conflicts(
        account.connect(), "etcd", StackParameters({"Domain": "", "VpcId": "vpc-1"}), StackParameters()
    )
    denials.warn_about_skipped_steps()
    assert problem.text == "the VPC has a hosted zone etcd.internal already"
    assert "would hide names of the zone Z1, so the result is unknown" in capsys.readouterr().err
