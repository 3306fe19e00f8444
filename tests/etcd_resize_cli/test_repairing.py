"""What ``etcd-resize repair`` decides, and that the state that it makes anew is the one that the function had."""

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

from etcd_resize.cloudformation.request import settings_of
from etcd_resize.errors import Missing
from etcd_resize.model.membership import DesiredMember
from etcd_resize_cli import commands, files
from etcd_resize_cli.__main__ import parser
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deployment.documents import declared
from etcd_resize_cli.problem import Failed
from etcd_resize_cli.repair import last_snapshot, parts
from etcd_resize_cli.repair.histories import History, Version, histories, wrong_authorities
from etcd_resize_cli.repair.rebuilding import Instance, record, serial, state
from etcd_resize_cli.templates import Template
from tests.support import events
from tests.support.fake_stack import FakeStack

KEY = "etcd/pki/authority"


def at(minute: int) -> datetime:
    return datetime(2026, 12, 1, 12, minute, tzinfo=UTC)


def test_a_deleted_object_comes_back_with_all_its_delete_markers_gone() -> None:
    versions = [{"Key": KEY, "VersionId": "a", "LastModified": at(1)}]
    markers = [
        {"Key": KEY, "VersionId": "c", "IsLatest": True},
        {"Key": KEY, "VersionId": "b", "IsLatest": False},
        {"Key": "etcd/gone", "VersionId": "d", "IsLatest": True},
    ]
    objects = histories([{"Versions": versions, "DeleteMarkers": markers}])
    assert objects[KEY].can_be_undeleted
    assert objects[KEY].markers == ["c", "b"]
    assert not objects["etcd/gone"].can_be_undeleted


@pytest.mark.parametrize(
    ("signed", "trusted", "unused"),
    [
        ([(at(6), {"B"}), (at(1), {"A"})], {"A"}, ["b"]),  # the function has signed with the wrong one since
        ([(at(1), {"A"})], {"A"}, ["b"]),
        ([(at(6), {"A", "B"}), (at(1), {"A"})], {"A"}, []),  # the cluster goes over from one to the other
        ([(at(6), {"B"}), (at(1), {"A"})], set(), []),  # no member answers
        ([], {"A"}, []),
    ],
)
def test_a_newer_authority_is_wrong_only_if_no_member_trusts_it(
    signed: list[tuple[datetime, set[str]]], trusted: set[str], unused: list[str]
) -> None:
    history = History(KEY, [Version("b", at(5)), Version("a", at(0))])
    assert [candidate.id for candidate in wrong_authorities(history, signed, trusted)] == unused


def deployed(**parameters: str) -> Template:
    """This release's template, as it is deployed with these parameters."""
    body = files.template()
    defaults = {name: str(body["Parameters"][name].get("Default", "")) for name in declared()}
    stack = {"AWS::StackName": "etcd", "AWS::Region": "eu-west-1", "Provider.Arn": events.FUNCTION}
    return Template(body, {**defaults, "ImageId": events.IMAGE, **stack, **parameters})


def test_the_settings_are_made_of_the_template_and_the_parameters_of_the_stack() -> None:
    properties = deployed(PrometheusSecurityGroupId="sg-0123456789abcdef0", ClusterSize="3").settings()
    settings = settings_of(properties)
    assert (settings.cluster, settings.size, settings.prometheus) == ("etcd", 3, True)
    assert settings.domain == "etcd.internal"
    assert properties["ServiceToken"] == events.FUNCTION
    assert all(isinstance(value, str) for value in properties.values())


def test_the_record_and_the_state_that_are_made_anew_are_those_that_were_lost() -> None:
    world = FakeStack(settings={"Tls": "on"})
    world.resize(2)
    services, before = world.services(), world.bucket.states[events.PREFIX][0]
    settings = settings_of(dict(world.bucket.kept_settings[events.PREFIX].properties))
    records = {}
    for member in before.members:
        known_as = services.state_store.member(member.identity)
        assert known_as
        had = dict(known_as.answer)
        shown = Instance(
            had["ImageId"],
            had["InstanceType"],
            had["RootDevice"],
            20,
            "required",
            had["UserData"],
            protected=True,
        )
        rebuilt = record(member.name, shown, settings, "")
        assert dict(rebuilt.answer) == had
        tuned = {"QuotaBackendBytes", "HeartbeatMilliseconds", "ImageId"}
        assert {setting for setting in known_as.settings if setting[0] in tuned} <= {*rebuilt.settings}
        records[member.listed] = rebuilt.settings
    statuses = services.members.ask(records_of(before.members))
    serials = {member.listed: serial(statuses[member.identity].certificate) for member in before.members}
    view = services.members.connect(before.endpoints, None, None).view()
    rebuilt_state = state(before.stack_id, [*records], records, [*records], serials, view)
    assert (rebuilt_state.cluster_id, rebuilt_state.accepted, rebuilt_state.answer) == (
        before.cluster_id,
        before.accepted,
        before.answer,
    )
    for new, old in zip(rebuilt_state.members, before.members, strict=True):
        assert (new.listed, new.protected, new.quota) == (old.listed, old.protected, old.quota)
        assert [serial_number for serial_number, _ in new.certificates] == [
            serial_number for serial_number, _ in old.certificates
        ]


