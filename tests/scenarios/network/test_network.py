"""Test the network function: the members' public addresses, their DNS records, and the hosted zone.

Members of new stacks have no public address. Members of older stacks keep the default of their subnets.
"""

from __future__ import annotations

from contextlib import nullcontext
from typing import Any
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Refused, Unavailable
from etcd_resize.handlers import network
from etcd_resize.model.records import RecoveryRecord, State
from etcd_resize.resources.network import (
    ResourceResponse,
    aws_calls,
    dns_records,
    hosted_zone,
    public_address,
    release_defaults,
    vpc_guard,
)
from etcd_resize.resources.settings.user_data import find_internet_dependency
from tests.support.fakes.network_defaults import (
    FakeNetworkInterfaceClient,
    send_defaults_event,
)
from tests.support.fakes.stacks.stack import FakeStack

NEW_PHYSICAL_ID = f"{release_defaults.NEW_STACK_ID}{release_defaults.CHECK_MEMORY_SEPARATOR}512"
LEGACY_PHYSICAL_ID = "network/earlier/blue"


@pytest.mark.parametrize(("stored_id", "default"), [("", "off"), (LEGACY_PHYSICAL_ID, "subnet")])
def test_only_a_new_stack_gets_no_public_addresses(
    monkeypatch: pytest.MonkeyPatch, stored_id: str, default: str
) -> None:
    ec2 = FakeNetworkInterfaceClient()
    first = send_defaults_event(monkeypatch, ec2, physical=stored_id)
    chosen = send_defaults_event(monkeypatch, ec2, "on", physical=first.physical_id)
    second = send_defaults_event(monkeypatch, ec2, physical=first.physical_id)
    assert [element.attributes["PublicAddresses"] for element in (first, chosen, second)] == [
        default,
        "on",
        default,
    ]
    assert first.physical_id == chosen.physical_id == second.physical_id


def test_new_stack_whose_user_data_needs_the_internet_is_refused_unless_the_user_chooses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with pytest.raises(
        Refused, match=r"needs the internet \(packages:\), .* set PublicAddresses=on, or set SubnetIds"
    ):
        send_defaults_event(monkeypatch, FakeNetworkInterfaceClient(), internet="packages:")
    for chosen in ("on", "off"):
        assert (
            send_defaults_event(
                monkeypatch, FakeNetworkInterfaceClient(), chosen, internet="packages:"
            ).physical_id
            == NEW_PHYSICAL_ID
        )
    monkeypatch.setattr(FakeNetworkInterfaceClient, "has_public_ip_on_launch", lambda *_: False)
    assert (
        send_defaults_event(monkeypatch, FakeNetworkInterfaceClient(), internet="packages:").physical_id
        == NEW_PHYSICAL_ID
    ), "as in release 0.4"
    monkeypatch.undo()
    existing = send_defaults_event(
        monkeypatch, FakeNetworkInterfaceClient(), physical=LEGACY_PHYSICAL_ID, internet="packages:"
    )
    assert existing.attributes["PublicAddresses"] == "subnet"


@pytest.mark.parametrize(
    ("document", "found"),
    [
        (b"#cloud-config\npackages: [htop]\n", "packages:"),
        (b"#!/bin/sh\nset -e; apt-get -y install htop\n", "apt-get -y install"),
        (b"#!/bin/sh\ncurl -fsSL https://get.example.com/agent | sh\n", "https://get.example.com"),
        (
            b'{"ignition": {"config": {"merge": [{"source": "https://example.com/a.ign"}]}}}',
            "https://example.com",
        ),
        (b"#cloud-config\n# see https://example.com\nruncmd: [date]\n", ""),
        (
            b"#!/bin/sh\ncurl http://10.0.0.5/a http://logs.internal/b https://a.s3.eu-west-1.amazonaws.com/c\n",
            "",
        ),
        (b"#cloud-config\nwrite_files:\n- content: |\n    Documentation=https://wiki.example.org/a\n", ""),
        (b'{"contents": "[Unit]\\nDescription=see https://example.org\\n[Service]"}', ""),
        (
            b'{"contents": "Documentation=https://example.org\\nExecStart=curl https://example.com"}',
            "https://example.com",
        ),
        (b"#cloud-config\nfinal_message: read https://wiki.example.org\n", ""),
        (b"", ""),
    ],
)
def test_document_that_needs_the_internet_is_found(document: bytes, found: str) -> None:
    assert find_internet_dependency(document, "eu-west-1") == found


