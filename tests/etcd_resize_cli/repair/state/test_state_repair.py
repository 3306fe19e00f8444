"""Test how ``etcd-resize repair`` restores the stored state.

A rebuilt state must match the one that the function had stored.
"""

from __future__ import annotations

import io
import json
from datetime import UTC, datetime
from typing import Any
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError

from etcd_resize.cloudformation.stored_settings import parse_stored_settings
from etcd_resize.model.certificates.certificate_fields import parse_certificate_serial
from etcd_resize.model.identity import DesiredMember
from etcd_resize.model.instance_status import InstanceStatus
from etcd_resize.model.maintenance import log_keys
from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.deployment.release_template import get_parameter_types
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.state.ca_trust import CaTrust
from etcd_resize_cli.repair.state.object_versions import (
    ObjectHistory,
    ObjectVersion,
    find_untrusted_ca_versions,
    parse_object_histories,
)
from etcd_resize_cli.repair.state.state_bucket import StateBucket
from etcd_resize_cli.repair.state.state_rebuild import (
    InstanceAttributes,
    rebuild_member_record,
    rebuild_state,
)
from etcd_resize_cli.repair.state.state_repair import StoredState
from etcd_resize_cli.repair.state.state_writer import StateWriter
from etcd_resize_cli.templates import TemplateEvaluator
from tests.support.account.fake_account import FakeAccount
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.stack import FakeStack

CA_OBJECT_KEY = "etcd/pki/authority"


def build_timestamp(minute: int) -> datetime:
    return datetime(2026, 12, 1, 12, minute, tzinfo=UTC)


def test_deleted_object_is_restored_by_removing_all_its_delete_markers() -> None:
    versions = [{"Key": CA_OBJECT_KEY, "VersionId": "a", "LastModified": build_timestamp(1)}]
    markers = [
        {"Key": CA_OBJECT_KEY, "VersionId": "c", "IsLatest": True},
        {"Key": CA_OBJECT_KEY, "VersionId": "b", "IsLatest": False},
        {"Key": "etcd/gone", "VersionId": "d", "IsLatest": True},
    ]
    objects = parse_object_histories([{"Versions": versions, "DeleteMarkers": markers}])
    assert objects[CA_OBJECT_KEY].can_be_undeleted
    assert objects[CA_OBJECT_KEY].delete_markers == ["c", "b"]
    assert not objects["etcd/gone"].can_be_undeleted


@pytest.mark.parametrize(
    ("signed", "trusted", "unused"),
    [
        # The function has since signed with the wrong CA.
        ([(build_timestamp(6), {"B"}), (build_timestamp(1), {"A"})], {"A"}, ["b"]),
        ([(build_timestamp(1), {"A"})], {"A"}, ["b"]),
        (
            [(build_timestamp(6), {"A", "B"}), (build_timestamp(1), {"A"})],
            {"A"},
            [],
        ),  # A CA rotation is in progress.
        ([(build_timestamp(6), {"B"}), (build_timestamp(1), {"A"})], set(), []),  # No member responds.
        ([], {"A"}, []),
        (
            [(build_timestamp(0).replace(hour=11), {"A"})],
            {"A"},
            [],
        ),  # The trusted version has expired, so none would be left.
    ],
)
def test_newer_ca_is_discarded_only_if_no_member_trusts_it(
    signed: list[tuple[datetime, set[str]]], trusted: set[str], unused: list[str]
) -> None:
    history = ObjectHistory(
        CA_OBJECT_KEY, [ObjectVersion("b", build_timestamp(5)), ObjectVersion("a", build_timestamp(0))]
    )
    assert [candidate.id for candidate in find_untrusted_ca_versions(history, signed, trusted)] == unused


def build_deployed_template(**parameters: str) -> TemplateEvaluator:
    """Return this release's template as it would be deployed with these parameters."""
    body = release_files.load_template()
    defaults = {name: str(body["Parameters"][name].get("Default", "")) for name in get_parameter_types()}
    stack = {"AWS::StackName": "etcd", "AWS::Region": "eu-west-1", "Provider.Arn": events.FUNCTION_ARN}
    return TemplateEvaluator(body, {**defaults, "ImageId": events.IMAGE_ID, **stack, **parameters})


def test_settings_are_rebuilt_from_template_and_stack_parameters() -> None:
    properties = build_deployed_template(
        PrometheusSecurityGroupId="sg-0123456789abcdef0", ClusterSize="3"
    ).evaluate_settings()
    settings = parse_stored_settings(properties)
    assert (settings.cluster, settings.size, settings.prometheus) == ("etcd", 3, True)
    assert settings.domain == "etcd.internal"
    assert properties["ServiceToken"] == events.FUNCTION_ARN
    assert all(isinstance(value, str) for value in properties.values())


def test_rebuilt_settings_omit_the_defaults_that_the_function_omits() -> None:
    """Otherwise, the function would not recognize a rollback to these settings."""
    stored_state = Mock(_cluster=Mock(settings_properties=build_deployed_template().evaluate_settings()))
    stored_state._stack = Mock(id=events.STACK_ID, outputs={"EtcdVersion": "3.6.17"})
    stored_state._account = FakeAccount().connect()
    stored_state._download_base_user_data.return_value = ()
    StateWriter.rebuild_and_write_settings(stored_state)
    written = dict(stored_state._objects.write_json.call_args.args[1]["properties"])
    assert "RestoreLeases" in stored_state._cluster.settings_properties.keys() - written.keys()


