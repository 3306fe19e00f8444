"""Test the parsing of an event into a request. A single error message lists all problems."""

from __future__ import annotations

from typing import Any

import pytest

from etcd_resize.cloudformation import validators
from etcd_resize.cloudformation.properties import (
    CLUSTER_RESOURCE_TYPE,
    MEMBER_RESOURCE_TYPE,
    SETTINGS_RESOURCE_TYPE,
    ClusterProperties,
    Settings,
)
from etcd_resize.cloudformation.request import normalize_event, parse_request, parse_signing_time
from etcd_resize.cloudformation.schemas import PROPERTY_DEFAULTS
from etcd_resize.cloudformation.stored_settings import changes_settings
from etcd_resize.errors import InvalidRequest
from etcd_resize.instance.userdata import RENDERERS
from etcd_resize.model.etcd_options import ETCD_OPTIONS
from etcd_resize.model.identity import Identity
from etcd_resize.model.records import StoredSettings
from scripts.history import list_releases, read_release_files
from scripts.interface import files
from tests.support.fakes.builders import events
from tests.support.fakes.builders.events import build_cluster_properties, build_event, build_member_properties

IDENTITY = Identity("etcd", "etcd-2", "10.0.0.2")
DESIRED_MEMBER = "etcd-1@10.0.0.1/i-0123456789abcdef0"


def expect_refusal(resource: str, properties: dict[str, Any], action: str = "Create") -> str:
    """Assert that an event with these properties is refused, and return the error message."""
    with pytest.raises(InvalidRequest) as caught:
        parse_request(normalize_event(build_event(action, resource, properties)))
    return str(caught.value)


def parse_test_settings(**changes: str) -> Settings:
    properties = parse_request(
        build_event("Create", SETTINGS_RESOURCE_TYPE, events.SETTINGS | changes)
    ).properties
    assert isinstance(properties, Settings)
    return properties


def test_properties_are_parsed_into_types() -> None:
    properties = parse_test_settings(
        ClusterSize="3", ExistingEndpoints="http://10.0.0.1:2379, http://10.0.0.2:2379,"
    )
    assert (properties.size, properties.protect, properties.tls_settings) == (3, True, None)
    assert properties.endpoints == ("http://10.0.0.1:2379", "http://10.0.0.2:2379")


def test_instance_settings_are_passed_verbatim() -> None:
    assert dict(parse_test_settings(VolumeSize="30").instance_attributes)["VolumeSize"] == "30"


def test_empty_entries_of_conditional_members_are_ignored() -> None:
    properties = parse_request(
        build_event("Create", CLUSTER_RESOURCE_TYPE, build_cluster_properties([DESIRED_MEMBER, "", ""]))
    ).properties
    assert isinstance(properties, ClusterProperties)
    assert list(map(str, properties.members)) == [DESIRED_MEMBER]


@pytest.mark.parametrize(
    "members", [[], [""], "etcd-1", [DESIRED_MEMBER, "etcd-2"], [DESIRED_MEMBER, 7], ["etcd-1@10.0.0.1/"]]
)
def test_invalid_member_list_is_refused(members: Any) -> None:
    assert "must be a list of members like etcd-1@10.0.0.5/i-" in expect_refusal(
        CLUSTER_RESOURCE_TYPE, {**build_cluster_properties([]), "Members": members}
    )


def test_a_member_that_is_listed_twice_is_refused() -> None:
    assert "has the same member twice" in expect_refusal(
        CLUSTER_RESOURCE_TYPE, build_cluster_properties([DESIRED_MEMBER, DESIRED_MEMBER])
    )


def test_all_problems_are_listed_in_one_message() -> None:
    properties = events.SETTINGS | {"VolumeSize": "huge", "ProtectMachines": "yes"}
    del properties["ClusterName"]
    properties["Dialekt"] = properties.pop("Dialect")
    assert expect_refusal(SETTINGS_RESOURCE_TYPE, properties) == (
        "Custom::EtcdSettings: missing: ClusterName, Dialect; unknown: 'Dialekt' (Dialect?); VolumeSize 'huge' must be"
        " a whole number from 8 to 16384; ProtectMachines 'yes' must be true or false"
    )