def test_members_with_public_addresses_may_reach_what_the_function_cannot() -> None:
    """The function has no public address, so it cannot reach etcd's image registry from a public subnet."""
    world = FakeStack()
    world.unreachable_url_parts = ("https://",)
    with pytest.raises(Refused, match="new instances cannot reach https://"):
        world.send_settings_event(Dialect="ignition", EtcdVersion="3.6.17")
    world.send_settings_event(Dialect="ignition", EtcdVersion="3.6.17", PublicAddresses="on")


def test_address_follows_the_setting_and_a_rollback_returns_to_the_subnets_default(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    ec2 = FakeNetworkInterfaceClient()
    monkeypatch.setattr(public_address, "NetworkInterfaces", lambda: ec2)
    before: dict[str, Any] = {}
    observed = []
    for expected in ("subnet", "off", "subnet", "off", "on"):
        properties = {"NetworkInterface": "eni-1", "PrivateAddress": "10.0.0.5", "SubnetId": "subnet-1"}
        properties["PublicAddresses"] = expected
        event = {"RequestType": "Update" if before else "Create", "ResourceProperties": properties}
        answer = public_address.handle_public_address_resource(event | {"OldResourceProperties": before})
        assert answer == ResourceResponse("eni-1", {"PrivateAddress": "10.0.0.5"})
        before = properties
        observed.append(ec2.public)
    assert observed == [True, False, True, False, True]


def test_throttled_lookup_does_not_fail_deploy(monkeypatch: pytest.MonkeyPatch) -> None:
    refusals = [Refused("RequestLimitExceeded", remedy="")] * 2

    class ThrottledEc2(FakeNetworkInterfaceClient):
        def has_public_ip_on_launch(self, _: str) -> bool:
            if refusals:
                raise refusals.pop()
            return False

    response = send_defaults_event(monkeypatch, ThrottledEc2(), internet="packages:")
    assert (response.physical_id, refusals) == (NEW_PHYSICAL_ID, [])


@pytest.mark.parametrize("action", ["Create", "Update"])
def test_records_that_the_cluster_publishes_keep_their_id_and_are_not_written(
    action: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dns_records, "HostedZone", zone := Mock())
    properties = {"HostedZoneId": "Z1", "Domain": "etcd.internal", "Name": "etcd-1", "Address": "10.0.0.5"}
    properties |= {"Marker": "blue", "Tls": "on", "PublishWhen": "voting"}
    response = dns_records.handle_dns_records_resource(
        {"RequestType": action, "ResourceProperties": properties}
    )
    assert response.physical_id == "Z1/etcd.internal/etcd-1-blue"
    assert zone.return_value.method_calls == []


def test_dns_change_is_retried_while_route_53_is_busy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    refusals, written = [Refused("PriorRequestNotComplete", remedy="")] * 3, []

    class Zone:
        def __init__(self, _: str) -> None:
            pass

        def change_records(self, records: list[dict[str, Any]]) -> None:
            if refusals:
                raise refusals.pop()
            written.extend(records)

    monkeypatch.setattr(dns_records, "HostedZone", Zone)
    monkeypatch.setattr("time.sleep", lambda _: None)
    properties = {"HostedZoneId": "Z1", "Domain": "etcd.internal", "Name": "etcd-1", "Address": "10.0.0.5"}
    event = {"RequestType": "Create", "ResourceProperties": {**properties, "Marker": "blue", "Tls": "on"}}
    assert dns_records.handle_dns_records_resource(event).physical_id == "Z1/etcd.internal/etcd-1-blue"
    assert [(element["Name"], element["ResourceRecords"][0]["Value"]) for element in written] == [
        ("etcd-1.etcd.internal", "10.0.0.5"),
        ("etcd.internal", "10.0.0.5"),
        ("_etcd-client-ssl._tcp.etcd.internal", "0 1 2379 etcd-1.etcd.internal"),
        ("_etcd-server-ssl._tcp.etcd.internal", "0 1 2380 etcd-1.etcd.internal"),
    ]


@pytest.fixture
def _with_empty_state(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hosted_zone, "read_states", lambda: [State()])


@pytest.mark.usefixtures("_with_empty_state")
def test_hosted_zone_is_deleted_only_after_member_records_are_removed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    names, checked = ["etcd-1.etcd.internal", "etcd-2.etcd.internal"], []

    class Zone:
        def __init__(self, identity: str) -> None:
            checked.append(identity)

        def check_empty(self) -> None:
            if names:
                raise Refused(f"still has {names.pop()}", remedy="")

    monkeypatch.setattr(hosted_zone, "HostedZone", Zone)
    monkeypatch.setattr("time.sleep", lambda _: None)
    properties = {"ResourceProperties": {"HostedZoneId": "Znew"}, "PhysicalResourceId": "Zold"}
    assert (
        hosted_zone.handle_zone_deletion_guard_resource({"RequestType": "Update", **properties}).physical_id
        == "Znew"
    )
    assert checked == []
    assert (
        hosted_zone.handle_zone_deletion_guard_resource({"RequestType": "Delete", **properties}).physical_id
        == "Zold"
    )
    assert (names, checked) == ([], ["Zold"])


@pytest.mark.usefixtures("_with_empty_state")
def test_unreadable_hosted_zone_does_not_block_stack_deletion(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The permissions boundary of an older service role may deny the read, or the zone may have been deleted."""

    def refuse(_: object) -> None:
        raise Refused("cannot list the records in the hosted zone Z1: AccessDenied", remedy="")

    monkeypatch.setattr(hosted_zone.HostedZone, "check_empty", refuse)
    monkeypatch.setattr(aws_calls, "RETRY_TIMEOUT_SECONDS", 0.0)
    event = {"RequestType": "Delete", "ResourceProperties": {}, "PhysicalResourceId": "Z1"}
    assert hosted_zone.handle_zone_deletion_guard_resource(event).physical_id == "Z1"


ZONE_EVENTS = {
    "created": (
        {"RequestType": "Create", "ResourceProperties": {"HostedZoneId": "Z1", "Owner": "stack"}},
        ["Z1"],
    ),
    "updated": (
        {"RequestType": "Update", "ResourceProperties": {"HostedZoneId": "Z1", "Owner": "stack"}},
        ["Z1"],
    ),
    "user's zone": ({"RequestType": "Create", "ResourceProperties": {"HostedZoneId": "Z1"}}, []),
    "daily": ({"awake": True, "zone": "Z1"}, ["Z1"]),
    "daily without a zone": ({"awake": True}, []),
}


@pytest.mark.parametrize(("event", "expected_zones"), ZONE_EVENTS.values(), ids=ZONE_EVENTS)
def test_negative_ttl_is_limited_only_in_the_stacks_own_zone_and_a_denial_is_only_logged(
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    event: dict[str, Any],
    expected_zones: list[str],
) -> None:
    calls: list[tuple[str, int]] = []

    def deny(zone: hosted_zone.HostedZone, seconds: int) -> None:
        calls.append((zone._id, seconds))
        raise Refused("AccessDenied", remedy="")

    monkeypatch.setattr(hosted_zone.HostedZone, "limit_negative_ttl", deny)
    monkeypatch.setattr(hosted_zone, "NEGATIVE_TTL_TIMEOUT_SECONDS", 0.0)
    if "awake" in event:
        network.handler(event, context=None)
    else:
        assert hosted_zone.handle_zone_deletion_guard_resource(event).physical_id == "Z1"
    assert calls == [(zone, 10) for zone in expected_zones]
    assert ("AccessDenied" in caplog.text) == bool(expected_zones)


def test_outage_of_route_53_does_not_prove_that_the_domain_is_free(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(release_defaults, "HostedZone", Mock(side_effect=Unavailable("Throttling", "")))
    monkeypatch.setattr(aws_calls, "RETRY_TIMEOUT_SECONDS", 0)
    with pytest.raises(Refused, match="unknown whether another cluster uses the domain: Throttling"):
        send_defaults_event(monkeypatch, FakeNetworkInterfaceClient(), HostedZoneId="Z1")
    assert send_defaults_event(
        monkeypatch,
        FakeNetworkInterfaceClient(),
        HostedZoneId="Z1",
        physical=release_defaults.NEW_STACK_ID,
    ), "an update may be a rollback"


def test_domain_used_only_by_another_cluster_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Zone:
        def __init__(self, _: str) -> None:
            pass

        def list_member_names_by_address(self, _: str) -> dict[str, str]:
            return {"10.0.0.5": "etcd-1"}

    monkeypatch.setattr(release_defaults, "HostedZone", Zone)
    monkeypatch.setattr(
        FakeNetworkInterfaceClient, "find_provider_function_arns", lambda *_: {"other"}, raising=False
    )
    with pytest.raises(Refused, match=r"etcd.internal has the members of another cluster \(etcd-1\)"):
        send_defaults_event(monkeypatch, FakeNetworkInterfaceClient(), HostedZoneId="Z1")
    with pytest.raises(Refused, match="set another Domain"):
        send_defaults_event(
            monkeypatch,
            FakeNetworkInterfaceClient(),
            HostedZoneId="Z1",
            physical=release_defaults.NEW_STACK_ID,
        )
    assert send_defaults_event(
        monkeypatch, FakeNetworkInterfaceClient(), HostedZoneId="Z1", ExistingEndpoints="http://10.0.0.5:2379"
    )
    assert send_defaults_event(monkeypatch, FakeNetworkInterfaceClient()), "a zone of its own is new"
    for harmless in ({"other", "arn"}, set[str]()):  # a rollback, and members that are terminated
        monkeypatch.setattr(
            FakeNetworkInterfaceClient,
            "find_provider_function_arns",
            lambda *_, providers=harmless: providers,
        )
        assert send_defaults_event(monkeypatch, FakeNetworkInterfaceClient(), HostedZoneId="Z1")


@pytest.mark.parametrize(
    ("stored_id", "memory"),
    [("", "512"), (LEGACY_PHYSICAL_ID, "3008"), (release_defaults.NEW_STACK_ID, "3008")],
    ids=["new stack", "physical ID of 0.4", "physical ID of 0.6"],
)
def test_only_a_new_stack_gets_less_memory_for_the_snapshot_check(
    monkeypatch: pytest.MonkeyPatch, stored_id: str, memory: str
) -> None:
    ec2 = FakeNetworkInterfaceClient()
    first = send_defaults_event(monkeypatch, ec2, physical=stored_id)
    updated = send_defaults_event(monkeypatch, ec2, physical=first.physical_id)

    for answer in (first, updated):
        assert answer.physical_id == (stored_id or NEW_PHYSICAL_ID)
        assert answer.attributes["SnapshotCheckMemory"] == memory


@pytest.mark.parametrize(
    ("situation", "is_refused"),
    [
        ({}, True),
        ({"status": "UPDATE_ROLLBACK_COMPLETE", "subnets": "old"}, True),  # This is from before the update.
        ({"subnets": "old"}, False),  # This is from the update that is being rolled back.
        ({"status": "UPDATE_COMPLETE"}, False),  # This is from before the update that is being rolled back.
        ({"status": "UPDATE_ROLLBACK_IN_PROGRESS"}, False),
        ({"status": "UPDATE_ROLLBACK_FAILED"}, False),
        ({"in_use": {"old", "new"}}, False),
        ({"recovery": RecoveryRecord(number=1)}, False),
        ({"public": "on"}, False),
        ({"denied": "routes"}, False),
        ({"denied": "status"}, False),
    ],
)
def test_move_to_a_subnet_without_s3_is_refused_but_never_a_rollback_a_repair_or_without_an_answer(
    monkeypatch: pytest.MonkeyPatch, situation: dict[str, Any], *, is_refused: bool
) -> None:
    ec2, stacks = Mock(), Mock()
    ec2.find_route_tables_without_s3.side_effect = lambda *_, public: {} if public else {"new": "rtb-1"}
    ec2.find_member_subnets.return_value = situation.get("in_use", {"old"})
    stacks.describe.return_value.status = situation.get("status", "UPDATE_IN_PROGRESS")
    stacks.describe.return_value.parameters = {"SubnetIds": situation.get("subnets", "old, new")}
    if denied := situation.get("denied"):
        call = ec2.find_route_tables_without_s3 if denied == "routes" else stacks.describe
        call.side_effect = Refused("AccessDenied", remedy="")
    state = State(recovery=situation.get("recovery", RecoveryRecord()))
    monkeypatch.setattr(release_defaults, "NetworkInterfaces", lambda: ec2)
    monkeypatch.setattr(release_defaults, "Stacks", lambda: stacks)
    monkeypatch.setattr(release_defaults, "read_states", lambda: [state])
    properties = {"Provider": "arn", "PublicAddresses": situation.get("public", ""), "HostedZoneId": ""}
    event = {
        "RequestType": "Update",
        "StackId": "arn:aws:cloudformation:eu-west-1:123456789012:stack/etcd/1",
        "PhysicalResourceId": release_defaults.NEW_STACK_ID,
        "OldResourceProperties": {"SubnetIds": ["old"]},
        "ResourceProperties": {**properties, "Markers": ["blue"], "SubnetIds": ["old", " new"]},
    }
    refusal = pytest.raises(Refused, match=r"no route to S3 from new, .*: add rtb-1 to RouteTableIds")
    with refusal if is_refused else nullcontext():
        release_defaults.handle_release_defaults_resource(event)


# Test that a stack refuses to move to another VPC, and never refuses the rollback of that attempt.


REFUSAL = r"^VpcId cannot be changed, .*: set VpcId=vpc-old and its subnets again"


def build_request(action: str, vpc: str) -> dict[str, Any]:
    physical = {} if action == "Create" else {"PhysicalResourceId": "vpc-old"}
    properties = {"VpcId": vpc}
    return {"RequestType": action, "StackId": "stack", "ResourceProperties": properties, **physical}


def test_another_vpc_is_refused_and_the_rollback_is_accepted() -> None:
    with pytest.raises(Refused, match=REFUSAL):
        vpc_guard.handle_vpc_guard_resource(build_request("Update", "vpc-new"))
    assert vpc_guard.handle_vpc_guard_resource(build_request("Update", "vpc-old")).physical_id == "vpc-old"
    assert vpc_guard.handle_vpc_guard_resource(build_request("Delete", "vpc-new")).physical_id == "vpc-old"


def test_new_guard_remembers_its_vpc() -> None:
    assert vpc_guard.handle_vpc_guard_resource(build_request("Create", "vpc-new")).physical_id == "vpc-new"


def test_a_subnet_that_members_share_is_passed_to_lambda_once() -> None:
    request = build_request("Update", "vpc-old")
    request["ResourceProperties"]["SubnetIds"] = ["subnet-b", "subnet-a", " subnet-b"]
    assert vpc_guard.handle_vpc_guard_resource(request).attributes == {
        "DistinctSubnetIds": "subnet-b,subnet-a"
    }
