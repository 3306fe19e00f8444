"""Test that a new ``BaseUserData`` is refused if the members cannot reach what it downloads."""

from __future__ import annotations

import base64
import gzip
from collections.abc import Mapping
from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcd_resize.cloudformation.stored_settings import parse_stored_settings
from etcd_resize.errors import Refused
from etcd_resize.model.records import RecoveryRecord, State
from etcd_resize.resources.network import release_defaults
from etcd_resize.resources.settings.user_data import find_internet_dependency, hash_new_user_data
from tests.support.fakes.builders import events
from tests.support.fakes.services.restore_source import SNAPSHOT_URI, BucketWithSnapshot
from tests.support.fakes.stacks.stack import FakeStack

DOCUMENT = b"#cloud-config\npackages: [htop]\n"
ENCODED = base64.b64encode(DOCUMENT).decode()
OTHER_ENCODED = base64.b64encode(b"#cloud-config\npackages: [sysstat]\n").decode()
DOCUMENT_URI = "s3://shop-files/machines.yaml"
REPLACE_ALL = {"Replacements": " ".join(["green", *["blue"] * 7])}
REFUSAL = r"needs the internet \(packages:\)"


@pytest.fixture(autouse=True)
def aws(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Fake the network function's view of an updating stack in a public subnet."""
    client = Mock()
    client.has_public_ip_on_launch.return_value = True
    client.describe.return_value.status = "UPDATE_IN_PROGRESS"
    monkeypatch.setattr(release_defaults, "NetworkInterfaces", lambda: client)
    monkeypatch.setattr(release_defaults, "Stacks", lambda: client)
    monkeypatch.setattr(release_defaults, "retry_while_refused", lambda call: call())
    return client


def update_defaults(
    before: Mapping[str, str],
    after: Mapping[str, str],
    public_addresses: str = "",
    physical_id: str = release_defaults.NEW_STACK_ID,
) -> str:
    """Pass two responses of ``Settings`` to the network function, and return its value of ``PublicAddresses``."""
    common = {"HostedZoneId": "", "Markers": ["blue"], "SubnetIds": ["subnet-1"]}
    event = {
        "RequestType": "Update",
        "StackId": events.STACK_ID,
        "PhysicalResourceId": physical_id,
        "OldResourceProperties": {**before, **common},
        "ResourceProperties": {**after, **common, "PublicAddresses": public_addresses},
    }
    return release_defaults.handle_release_defaults_resource(event).attributes["PublicAddresses"]


def create_cluster(**settings: str) -> FakeStack:
    world = FakeStack(settings=settings)
    world.resize(1)
    return world


def test_each_new_document_is_refused_but_not_the_rollback_to_one_with_the_same_download() -> None:
    world = create_cluster()
    first = world.send_settings_event(BaseUserData=ENCODED, **REPLACE_ALL)
    with pytest.raises(Refused, match=REFUSAL):
        update_defaults({}, first)

    settings = dict(world.settings)
    second = world.send_settings_event(BaseUserData=OTHER_ENCODED)
    with pytest.raises(Refused, match=REFUSAL):
        update_defaults(first, second)

    assert update_defaults(second, world.roll_back_settings(settings)) == "off"
    assert update_defaults(first, first) == "off", "an update that sends no event to Settings"


@pytest.mark.parametrize(
    "changes",
    [
        {"Release": "99.0.0"},
        {"ClusterSize": "3"},
        {"BaseUserData": base64.b64encode(gzip.compress(DOCUMENT, mtime=0)).decode()},
        {"BaseUserData": DOCUMENT_URI},
    ],
    ids=["release", "resize", "encoding", "location"],
)
def test_update_that_keeps_the_document_is_accepted(changes: dict[str, str]) -> None:
    world = create_cluster(BaseUserData=ENCODED)
    world.bucket.user_documents = {DOCUMENT_URI: DOCUMENT}
    assert update_defaults({"Internet": "packages:"}, world.send_settings_event(**changes)) == "off"


def test_document_in_s3_is_checked_only_when_it_is_new() -> None:
    world = create_cluster()
    world.bucket.user_documents = {DOCUMENT_URI: DOCUMENT}
    with pytest.raises(Refused, match=REFUSAL):
        update_defaults({}, world.send_settings_event(BaseUserData=DOCUMENT_URI, **REPLACE_ALL))

    world.resize(1)
    assert update_defaults({}, world.send_settings_event(ClusterSize="3")) == "off"


def test_explicit_choice_and_addresses_of_the_subnet_are_accepted() -> None:
    response = create_cluster().send_settings_event(BaseUserData=ENCODED, **REPLACE_ALL)
    assert [update_defaults({}, response, choice) for choice in ("on", "off")] == ["on", "off"]
    assert update_defaults({}, response, physical_id="network/earlier/blue") == "subnet"


def test_update_is_accepted_during_a_rollback_and_without_an_answer(aws: Mock) -> None:
    response = create_cluster().send_settings_event(BaseUserData=ENCODED, **REPLACE_ALL)
    aws.describe.return_value.status = "UPDATE_ROLLBACK_IN_PROGRESS"
    assert update_defaults({}, response) == "off"

    aws.describe.return_value.status = "UPDATE_IN_PROGRESS"
    aws.has_public_ip_on_launch.side_effect = Refused("AccessDenied", "")
    assert update_defaults({}, response) == "off"


def test_restored_cluster_is_checked_only_after_its_creation() -> None:
    world = FakeStack(settings={"RestoreFrom": SNAPSHOT_URI}, bucket=BucketWithSnapshot())
    assert not world.send_settings_event(BaseUserData=ENCODED)["NewUserData"]

    world.create_cluster(1)
    assert world.send_settings_event(BaseUserData=OTHER_ENCODED, **REPLACE_ALL)["NewUserData"]


def test_document_is_checked_in_a_creation_but_not_in_a_recovery() -> None:
    settings = parse_stored_settings(events.SETTINGS | {"BaseUserData": ENCODED})
    assert hash_new_user_data(settings, None, State())
    assert not hash_new_user_data(replace(settings, restore_from=SNAPSHOT_URI), None, State())
    assert not hash_new_user_data(settings, None, State(recovery=RecoveryRecord(number=1)))


@pytest.mark.parametrize(
    ("host", "is_refused"),
    [
        ("agents.s3.eu-west-1.amazonaws.com", True),
        ("s3.eu-west-1.amazonaws.com", True),
        ("agents.s3-eu-west-1.amazonaws.com", True),
        ("agents.s3.dualstack.eu-west-1.amazonaws.com", True),
        ("us-east-1.s3-website-eu-west-1.amazonaws.com", True),
        ("agents.s3.cn-north-1.amazonaws.com.cn", True),
        ("s3.example.com", True),
        ("agents.s3.us-east-1.amazonaws.com", False),
        ("agents.s3-fips.US-EAST-1.amazonaws.com", False),
        ("agents.s3.amazonaws.com", False),
        ("s3-eu-west-1.s3.amazonaws.com", False),
        ("agents.s3.${REGION}.amazonaws.com", False),
        ("agents.s3-$region.amazonaws.com", False),
        ("agents.s3.dualstack.{{ v1.region }}.amazonaws.com", False),
        ("bucket.vpce-1a2b.s3.eu-west-1.vpce.amazonaws.com", False),
    ],
)
def test_s3_needs_the_internet_only_if_its_url_shows_another_region(host: str, *, is_refused: bool) -> None:
    document = f"#!/bin/sh\nwget https://{host}/agent.deb http://mirror.internal/key\n".encode()
    assert find_internet_dependency(document, "us-east-1") == (f"https://{host}" if is_refused else "")