@pytest.mark.parametrize("size", ["0", "8", "three", "2.5", "-1", "", "999999999999"])
def test_a_size_outside_one_to_seven_is_refused(size: str) -> None:
    message = expect_refusal(SETTINGS_RESOURCE_TYPE, events.SETTINGS | {"ClusterSize": size})
    assert message == f"Custom::EtcdSettings: ClusterSize {size!r} must be a whole number from 1 to 7"


@pytest.mark.parametrize(
    "endpoints",
    ["10.0.0.1:2379", "ftp://10.0.0.1:2379", "http://10.0.0.1", "http://a@10.0.0.1:2379", "http://10.0.0.1:2379/x",
     "http://10.0.0.1:99999", "http://[::1"],
)  # fmt: skip
def test_malformed_endpoint_is_refused(endpoints: str) -> None:
    message = expect_refusal(SETTINGS_RESOURCE_TYPE, events.SETTINGS | {"ExistingEndpoints": endpoints})
    assert message.endswith("must be client URLs like https://10.0.0.5:2379, with commas between them")


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"Name": "a/b"}, "Name 'a/b' must be up to 63 letters, digits, hyphens"),
        ({"Name": "x\nExecStart=/bin/sh"}, "Name 'x\\nExecStart=/bin/sh' must be up to 63 letters"),
        ({"Address": "10.0.0.300"}, "Address '10.0.0.300' must be an IPv4 address"),
        ({"Settings": "../other"}, "Settings '../other' must be the Ref of Custom::EtcdSettings"),
    ],
)
def test_invalid_member_property_is_named_in_error(change: dict[str, str], message: str) -> None:
    assert message in expect_refusal(MEMBER_RESOURCE_TYPE, build_member_properties(IDENTITY, **change))


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"ClusterName": "9lives"}, "ClusterName '9lives' must be a letter and up to 31"),
        ({"Dialect": "cloudinit"}, f"Dialect 'cloudinit' must be one of {', '.join(RENDERERS)}"),
        ({"EtcdVersion": "v3.6"}, "EtcdVersion 'v3.6' must be like 3.6.18, or 3.6.18#sha256="),
        ({"EtcdVersion": f"distribution#sha256={'5' * 64}"}, "must be like 3.6.18"),
        ({"ImageId": "debian"}, "ImageId 'debian' must be an image ID like"),
        ({"TimeoutSeconds": "900"}, "TimeoutSeconds '900' must be a whole number from 5 to 840"),
        ({"Tls": "yes"}, "Tls 'yes' must be on or off"),
        ({"ExistingTlsBucketKey": "no-slash"}, "'no-slash' must be an object in a bucket like bucket/key"),
        (
            {"Tls": "on", "ExistingEndpoints": "http://10.0.0.9:2379"},
            "ExistingEndpoints has 'http://10.0.0.9:2379', but Tls is on: set Tls=off",
        ),
        ({"ExistingEndpoints": "https://10.0.0.9:2379"}, ", but Tls is off: set Tls=on"),
        ({"RestoreFrom": "etcd/snapshots/now.db"}, "must be a snapshot like s3://bucket/key.db"),
        (
            {"RestoreFrom": "s3://bucket/key.db", "ExistingEndpoints": "http://10.0.0.9:2379"},
            "RestoreFrom is only for a new cluster",
        ),
        ({"EtcdUser": "root"}, "EtcdUser and EtcdPasswordSecret belong together: set both, or neither"),
        ({"EtcdPasswordSecret": "x"}, "EtcdUser and EtcdPasswordSecret belong together: set both, or neither"),
        ({"EtcdUser": "a:b", "EtcdPasswordSecret": "x"}, "EtcdUser 'a:b' must be up to 64 letters"),
        ({"HeartbeatMilliseconds": "300"}, "ElectionMilliseconds 1000 must be 5 times HeartbeatMilliseconds or more"),
        ({"ElectionMilliseconds": "50001"}, "'50001' must be a whole number from 50 to 50000"),
        ({"HeartbeatMilliseconds": "0"}, "HeartbeatMilliseconds '0' must be a whole number from 10 to 10000"),
        ({"QuotaBackendBytes": "99999999"}, "'99999999' must be a whole number from 100000000 to 8589934592"),
        ({"AutoCompactionRetention": "1d"}, "must be a time like 1h or 30m, a number of revisions, or 0"),
        ({"AutoCompactionRetention": "1000"}, "AutoCompactionRetention 1000 must have a unit"),
        ({"AutoCompactionMode": "revision"}, "AutoCompactionRetention 1h must be a number of revisions"),
        ({"AutoCompactionMode": "off"}, "AutoCompactionMode 'off' must be one of periodic, revision"),
    ],
)  # fmt: skip
def test_invalid_setting_is_named_in_error(change: dict[str, str], message: str) -> None:
    assert message in expect_refusal(SETTINGS_RESOURCE_TYPE, events.SETTINGS | change)


