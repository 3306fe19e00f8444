"""Test which changes of the members' parameters replace members, and which must name them."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize.cloudformation.member_spec import predict_etcd_version
from etcd_resize.cloudformation.properties import Settings
from etcd_resize.cloudformation.stored_settings import parse_stored_settings
from etcd_resize.etcd import releases
from etcd_resize.model.aws.instances import InstanceSize
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.records import ManagedMember, State
from etcd_resize.planning.replacement.member_changes import (
    COMPARED_PROPERTIES,
    MemberChanges,
    MemberUpdate,
    RunningMember,
    list_staying_members,
    plan_member_changes,
)
from etcd_resize_cli import release_files
from etcd_resize_cli.deployment.release_template import evaluate_settings_properties
from tests.support.checkout.templates import TEMPLATE_DEFAULTS
from tests.support.fakes.builders import events

BASE = {"Domain": "etcd.internal", "EtcdVersion": "3.6.17"}
DOCUMENT = "I2Nsb3VkLWNvbmZpZwp0aW1lem9uZTogVVRDCg=="
OFFICIAL_CHECKSUM = releases.ARCHIVE_CHECKSUMS["3.6.17"]["arm64"]


def build_mirror(version: str, checksum: str = "a" * 64, host: str = "mirror.example.com") -> dict[str, str]:
    return {"EtcdVersion": "", "EtcdRelease": f"https://{host}/etcd-{version}-linux.tar.gz#sha256={checksum}"}


def build_image(version: str, digit: str) -> dict[str, str]:
    image = f"mirror.example.com/etcd:{version}@sha256:{digit * 64}"
    return {"Dialect": "ignition", "EtcdVersion": "", "EtcdImage": image}


def parse(properties: dict[str, str]) -> Settings:
    return parse_stored_settings(events.SETTINGS | BASE | properties)


def launch_member(properties: dict[str, str], number: int = 1) -> RunningMember:
    """Return a member that was launched with these properties, and has not been changed since."""
    settings = parse(properties)
    version = predict_etcd_version(settings, "3.6.17")
    values = {**dict(settings.launch_settings), "EtcdVersion": version or releases.DISTRIBUTION}
    size = InstanceSize(values["InstanceType"], settings.volume_gib)
    return RunningMember(number, f"etcd-{number}", f"i-{number}", values, size=size, version=version)


def describe_update(before: dict[str, str], changes: dict[str, str]) -> MemberUpdate:
    after = parse(before | changes)
    version = predict_etcd_version(after, "3.6.17")
    return MemberUpdate(dict(parse(before).launch_settings), dict(after.launch_settings), version)


def plan(before: dict[str, str], changes: dict[str, str], *members: RunningMember) -> MemberChanges:
    return plan_member_changes(describe_update(before, changes), members or [launch_member(before)])


@pytest.mark.parametrize(
    ("before", "changes"),
    [
        ({}, {"InstanceType": "t4g.medium"}),
        ({}, {"InstanceType": "r7g.medium"}),
        ({}, {"VolumeSize": "21"}),
        ({"VolumeSize": "90"}, {"VolumeSize": "100"}),
        ({}, {"QuotaBackendBytes": "3221225472"}),
        ({}, {"MaxRequestBytes": "3145728"}),
        ({}, {"Prometheus": "on"}),
        ({}, {"EtcdVersion": "3.6.18"}),
        ({}, {"EtcdVersion": "3.7.5"}),
        ({}, build_mirror("v3.6.18")),
        (build_mirror("v3.6.17"), {"EtcdRelease": ""}),
        ({}, {"EtcdVersion": "", "VolumeSize": "40"}),
        ({"EtcdVersion": ""}, {"VolumeSize": "40"}),
        (build_image("v3.6.17", "a"), build_image("v3.6.18", "b")),
        ({"EtcdVersion": "distribution"}, {"VolumeSize": "40"}),
        (build_mirror("custom"), {"VolumeSize": "40"}),
        ({}, {"VolumeSize": "40", "ImageId": "ami-0aaaaaaaaaaaaaaaa"}),
    ],
)
def test_larger_or_newer_value_replaces_the_member(before: dict[str, str], changes: dict[str, str]) -> None:
    result = plan(before, changes)

    assert (len(result.replaced), result.objections) == (1, ())


@pytest.mark.parametrize(
    ("before", "changes", "objection"),
    [
        ({}, {"InstanceType": "t4g.micro"}, "InstanceType=t4g.small to t4g.micro"),
        ({}, {"InstanceType": "c7g.medium"}, "to c7g.medium"),
        ({}, {"InstanceType": "t3.large"}, "to t3.large"),
        ({}, {"InstanceType": "im4gn.large"}, "to im4gn.large"),
        ({"InstanceType": "im4gn.large"}, {"InstanceType": "m7g.large"}, "to m7g.large"),
        ({"InstanceType": "m9q.medium"}, {"InstanceType": "m9q.large"}, "to m9q.large"),
        ({}, {"VolumeSize": "19"}, "VolumeSize=20 to 19"),
        ({}, {"QuotaBackendBytes": "1073741824"}, "to 1073741824"),
        ({"MaxRequestBytes": "3145728"}, {"MaxRequestBytes": "1572864"}, "to 1572864"),
        ({}, {"AutoCompactionRetention": "8h"}, "AutoCompactionRetention=1h to 8h"),
        ({}, {"ElectionMilliseconds": "2000"}, "to 2000"),
        ({}, {"EtcdOptions": "max-txn-ops=256"}, 'EtcdOptions="" to max-txn-ops=256'),
        ({}, {"ClientCertAuth": "off"}, "ClientCertAuth=on to off"),
        ({}, {"BaseUserData": DOCUMENT}, "another BaseUserData"),
        ({}, {"Dialect": "ignition"}, "to ignition"),
        ({"EtcdVersion": "3.6.18"}, {"EtcdVersion": "3.6.17"}, "etcd 3.6.18 to 3.6.17"),
        ({}, {"EtcdVersion": "distribution"}, "not known to be newer"),
        ({}, build_mirror("custom"), "not known to be newer"),
        ({}, build_mirror("v3.6.17"), "another build"),
        (build_mirror("v3.6.17"), {"EtcdRelease": "", "EtcdVersion": "3.6.17"}, "another build"),
        (build_image("v3.6.18", "a"), build_image("v3.6.17", "b"), "etcd 3.6.18 to 3.6.17"),
        ({"Prometheus": "on"}, {"Prometheus": "off", "VolumeSize": "40"}, "Prometheus=on to off"),
        ({"Domain": ""}, {"VolumeSize": "40"}, "only by address"),
        ({}, {"Domain": "other.internal", "VolumeSize": "40"}, "only by address"),
        ({"ExistingEndpoints": "http://10.0.0.5:2379"}, {"VolumeSize": "40"}, "only by address"),
    ],
)
def test_any_other_change_must_name_the_member(
    before: dict[str, str], changes: dict[str, str], objection: str
) -> None:
    (text,) = plan(before, changes).objections

    assert objection in text
    assert "mirror.example.com" not in text


@pytest.mark.parametrize(
    ("before", "changes"),
    [
        ({}, {"TimeoutSeconds": "70"}),
        ({}, {"ImageId": "ami-0aaaaaaaaaaaaaaaa"}),
        ({}, {"Domain": "other.internal"}),
        ({}, {"InstanceType": " t4g.small "}),
        ({}, {"AutoCompactionRetention": ""}),
        ({}, {"AutoCompactionRetention": "60m"}),
        ({}, {"EtcdVersion": ""}),
        ({"EtcdVersion": ""}, {"EtcdVersion": "3.6.18"}),
        ({"Prometheus": "on"}, {"Prometheus": "off"}),
        ({}, build_mirror("custom", OFFICIAL_CHECKSUM)),
        (build_mirror("v3.6.17"), build_mirror("custom", host="other.example.com")),
    ],
)
def test_change_without_an_effect_leaves_the_member_alone(
    before: dict[str, str], changes: dict[str, str]
) -> None:
    result = plan(before, changes)

    assert (result.replaced, result.objections) == ((), ())


def test_only_the_members_that_lack_a_changed_value_are_replaced() -> None:
    outdated = launch_member({"VolumeSize": "40", "EtcdOptions": "max-txn-ops=256"}, 1)
    enlarged_by_hand = replace(launch_member({}, 2), size=InstanceSize("t4g.small", 40))
    lacking = launch_member({}, 3)

    result = plan({}, {"VolumeSize": "40"}, outdated, enlarged_by_hand, lacking)

    assert (result.replaced, result.objections) == ((lacking,), ())


def test_pin_upgrades_a_member_that_is_behind_the_empty_version() -> None:
    result = plan({"EtcdVersion": ""}, {"EtcdVersion": "3.6.18"}, launch_member({}))

    assert (len(result.replaced), result.objections) == (1, ())


@pytest.mark.parametrize(
    ("before", "facts", "objection"),
    [
        ({}, {"size": InstanceSize("t4g.large", 20)}, "InstanceType=t4g.large to t4g.small"),
        ({}, {"size": InstanceSize("t4g.small", 60)}, "VolumeSize=60 to 20"),
        ({}, {"size": None}, "enlarged by hand"),
        ({}, {"version": "3.6.18"}, "etcd 3.6.18 to 3.6.17"),
        ({}, {"may_have_diverged": True}, "writes that the cluster lacks"),
        ({"EtcdVersion": "3.7.5"}, {}, "a minor version that this update has not set"),
        ({"EtcdVersion": "3.7.5"}, {"version": ""}, "a minor version that this update has not set"),
        ({"HeartbeatMilliseconds": "200"}, {}, "HeartbeatMilliseconds=100 to 200"),
    ],
)
def test_replacement_takes_nothing_that_the_update_does_not_mention(
    before: dict[str, str], facts: dict[str, object], objection: str
) -> None:
    member = replace(launch_member({}), **facts)  # type: ignore[arg-type]

    (text,) = plan(before, {"MaxRequestBytes": "3145728"}, member).objections

    assert objection in text


def test_newer_patch_that_has_been_waiting_may_take_effect() -> None:
    assert not plan({"EtcdVersion": "3.6.18"}, {"VolumeSize": "40"}, launch_member({})).objections


def test_terminated_member_is_compared_by_its_launch_settings() -> None:
    terminated = replace(launch_member({"InstanceType": "t4g.large"}), size=InstanceSize(), version="")

    assert not plan({"InstanceType": "t4g.large"}, {"VolumeSize": "40"}, terminated).objections
    assert plan({}, {"VolumeSize": "40"}, terminated).objections


def test_value_that_was_not_recorded_is_unknown() -> None:
    member = replace(launch_member({}), size=InstanceSize())
    recorded = {name: value for name, value in member.launch_settings.items() if name != "InstanceType"}

    (text,) = plan({}, {"VolumeSize": "40"}, replace(member, launch_settings=recorded)).objections

    assert "InstanceType=(unknown)" in text


def test_unresolvable_names_need_named_members() -> None:
    update = replace(describe_update({}, {"VolumeSize": "40"}), are_names_unresolvable=True)

    assert plan_member_changes(update, [launch_member({})]).objections


def test_volume_is_never_smaller_than_the_image() -> None:
    member = replace(launch_member({}), size=InstanceSize("t4g.small", 30))
    update = replace(describe_update({}, {"VolumeSize": "25"}), image_gib=30)

    assert not plan_member_changes(update, [member]).replaced


def test_member_that_a_rollback_has_stranded_is_replaced_although_it_has_the_value() -> None:
    entries = tuple(f"etcd-{number}@10.0.0.{number}/i-{number:017x}" for number in (1, 2, 3, 4))
    stranded = f"etcd-2@10.0.0.9/i-{9:017x}"
    upgraded = tuple(launch_member({"EtcdVersion": "3.7.5"}).launch_settings.items())
    managed = tuple(
        ManagedMember(desired, settings=upgraded)
        for desired in map(DesiredMember.parse, (entries[0], stranded))
        if desired
    )
    update = describe_update({}, {"EtcdVersion": "3.7.5"})

    staying = list_staying_members(
        State(reconciled_member_lists=(entries,), members=managed), 3, update.before
    )
    result = plan_member_changes(update, [replace(member, size=InstanceSize()) for member in staying])

    assert [member.number for member in result.replaced] == [2, 3]
    assert not result.objections
    assert not plan_member_changes(describe_update({}, {}), staying).replaced


def test_effective_defaults_of_the_members_parameters_stay() -> None:
    """A changed default would reach each stack whose Terraform configuration or parent omits the parameter."""
    parameters = TEMPLATE_DEFAULTS | {"VpcId": "vpc-1", "SubnetIds": "subnet-1"}
    properties = evaluate_settings_properties(release_files.load_template(), "etcd", parameters)
    settings = dict(parse_stored_settings({**properties, "ImageId": events.IMAGE_ID}).launch_settings)

    names = (*COMPARED_PROPERTIES, "EtcdVersion", "EtcdRelease", "EtcdImage")
    assert {name: settings.get(name, "") for name in names} == {
        "InstanceType": "t4g.small",
        "VolumeSize": "20",
        "Dialect": "cloud-init",
        "BaseUserData": "",
        "EtcdVersion": "",
        "EtcdRelease": "",
        "EtcdImage": "",
        "AutoCompactionMode": "periodic",
        "AutoCompactionRetention": "1h",
        "QuotaBackendBytes": "2147483648",
        "HeartbeatMilliseconds": "100",
        "ElectionMilliseconds": "1000",
        "MaxRequestBytes": "1572864",
        "EtcdOptions": "",
        "ClientCertAuth": "on",
        "Prometheus": "off",
    }
