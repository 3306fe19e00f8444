"""Test which hosted zones of the VPC stand in the way of a new stack."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deployment import preflight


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
    monkeypatch: pytest.MonkeyPatch, status: str | None, own_zone: str | None, *, is_refused: bool
) -> None:
    monkeypatch.setattr(preflight, "find_stack", lambda *_: status and Stack("etcd", "arn", status, {}, {}))
    account = Mock()
    account.client().list_hosted_zones_by_vpc.return_value = {
        "HostedZoneSummaries": [{"Name": "etcd.internal.", "HostedZoneId": "Z1"}]
    }
    resource = {"ResourceType": "AWS::Route53::HostedZone", "ResourceStatus": "DELETE_FAILED"} | (
        {"PhysicalResourceId": own_zone} if own_zone else {}
    )
    account.client().get_paginator().paginate.return_value = [{"StackResourceSummaries": [resource]}]
    problems = preflight._check_dns_conflicts(account, "etcd", {"Domain": "", "VpcId": "vpc-1"}, {})
    assert [problem.text for problem in problems] == [
        "the VPC has a hosted zone etcd.internal already"
    ] * is_refused