@pytest.mark.parametrize("resource", [SETTINGS_RESOURCE_TYPE, MEMBER_RESOURCE_TYPE, CLUSTER_RESOURCE_TYPE])
def test_non_string_properties_are_refused_without_crash(resource: str) -> None:
    properties = {
        SETTINGS_RESOURCE_TYPE: {**PROPERTY_DEFAULTS, **events.SETTINGS},
        MEMBER_RESOURCE_TYPE: build_member_properties(IDENTITY),
        CLUSTER_RESOURCE_TYPE: build_cluster_properties([DESIRED_MEMBER]),
    }
    assert expect_refusal(resource, {name: {"a": [1]} for name in properties[resource]}).startswith(
        f"{resource}: "
    )


def test_delete_ignores_invalid_properties() -> None:
    request = parse_request(
        build_event("Delete", MEMBER_RESOURCE_TYPE, {"Nonsense": "1"}, physical_id="made-up")
    )
    assert request.properties is None
    assert request.physical_id == "made-up"


def test_delete_keeps_physical_id() -> None:
    request = parse_request(
        build_event(
            "Delete", MEMBER_RESOURCE_TYPE, build_member_properties(IDENTITY), physical_id="etcd/old@10.0.0.9"
        )
    )
    assert request.physical_id == "etcd/old@10.0.0.9"
    assert request.previous_identity == Identity("etcd", "old", "10.0.0.9")


def test_unknown_resource_or_request_type_is_refused() -> None:
    assert "ResourceType 'Custom::Other' must be one of" in expect_refusal("Custom::Other", {})
    assert expect_refusal(MEMBER_RESOURCE_TYPE, {}, action="Grow") == (
        "these fields of the event are invalid: RequestType 'Grow' must be one of Create, Update, Delete"
    )


@pytest.mark.parametrize("version", list_releases(since="0.3.0"))
def test_properties_of_earlier_release_are_sufficient(version: str) -> None:
    """Users have templates with only these properties, so a new property needs a default in ``PROPERTY_DEFAULTS``."""
    release = read_release_files(version)
    named = {
        (resource["Type"], tuple(resource["Properties"].keys() - {"ServiceToken", "ServiceTimeout"}))
        for path in release
        if path.endswith(".yaml") and not path.startswith("scripts/")
        for resource in files.load_template(release, path)["Resources"].values()
        if resource["Type"] in {SETTINGS_RESOURCE_TYPE, MEMBER_RESOURCE_TYPE, CLUSTER_RESOURCE_TYPE}
    }
    properties = {
        SETTINGS_RESOURCE_TYPE: {**PROPERTY_DEFAULTS, **events.SETTINGS},
        MEMBER_RESOURCE_TYPE: build_member_properties(IDENTITY, Member=str(IDENTITY), Part="1", After=""),
        CLUSTER_RESOURCE_TYPE: {**PROPERTY_DEFAULTS, **build_cluster_properties([DESIRED_MEMBER])},
    }
    assert {resource for resource, _ in named} == {*properties}
    for resource, names in named:
        parse_request(build_event("Create", resource, {name: properties[resource][name] for name in names}))


