"""Test that the DNS records of members from release 0.4 or earlier stay with CloudFormation."""

from __future__ import annotations

import pytest

from etcd_resize.handlers import network
from tests.support.fakes.network_defaults import (
    FakeNestedStacksClient,
    FakeNetworkInterfaceClient,
    send_defaults_event,
)


def list_record_owners(answer: network.ResourceResponse) -> list[str]:
    return [value for name, value in answer.attributes.items() if name.startswith("Names")]


def test_cloudformation_manages_only_dns_records_that_it_created(monkeypatch: pytest.MonkeyPatch) -> None:
    """All members are created concurrently, and Route 53 accepts only one change to a zone at a time."""
    ec2 = FakeNetworkInterfaceClient(members=True)
    first = send_defaults_event(
        monkeypatch, ec2, markers="blue green blue", stacks=FakeNestedStacksClient("Names", "GreenNames")
    )
    assert list_record_owners(first) == ["CloudFormation", "CloudFormation", "function"], (
        "the third member is new"
    )

    def update(markers: str, *groups: str) -> list[str]:
        stacks = FakeNestedStacksClient(*groups)
        return list_record_owners(
            send_defaults_event(monkeypatch, ec2, markers=markers, physical=first.physical_id, stacks=stacks)
        )

    assert update("green blue green", "Names", "GreenNames", "PublishedNames") == ["function"] * 3
    rolled_back = update("blue green blue", "Names", "GreenNames", "PublishedNames")
    assert rolled_back == ["CloudFormation", "CloudFormation", "function"], "the groups are still there"
    assert update("blue green blue", *["PublishedNames"] * 3) == ["function"] * 3, "replaced twice"


def test_rollback_does_not_fail_if_cloudformation_does_not_show_the_resources(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    ec2 = FakeNetworkInterfaceClient(members=True)
    monkeypatch.setattr(network, "RETRY_TIMEOUT_SECONDS", 0.0)
    stacks = FakeNestedStacksClient(refuses=True)
    first = send_defaults_event(monkeypatch, ec2, markers="blue green", stacks=stacks)
    assert list_record_owners(first) == ["CloudFormation"] * 2
    replaced = send_defaults_event(
        monkeypatch, ec2, markers="blue blue", physical=first.physical_id, stacks=stacks
    )
    assert list_record_owners(replaced) == ["CloudFormation", "function"]