def test_rebuilt_member_records_and_state_match_the_originals() -> None:
    stack = FakeStack(settings={"Tls": "on"})
    stack.resize(2)
    services, before = stack.create_services(), stack.bucket.states[events.STATE_PREFIX][0]
    settings = parse_stored_settings(dict(stack.bucket.kept_settings[events.STATE_PREFIX].properties))
    records = {}
    for member in before.members:
        stored_record = services.state_store.read_member_record(member.identity)
        assert stored_record
        stored_response = dict(stored_record.response)
        instance = InstanceAttributes(
            stored_response["ImageId"],
            stored_response["InstanceType"],
            stored_response["RootDevice"],
            20,
            "required",
            stored_response["UserData"],
            protected=True,
        )
        rebuilt = rebuild_member_record(member.name, instance, settings, "")
        assert dict(rebuilt.response) == stored_response
        tuned = {"QuotaBackendBytes", "HeartbeatMilliseconds", "ImageId"}
        assert {setting for setting in stored_record.settings if setting[0] in tuned} <= {*rebuilt.settings}
        records[member.desired] = rebuilt.settings
    statuses = services.proxy.get_instance_statuses(get_identities(before.members))
    serials = {
        member.desired: parse_certificate_serial(statuses[member.identity].certificate)
        for member in before.members
    }
    view = services.proxy.connect(before.endpoints, None, None).view()
    rebuilt_state = rebuild_state(before.stack_id, [*records], records, [*records], serials, view)
    assert (rebuilt_state.cluster_id, rebuilt_state.reconciled_member_lists, rebuilt_state.response) == (
        before.cluster_id,
        before.reconciled_member_lists,
        before.response,
    )
    for new, old in zip(rebuilt_state.members, before.members, strict=True):
        assert (new.desired, new.protected, new.quota) == (old.desired, old.protected, old.quota)
        assert [serial_number for serial_number, _ in new.certificates] == [
            serial_number for serial_number, _ in old.certificates
        ]


def get_identities(members: Any) -> list[Any]:
    return [member.identity for member in members]


def test_desired_member_round_trips_through_its_text_form() -> None:
    text = "etcd-1@10.0.0.5/i-0123456789abcdef0"
    assert str(DesiredMember.parse(text)) == text


# Test that the repairs of the stored state overwrite nothing that has changed, and say what has failed.


STACK = Stack("etcd", "arn", "UPDATE_COMPLETE", {"Tls": "off"}, {"SnapshotsBucket": "bucket"})
STATE_KEY, SETTINGS_KEY = "etcd/stacks/etcd/state.json", "etcd/stacks/etcd/settings.json"


def create_stored_state(versions: dict[str, list[str]]) -> tuple[StoredState, FakeAccount]:
    """Return the stored state in a bucket that has these version IDs for each key, and the account."""
    account, now = FakeAccount(), datetime.now(UTC)
    listed = [
        {"Key": key, "VersionId": version, "ETag": f"etag-{version}", "LastModified": now}
        for key, key_versions in versions.items()
        for version in key_versions
    ]
    account.responses["list_object_versions"] = {"Versions": listed}
    account.responses["get_object"] = lambda _: {"Body": io.BytesIO(json.dumps({}).encode())}
    stored_state = StoredState(account.connect(), STACK)
    stored_state._cluster.desired_members = ()
    stored_state._writer.valid_state_version_id = "old"
    return stored_state, account


def test_state_is_written_only_if_it_is_unchanged_since_the_plan() -> None:
    stored_state, account = create_stored_state({STATE_KEY: ["new", "old"], SETTINGS_KEY: ["only"]})
    (repair,) = stored_state.plan_repairs()
    account.responses["put_object"] = ClientError({"Error": {"Code": "PreconditionFailed"}}, "PutObject")
    repair.perform()  # The object has the intended content, so only the response to the first attempt was lost.
    account.responses["get_object"] = lambda query: {
        "Body": io.BytesIO(b"{}" if "VersionId" in query else b"rival")
    }
    with pytest.raises(CommandError, match=r"state\.json has changed in the meantime"):
        repair.perform()
    assert account.list_requests("put_object")[-1]["IfMatch"] == "etag-new"


def test_missing_object_is_written_only_if_it_is_still_missing() -> None:
    stored_state, account = create_stored_state({STATE_KEY: ["old"]})
    assert len([*stored_state.plan_repairs()]) == 1
    stored_state._objects.write_json(SETTINGS_KEY, {})
    assert account.list_requests("put_object")[-1]["IfNoneMatch"] == "*"