def test_a_property_that_is_newer_than_its_resource_can_be_left_out() -> None:
    older = {name: value for name, value in events.SETTINGS.items() if name not in PROPERTY_DEFAULTS}
    assert parse_request(
        build_event("Create", SETTINGS_RESOURCE_TYPE, older)
    ).properties == parse_test_settings(Replacements="")


def test_valid_event_is_unchanged() -> None:
    sent = build_event("Create", MEMBER_RESOURCE_TYPE, build_member_properties(IDENTITY))
    assert normalize_event(sent) == sent


@pytest.mark.parametrize(
    "sent", [None, [], "x", {}, {"ResponseURL": 1}, {"ResponseURL": "http://127.0.0.1/"}]
)
def test_event_without_response_url_is_error(sent: object) -> None:
    with pytest.raises(InvalidRequest, match="the function cannot respond"):
        normalize_event(sent)


def test_malformed_envelope_is_answered_with_its_problems() -> None:
    sent = {**build_event("Create", MEMBER_RESOURCE_TYPE, {}), "StackId": 7, "RequestId": "x" * 1000}
    del sent["LogicalResourceId"]
    with pytest.raises(InvalidRequest) as caught:
        parse_request(normalize_event(sent))
    assert str(caught.value) == "these fields of the event are invalid: StackId; RequestId; LogicalResourceId"


@pytest.mark.parametrize("made_up", ["", "etcd-Member-ABC123", "a/b", "a/b@", "/b@c", "a/b@c/d", "a/@c"])
def test_foreign_physical_id_is_no_identity(made_up: str) -> None:
    assert Identity.parse(made_up) is None


@pytest.mark.parametrize(
    "changes",
    [
        {"AutoCompactionMode": "revision", "AutoCompactionRetention": "10000"},
        {"AutoCompactionRetention": "30m"},
        {"AutoCompactionRetention": "0"},
        {"HeartbeatMilliseconds": "10000", "ElectionMilliseconds": "50000"},
        {"QuotaBackendBytes": "8589934592"},
        {"MaxRequestBytes": "3145728"},
    ],
)
def test_etcd_setting_is_passed_verbatim(changes: dict[str, str]) -> None:
    tuning = dict(parse_test_settings(**changes).tuning)
    assert {tuning[ETCD_OPTIONS[name].variable] for name in changes} == set(changes.values())


def test_image_may_have_docker_scheme() -> None:
    name = f"quay.io/coreos/etcd@sha256:{'0' * 64}"
    # Release 0.3 accepted both forms.
    assert (
        validators.parse_container_image(f"docker://{name}") == validators.parse_container_image(name) == name
    )


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Date=20240101T000005Z&X-Amz-Expires=7200", 1_704_067_205),
        ("AWSAccessKeyId=key&Expires=1500007200&Signature=a%3D", 1_500_000_000),
        ("", 0),
        ("X-Amz-Date=20240101", 0),
        ("Expires=soon", 0),
        ("Expires=60", 0),
        pytest.param("Expires=" + "9" * 400, 0, id="overflow"),
    ],
)
def test_date_is_parsed_from_the_response_url(query: str, expected: int) -> None:
    assert parse_signing_time(f"https://127.0.0.1:9/response?{query}") == expected


@pytest.mark.parametrize(
    ("name", "value", "respelled", "other"),
    [
        ("EtcdVersion", "3.6.5", " v3.6.5", "3.6.6"),
        ("EtcdUser", "root", "root ", ""),
        ("Domain", "etcd.internal", "Etcd.Internal.", "no longer valid"),
        ("ExistingEndpoints", "http://a:1,http://b:1", "http://a:1/, http://b:1", " "),
    ],
)
def test_another_spelling_is_no_change_of_a_setting(
    name: str, value: str, respelled: str, other: str
) -> None:
    assert not changes_settings(StoredSettings("id", ((name, value),), ((name, respelled),)), name)
    assert changes_settings(StoredSettings("id", ((name, value),), ((name, other),)), name)