@pytest.fixture(autouse=True)
def _with_all_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(parts, "inventory", lambda *_: parts.Inventory())


def test_a_stack_whose_stored_state_is_missing_is_not_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    """CloudFormation would delete the functions and their key, even if the last snapshot fails."""
    failure = {"errorType": "Missing", "errorMessage": str(Missing("etcd/stacks/etcd/state.json"))}
    account = Mock()
    account.client().invoke.return_value = {
        "FunctionError": "Unhandled",
        "Payload": StringIO(json.dumps(failure)),
    }
    monkeypatch.setattr(commands, "existing", lambda *_: Stack("etcd", "arn", "CREATE_COMPLETE", {}, {}))
    with pytest.raises(
        Failed, match=r"^nothing was deleted, .* etcd/stacks/etcd/state.json: run etcd-resize repair"
    ):
        commands.delete(account, "etcd", Namespace(without_snapshot=False, yes=True))


def test_a_stack_in_whose_cluster_others_have_members_is_not_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    """CloudFormation would delete all but the cluster, and nobody could change that any more."""
    own, other = (
        {"name": f"{name}-1", "endpoint": f"http://{address}:2379", "healthy": True, "learner": False}
        for name, address in (("etcd", "10.0.0.1"), ("more", "10.0.0.2"))
    )
    health = {"has_quorum": True, "members": [own, other], "managed": [{"address": "10.0.0.1"}]}
    monkeypatch.setattr(commands, "existing", lambda *_: Stack("etcd", "arn", "CREATE_COMPLETE", {}, {}))
    monkeypatch.setattr(last_snapshot, "health_report", lambda *_: health)
    with pytest.raises(Failed, match=r"^nothing was deleted, because more-1 would lose the quorum"):
        commands.delete(cast("Account", None), "etcd", Namespace(without_snapshot=False, yes=True))


def test_a_stack_whose_functions_have_no_access_to_etcd_is_not_deleted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """After a failed deletion there are no functions, so a corrected password would not help any more."""
    health = {"state": "degraded", "members": [], "problems": ["etcd does not accept the user resizer"]}
    monkeypatch.setattr(commands, "existing", lambda *_: Stack("etcd", "arn", "CREATE_COMPLETE", {}, {}))
    monkeypatch.setattr(last_snapshot, "health_report", lambda *_: health)
    with pytest.raises(Failed, match=r"^nothing was deleted, .* etcd does not accept the user resizer"):
        commands.delete(cast("Account", None), "etcd", Namespace(without_snapshot=False, yes=True))


@pytest.mark.parametrize("options", [[], ["--stack", "orders"]])
def test_delete_names_the_newest_snapshot(
    options: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Without the stack, no command finds it."""
    snapshots = dict.fromkeys(("s3://b/old.db", "s3://b/my last.db"), "2026-12-22 10:00:00  1.0 MiB")
    given = {"ClusterSize": "5", "VolumeSize": "20", "Members": "green", "SnapshotRate": "rate(2 hours)"}
    stack = Stack("orders", "arn", "CREATE_COMPLETE", given, {})
    monkeypatch.setattr(commands, "existing", lambda *_: stack)
    monkeypatch.setattr(last_snapshot, "health_report", lambda *_: {"state": "healthy", "members": []})
    monkeypatch.setattr(commands.members, "snapshots", lambda *_: snapshots)
    monkeypatch.setattr(commands.service_roles, "for_deletion", lambda *_: {})
    watcher = SimpleNamespace(until_rest=lambda: "DELETE_COMPLETE")
    monkeypatch.setattr(commands, "Watcher", lambda *_: watcher)
    account = SimpleNamespace(client=lambda _: SimpleNamespace(delete_stack=lambda **_: None))
    arguments = parser().parse_args(["delete", "--yes", *options])
    assert commands.delete(cast("Account", account), "orders", arguments) == 0
    command = shlex.split(capsys.readouterr().out.splitlines()[-1])
    assert command[:-2] == ["etcd-resize", *options, "restore", "s3://b/my last.db"]
    assert {*command[-2:]} == {"ClusterSize=5", "SnapshotRate=rate(2 hours)"}


def test_delete_promises_no_snapshot_of_a_stack_that_was_never_created(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(commands, "existing", lambda *_: Stack("etcd", "arn", "ROLLBACK_COMPLETE", {}, {}))
    monkeypatch.setattr(last_snapshot, "health_report", lambda *_: {})
    monkeypatch.setattr("sys.stdin", io.StringIO("no\n"))
    with pytest.raises(Failed, match="nothing was deleted"):
        commands.delete(cast("Account", None), "etcd", parser().parse_args(["delete"]))
    assert "snapshot" not in capsys.readouterr().out


def records_of(members: Any) -> list[Any]:
    return [member.identity for member in members]


def test_an_entry_of_the_stack_s_list_is_read_as_it_is_written() -> None:
    text = "etcd-1@10.0.0.5/i-0123456789abcdef0"
    assert str(DesiredMember.parse(text)) == text
