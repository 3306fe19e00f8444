"""Test how ``etcd-resize repair`` restores the stored state, and the checks before ``etcd-resize delete``.

A rebuilt state must match the one that the function had stored.
"""

from __future__ import annotations

import io
import json
import shlex
from argparse import Namespace
from datetime import UTC, datetime
from io import StringIO
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest

from etcd_resize.cloudformation.request import parse_stored_settings
from etcd_resize.errors import Missing
from etcd_resize.model.membership import DesiredMember
from etcd_resize_cli import commands, release_files
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deployment.release_template import get_parameter_types
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair import last_snapshot, resource_inventory
from etcd_resize_cli.repair.object_versions import (
    ObjectHistory,
    ObjectVersion,
    find_untrusted_ca_versions,
    parse_object_histories,
)
from etcd_resize_cli.repair.state_rebuild import (
    InstanceAttributes,
    parse_certificate_serial,
    rebuild_member_record,
    rebuild_state,
)
from etcd_resize_cli.repair.state_repair import StoredState
from etcd_resize_cli.templates import TemplateEvaluator
from tests.support import events
from tests.support.fake_stack import FakeStack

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
    image = {"RootDeviceName": "/dev/xvda", "Architecture": "arm64"}
    stored_state = Mock(_settings_properties=build_deployed_template().evaluate_settings())
    stored_state._stack = Mock(id=events.STACK_ID, get_output=lambda _: "3.6.17")
    stored_state._account.client("ec2").describe_images.return_value = {"Images": [image]}
    stored_state._download_base_user_data.return_value = ()
    StoredState._rebuild_and_write_settings(stored_state)
    written = dict(stored_state._write_json.call_args.args[1]["properties"])
    assert "RestoreLeases" in stored_state._settings_properties.keys() - written.keys()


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


@pytest.fixture(autouse=True)
def _with_all_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource_inventory, "take_inventory", lambda *_: resource_inventory.Inventory())


def test_a_stack_whose_stored_state_is_missing_is_not_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    """CloudFormation would delete the functions and their key, even if the last snapshot fails."""
    failure = {"errorType": "Missing", "errorMessage": str(Missing("etcd/stacks/etcd/state.json"))}
    account = Mock()
    account.client().invoke.return_value = {
        "FunctionError": "Unhandled",
        "Payload": StringIO(json.dumps(failure)),
    }
    monkeypatch.setattr(
        commands, "get_cluster_stack", lambda *_: Stack("etcd", "arn", "CREATE_COMPLETE", {}, {})
    )
    with pytest.raises(
        CommandError, match=r"^nothing was deleted, .* etcd/stacks/etcd/state.json: run etcd-resize repair"
    ):
        commands.delete(account, "etcd", Namespace(without_snapshot=False, yes=True))


def test_stack_is_not_deleted_if_unmanaged_members_would_lose_quorum(monkeypatch: pytest.MonkeyPatch) -> None:
    """CloudFormation would delete everything except the cluster, which could then no longer be changed."""
    own, other = (
        {"name": f"{name}-1", "endpoint": f"http://{address}:2379", "healthy": True, "learner": False}
        for name, address in (("etcd", "10.0.0.1"), ("more", "10.0.0.2"))
    )
    health = {"has_quorum": True, "members": [own, other], "managed": [{"address": "10.0.0.1"}]}
    monkeypatch.setattr(
        commands, "get_cluster_stack", lambda *_: Stack("etcd", "arn", "CREATE_COMPLETE", {}, {})
    )
    monkeypatch.setattr(last_snapshot, "fetch_health_report", lambda *_: health)
    with pytest.raises(CommandError, match=r"^nothing was deleted, because more-1 would lose the quorum"):
        commands.delete(cast("Account", None), "etcd", Namespace(without_snapshot=False, yes=True))


def test_a_stack_whose_functions_have_no_access_to_etcd_is_not_deleted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A failed deletion removes the functions, so correcting the password afterwards would not help."""
    health = {"state": "degraded", "members": [], "problems": ["etcd does not accept the user resizer"]}
    monkeypatch.setattr(
        commands, "get_cluster_stack", lambda *_: Stack("etcd", "arn", "CREATE_COMPLETE", {}, {})
    )
    monkeypatch.setattr(last_snapshot, "fetch_health_report", lambda *_: health)
    with pytest.raises(CommandError, match=r"^nothing was deleted, .* etcd does not accept the user resizer"):
        commands.delete(cast("Account", None), "etcd", Namespace(without_snapshot=False, yes=True))


@pytest.mark.parametrize("options", [[], ["--stack", "orders"]])
def test_delete_prints_restore_command_for_newest_snapshot(
    options: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """After the stack is deleted, no command can find the snapshot."""
    snapshots = dict.fromkeys(("s3://b/old.db", "s3://b/my last.db"), "2026-12-22 10:00:00  1.0 MiB")
    parameters = {"ClusterSize": "5", "VolumeSize": "20", "Members": "green", "SnapshotRate": "rate(2 hours)"}
    stack = Stack("orders", "arn", "CREATE_COMPLETE", parameters, {})
    monkeypatch.setattr(commands, "get_cluster_stack", lambda *_: stack)
    monkeypatch.setattr(last_snapshot, "fetch_health_report", lambda *_: {"state": "healthy", "members": []})
    monkeypatch.setattr(commands.members, "list_snapshots", lambda *_: snapshots)
    monkeypatch.setattr(commands.service_roles, "choose_role_argument_for_stack_deletion", lambda *_: {})
    watcher = SimpleNamespace(wait_for_completion=lambda: "DELETE_COMPLETE")
    monkeypatch.setattr(commands, "StackWatcher", lambda *_: watcher)
    account = SimpleNamespace(client=lambda _: SimpleNamespace(delete_stack=lambda **_: None))
    arguments = build_parser().parse_args(["delete", "--yes", *options])
    assert commands.delete(cast("Account", account), "orders", arguments) == 0
    command = shlex.split(capsys.readouterr().out.splitlines()[-1])
    assert command[:-2] == ["etcd-resize", *options, "restore", "s3://b/my last.db"]
    assert {*command[-2:]} == {"ClusterSize=5", "SnapshotRate=rate(2 hours)"}


def test_delete_promises_no_snapshot_of_a_stack_that_was_never_created(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(
        commands, "get_cluster_stack", lambda *_: Stack("etcd", "arn", "ROLLBACK_COMPLETE", {}, {})
    )
    monkeypatch.setattr(last_snapshot, "fetch_health_report", lambda *_: {})
    monkeypatch.setattr("sys.stdin", io.StringIO("no\n"))
    with pytest.raises(CommandError, match="nothing was deleted"):
        commands.delete(cast("Account", None), "etcd", build_parser().parse_args(["delete"]))
    assert "snapshot" not in capsys.readouterr().out


def get_identities(members: Any) -> list[Any]:
    return [member.identity for member in members]


def test_desired_member_round_trips_through_its_text_form() -> None:
    text = "etcd-1@10.0.0.5/i-0123456789abcdef0"
    assert str(DesiredMember.parse(text)) == text