def test_failure_to_delete_an_untrusted_authority_is_not_called_an_undeletion(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    stored_state, account = create_stored_state(
        {STATE_KEY: ["old"], SETTINGS_KEY: ["only"], "etcd/pki/authority": ["a"]}
    )
    monkeypatch.setattr(stored_state.trust, "find_untrusted_ca_version_ids", lambda: ["a"])
    errors: list[dict[str, Any]] = [{"Key": "etcd/pki/authority", "Code": "AccessDenied"}]
    account.responses["delete_objects"] = {"Errors": errors}
    (repair,) = stored_state.plan_repairs()
    with pytest.raises(CommandError, match=r"^cannot delete a version of etcd/pki/authority: AccessDenied$"):
        repair.perform()


# Test that a repair does not mistake expired objects for deleted state.


@pytest.mark.parametrize(
    ("key", "is_undeleted"),
    [
        ("etcd/restore/write-check", False),
        ("etcd/restore/0123-auto/snapshot.db", False),
        ("etcd/stacks/restore/state.json", True),
    ],
)
def test_temporary_objects_of_a_restore_are_not_undeleted(key: str, *, is_undeleted: bool) -> None:
    stack = Stack("restore", "arn", "UPDATE_COMPLETE", {}, {"SnapshotsBucket": "bucket"})
    assert (
        StateBucket(FakeAccount().connect(), stack).should_undelete(ObjectHistory(key, is_deleted=True))
        == is_undeleted
    )


@pytest.mark.parametrize("folder", [log_keys.REQUESTED_LOG_FOLDER, log_keys.SAVED_LOG_FOLDER])
@pytest.mark.parametrize("cluster", ["etcd", "logs"])
def test_logs_of_members_are_outside_the_objects_that_a_repair_examines(
    account: FakeAccount, folder: str, cluster: str
) -> None:
    stack = Stack("etcd", "arn", "UPDATE_COMPLETE", {"ClusterName": cluster}, {"SnapshotsBucket": "bucket"})
    assert StateBucket(account.connect(), stack).object_histories == {}
    key = log_keys.format_member_prefix(folder, cluster, f"{cluster}-1")
    assert not key.startswith(account.list_requests("list_object_versions")[-1]["Prefix"])


@pytest.mark.parametrize(
    ("name", "age_days", "is_other_deleted", "is_undeleted"),
    [
        ("20261201T120000Z-r1-etcd-1.db", 1, True, True),
        ("20261201T120000Z-r1-etcd-1.db", 1, False, False),
        ("20261201T120000Z-r1-etcd-1.db", 8, True, False),
        ("last-20261201T120000Z-r1-etcd-1.db", 8, True, True),
    ],
    ids=["all deleted", "one deleted", "expired", "last snapshot"],
)
def test_snapshot_is_undeleted_only_if_all_are_deleted_and_it_has_not_expired(
    account: FakeAccount, name: str, age_days: int, *, is_other_deleted: bool, is_undeleted: bool
) -> None:
    key, other_key = f"etcd/snapshots/{name}", "etcd/snapshots/other.db"
    written_at = datetime.fromtimestamp(account.clock.now - age_days * 86400, UTC)
    account.responses["list_object_versions"] = {
        "Versions": [
            {"Key": listed, "VersionId": "a", "LastModified": written_at} for listed in (key, other_key)
        ],
        "DeleteMarkers": [
            {"Key": deleted, "VersionId": "b", "IsLatest": True}
            for deleted in (key, *[other_key] * is_other_deleted)
        ],
    }
    stack = Stack(
        "etcd", "arn", "UPDATE_COMPLETE", {"SnapshotRetentionDays": "7"}, {"SnapshotsBucket": "bucket"}
    )
    bucket = StateBucket(account.connect(), stack)
    assert bucket.should_undelete(bucket.object_histories[key]) == is_undeleted


def test_undeletion_deletes_the_delete_markers_and_no_version(account: FakeAccount) -> None:
    account.responses["delete_objects"] = {}
    history = ObjectHistory(STATE_KEY, is_deleted=True, delete_markers=["c", "b"])
    StateBucket(account.connect(), STACK).undelete_objects([history])
    (request,) = account.list_requests("delete_objects")
    assert request["Delete"]["Objects"] == [{"Key": STATE_KEY, "VersionId": marker} for marker in "cb"]


def test_denied_write_is_not_mistaken_for_a_conflict() -> None:
    stored_state, account = create_stored_state({STATE_KEY: ["new", "old"], SETTINGS_KEY: ["only"]})
    (repair,) = stored_state.plan_repairs()
    account.responses["put_object"] = ClientError({"Error": {"Code": "AccessDenied"}}, "PutObject")
    with pytest.raises(ClientError, match="AccessDenied"):
        repair.perform()


@pytest.mark.parametrize(("trusted", "is_trusted"), [("AAAA", True), ("BBBB", False), ("", True)])
def test_certificate_of_the_functions_is_distrusted_only_if_the_members_report_other_authorities(
    trusted: str, *, is_trusted: bool
) -> None:
    pem = "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n"
    objects = Mock(iter_json_versions=lambda _: [(None, {"authority": pem.format("AAAA")})])
    cluster = Mock(instance_statuses={"etcd-1": InstanceStatus(authorities=trusted and pem.format(trusted))})
    assert CaTrust(STACK, objects, cluster).is_function_certificate_trusted() == is_trusted
