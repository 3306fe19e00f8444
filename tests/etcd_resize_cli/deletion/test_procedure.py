"""Test what ``etcd-resize delete`` checks, what it terminates and deletes, and what it prints."""

from __future__ import annotations

import io
import json
import re
import shlex
from argparse import Namespace
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from io import StringIO
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError

from etcd_resize.errors import Missing
from etcd_resize.model import snapshot_names
from etcd_resize.model.divergence import Divergence
from etcd_resize.model.health_history import HealthHistory
from etcd_resize.model.records import LockRecord, RecoveryRecord
from etcd_resize.planning.dns import build_dns_records
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.cloud import resource_inventory
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.report_parser import parse_report
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deletion import last_snapshot, manual_steps, procedure, saved_data, unsaved_data
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.subcommands import delete as delete_command
from tests.support.fakes.deletable_account import (
    HEALTHY_REPORT,
    MEMBER_STACK_ID,
    NAMES,
    SILENT_REPORT,
    STACK_ID,
    STATE,
    SURVIVOR_REPORT,
    DeletableAccount,
    FakeEc2Instance,
)

OWN_RECORDS = build_dns_records(NAMES, tls=True)


@pytest.fixture(autouse=True)
def _with_all_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource_inventory, "take_inventory", lambda *_: resource_inventory.Inventory())


def test_a_stack_whose_stored_state_is_missing_is_not_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    """CloudFormation would delete the functions and their key, even if the last snapshot fails."""
    failure = {"errorType": "Missing", "errorMessage": str(Missing("etcd/stacks/etcd/state.json"))}
    monkeypatch.setattr(manual_steps, "list_remaining_instances", lambda *_: [])
    account = Mock()
    account.client().invoke.return_value = {
        "FunctionError": "Unhandled",
        "Payload": StringIO(json.dumps(failure)),
    }
    monkeypatch.setattr(
        procedure, "get_cluster_stack", lambda *_: Stack("etcd", "arn", "CREATE_COMPLETE", {}, {})
    )
    with pytest.raises(
        CommandError, match=r"^nothing was deleted, .* etcd/stacks/etcd/state.json: run etcd-resize repair"
    ):
        delete_command.run(account, "etcd", Namespace(without_snapshot=False, yes=True))


def test_stack_is_not_deleted_if_unmanaged_members_would_lose_quorum(monkeypatch: pytest.MonkeyPatch) -> None:
    """CloudFormation would delete everything except the cluster, which could then no longer be changed."""
    own, other = (
        {
            "id": name,
            "name": f"{name}-1",
            "endpoint": f"http://{address}:2379",
            "healthy": True,
            "learner": False,
        }
        for name, address in (("etcd", "10.0.0.1"), ("more", "10.0.0.2"))
    )
    health = {
        "has_quorum": True,
        "members": [own, other],
        "managed": [{"name": "etcd-1", "address": "10.0.0.1", "instance": "i-1"}],
    }
    monkeypatch.setattr(
        procedure, "get_cluster_stack", lambda *_: Stack("etcd", "arn", "CREATE_COMPLETE", {}, {})
    )
    monkeypatch.setattr(last_snapshot, "fetch_health_report", lambda *_: parse_report(health))
    with pytest.raises(CommandError, match=r"^nothing was deleted, because more-1 would lose the quorum"):
        delete_command.run(cast("Account", None), "etcd", Namespace(without_snapshot=False, yes=True))

    # After the stack's members have been removed, the others no longer depend on them.
    health["members"] = [other]
    monkeypatch.setattr("sys.stdin", StringIO("no\n"))
    with pytest.raises(CommandError, match=r"^nothing was deleted$"):
        delete_command.run(cast("Account", None), "etcd", Namespace(without_snapshot=False, yes=False))


def test_a_stack_whose_functions_have_no_access_to_etcd_is_not_deleted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A failed deletion removes the functions, so correcting the password afterwards would not help."""
    health = {"state": "degraded", "members": [], "problems": ["etcd does not accept the user resizer"]}
    monkeypatch.setattr(manual_steps, "list_remaining_instances", lambda *_: [])
    monkeypatch.setattr(
        procedure, "get_cluster_stack", lambda *_: Stack("etcd", "arn", "CREATE_COMPLETE", {}, {})
    )
    monkeypatch.setattr(last_snapshot, "fetch_health_report", lambda *_: parse_report(health))
    with pytest.raises(CommandError, match=r"^nothing was deleted, .* etcd does not accept the user resizer"):
        delete_command.run(cast("Account", None), "etcd", Namespace(without_snapshot=False, yes=True))


@pytest.mark.parametrize("options", [[], ["--stack", "orders"]])
def test_delete_prints_restore_command_for_newest_snapshot(
    options: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """After the stack is deleted, no command can find the snapshot."""
    snapshots = dict.fromkeys(("s3://b/old.db", "s3://b/my last.db"), "2026-12-22 10:00:00  1.0 MiB")
    parameters = {"ClusterSize": "5", "VolumeSize": "20", "Members": "green", "SnapshotRate": "rate(2 hours)"}
    stack_options = {"Tags": [{"Key": "-cost center", "Value": "a=b c"}], "NotificationARNs": ["arn:topic"]}
    stack = Stack("orders", "arn", "CREATE_COMPLETE", parameters, {}, stack_options)
    monkeypatch.setattr(procedure, "get_cluster_stack", lambda *_: stack)
    monkeypatch.setattr(
        last_snapshot, "fetch_health_report", lambda *_: parse_report({"state": "healthy", "members": []})
    )
    monkeypatch.setattr(unsaved_data, "read_own_state", lambda *_: None)
    monkeypatch.setattr(unsaved_data, "list_remaining_instances", lambda *_: [])
    monkeypatch.setattr(saved_data.snapshots, "list_snapshots", lambda *_: snapshots)
    monkeypatch.setattr(procedure.service_roles, "choose_role_argument_for_stack_deletion", lambda *_: {})
    watcher = SimpleNamespace(wait_for_completion=lambda: "DELETE_COMPLETE")
    monkeypatch.setattr(procedure, "StackWatcher", lambda *_: watcher)
    account = SimpleNamespace(client=lambda _: SimpleNamespace(delete_stack=lambda **_: None))
    arguments = build_parser().parse_args(["delete", "--yes", *options])
    assert delete_command.run(cast("Account", account), "orders", arguments) == 0
    *notices, last_line = capsys.readouterr().out.splitlines()
    assert "its clients need new certificates" in notices[-2]
    command = shlex.split(last_line)
    assert command[:-4] == ["etcd-resize", *options, "restore", "s3://b/my last.db"]
    restore = build_parser().parse_args(command[1:])
    assert {*restore.words} == {"ClusterSize=5", "SnapshotRate=rate(2 hours)"}
    assert (restore.tag, restore.notification_arn) == ([("-cost center", "a=b c")], ["arn:topic"])


def test_delete_promises_no_snapshot_of_a_stack_that_was_never_created(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(
        procedure, "get_cluster_stack", lambda *_: Stack("etcd", "arn", "ROLLBACK_COMPLETE", {}, {})
    )
    monkeypatch.setattr(last_snapshot, "fetch_health_report", lambda *_: parse_report({}))
    monkeypatch.setattr("sys.stdin", io.StringIO("no\n"))
    with pytest.raises(CommandError, match="nothing was deleted"):
        delete_command.run(cast("Account", None), "etcd", build_parser().parse_args(["delete"]))
    assert "snapshot" not in capsys.readouterr().out


def fail_first_deletion(*, takes_snapshot: bool = True) -> DeletableAccount:
    """Return a stack whose deletion the provider function has accepted, but whose stranded member still serves."""
    account = DeletableAccount(status="DELETE_FAILED", report=None)
    account.accept_deletion(takes_snapshot=takes_snapshot)
    return account


def assert_nothing_is_deleted(account: DeletableAccount, *options: str) -> str:
    """Assert that the command refuses before it asks for confirmation, and return its message."""
    with pytest.raises(CommandError, match=r"^nothing was deleted") as refusal:
        account.run_delete(*options, confirm=Mock(side_effect=AssertionError))
    assert account.deletion_modes == []
    assert all(instance.is_protected for instance in account.instances.values())
    return str(refusal.value)


@pytest.mark.parametrize("is_protected", [True, False])
def test_last_snapshot_of_this_run_allows_terminating_a_stranded_member(*, is_protected: bool) -> None:
    account = DeletableAccount(
        instances={"i-1": FakeEc2Instance(is_protected=is_protected)}, records=[*OWN_RECORDS]
    )
    account.handle_delete = account.accept_deletion
    account.run_delete()
    assert (account.status, account.list_remaining_instances(), account.records) == (
        "DELETE_COMPLETE",
        [],
        [],
    )


@pytest.mark.parametrize("is_protected", [True, False])
@pytest.mark.parametrize(
    "outcome", ["refused", "refused after the snapshot", "no snapshot", "state unreadable"]
)
def test_attempt_without_an_accepted_last_snapshot_terminates_nothing(
    outcome: str, *, is_protected: bool
) -> None:
    """The Name tag is edited, because users may do that, and the records must stay all the same."""
    account = DeletableAccount(records=[*OWN_RECORDS])
    account.instances["i-1"] = FakeEc2Instance(name="renamed", is_protected=is_protected)
    account.store_last_snapshot()  # An earlier restore has taken this one.

    def handle_delete() -> None:
        if outcome != "refused":
            account.accept_deletion(takes_snapshot=outcome != "no snapshot")
        if outcome == "refused after the snapshot":
            account.state = account.state and replace(account.state, deleting=False)
        if outcome == "state unreadable":
            account.state = None

    account.handle_delete = handle_delete
    with pytest.raises(
        CommandError, match=r"(?s)^the deletion has stopped, .*\(i-1\) may hold .* snapshot save"
    ):
        account.run_delete()
    assert (account.list_remaining_instances(), account.records) == (["i-1"], OWN_RECORDS)


@pytest.mark.parametrize("is_accepted", [True, False])
def test_deletion_without_a_quorum_needs_only_the_consent_of_the_function(
    capsys: pytest.CaptureFixture[str], *, is_accepted: bool
) -> None:
    account = DeletableAccount(report=SURVIVOR_REPORT)
    if is_accepted:
        account.handle_delete = partial(account.accept_deletion, takes_snapshot=False)
    account.instances["i-1"].is_protected = is_accepted
    with suppress(CommandError):
        account.run_delete()
    assert account.list_remaining_instances() == ([] if is_accepted else ["i-1"])
    assert "gets the data of etcd-1, up to revision 9" in capsys.readouterr().out


@pytest.mark.parametrize("is_protected", [True, False])
def test_failed_creation_loses_only_its_unprotected_instances(*, is_protected: bool) -> None:
    account = DeletableAccount(status="ROLLBACK_FAILED", report=None, state=None)
    account.instances["i-1"].is_protected = is_protected
    with suppress(CommandError):
        account.run_delete()
    assert account.list_remaining_instances() == (["i-1"] if is_protected else [])
    account.status = "ROLLBACK_FAILED"
    account.run_delete("--without-snapshot")
    assert (account.status, account.list_remaining_instances()) == ("DELETE_COMPLETE", [])


@pytest.mark.parametrize("is_protected", [True, False])
def test_stack_that_has_left_a_joined_cluster_terminates_only_unprotected_instances(
    *, is_protected: bool
) -> None:
    account = DeletableAccount(status="DELETE_FAILED", state=replace(STATE, members=()))
    account.parameters["ExistingEndpoints"] = "https://10.9.0.1:2379"
    account.instances["i-1"].is_protected = is_protected
    with suppress(CommandError):
        account.run_delete()
    assert account.list_remaining_instances() == (["i-1"] if is_protected else [])


@pytest.mark.parametrize("guarded", ["nothing", "an instance", "a joined cluster"])
def test_failed_rollback_skips_a_resource_without_a_function_only_if_it_guards_nothing(guarded: str) -> None:
    account = DeletableAccount(status="ROLLBACK_FAILED", report=None, state=None, resources=("Cluster",))
    account.undeletable = "Cluster"
    if guarded != "an instance":
        account.instances.clear()
    if guarded == "a joined cluster":
        account.parameters["ExistingEndpoints"] = "https://10.9.0.1:2379"
    with suppress(CommandError):
        account.run_delete()
    assert (account.status == "DELETE_COMPLETE") == (guarded == "nothing")
    assert any(retained for _, retained in account.retained) == (guarded == "nothing")


def test_blank_existing_endpoints_do_not_pass_for_a_joined_cluster() -> None:
    account = DeletableAccount(status="DELETE_FAILED", state=replace(STATE, members=()))
    account.parameters["ExistingEndpoints"] = " "
    account.instances["i-1"].is_protected = False
    with pytest.raises(CommandError):
        account.run_delete()
    assert "i-1" in account.list_remaining_instances()


def test_failed_deletion_of_a_failed_creation_needs_no_snapshot() -> None:
    account = fail_first_deletion(takes_snapshot=False)
    account.state = account.state and replace(account.state, reconciled_member_lists=())
    account.run_delete()
    assert account.status == "DELETE_COMPLETE"


def stop_member(
    account: DeletableAccount, seconds_before_snapshot: float = 3600, state: str = "stopped"
) -> None:
    account.instances["i-1"] = FakeEc2Instance(state=state, stopped_at=account.now - seconds_before_snapshot)


def change_state(account: DeletableAccount, **changes: Any) -> None:
    account.state = account.state and replace(account.state, **changes)


UNSAVED_WRITES: dict[str, Callable[[DeletableAccount], object]] = {
    "the member runs": partial(stop_member, state="running"),
    "the member hangs in its stop": partial(stop_member, state="stopping"),
    "the member was stopped after the snapshot": partial(stop_member, seconds_before_snapshot=-3600),
    "the member was still stopping during the snapshot": partial(stop_member, seconds_before_snapshot=5),
    "the time of the stop is unknown": lambda account: setattr(account.instances["i-1"], "stopped_at", None),
    "the time of the deletion is unknown": partial(change_state, lock=LockRecord()),
    "the members have not left a joined cluster": lambda account: (
        account.parameters.update(ExistingEndpoints="https://10.9.0.1:2379"),
        change_state(account, deleting=False),
    ),
    "the snapshot is deleted": lambda account: setattr(account, "snapshots", []),
    "the snapshot is an hourly one": lambda account: setattr(
        account, "snapshots", [name.removeprefix("last-") for name in account.snapshots or ()]
    ),
    "the snapshot was saved without a quorum": lambda account: setattr(
        account, "snapshots", [f"{snapshot_names.format_partial_name_prefix(account.now)}-r7-etcd-1"]
    ),
    "the snapshot is older than the deletion": lambda account: account.accept_deletion(takes_snapshot=False),
    "the bucket is deleted": lambda account: setattr(account, "snapshots", None),
    "the state is unreadable": lambda account: setattr(account, "state", None),
    "the state belongs to an earlier stack": partial(change_state, stack_id="arn:stack/etcd/0"),
    "the deletion was refused": partial(change_state, deleting=False),
    "the state has lost its members": partial(change_state, deleting=False, members=()),
}
"""The changes after which a member that was stopped long before the last snapshot may hold unsaved writes."""


@pytest.mark.parametrize("case", UNSAVED_WRITES)
def test_earlier_deletion_does_not_vouch_for_unsaved_writes(case: str) -> None:
    """Regression test: the command promised a last snapshot, took none, and terminated a member that served."""
    account = fail_first_deletion()
    stop_member(account)
    UNSAVED_WRITES[case](account)
    assert "etcd-1 (i-1) may hold writes that no snapshot has" in assert_nothing_is_deleted(account)
    account.run_delete("--without-snapshot")
    assert (account.status, account.list_remaining_instances()) == ("DELETE_COMPLETE", [])


@pytest.mark.parametrize("case", ["stopped", "no member", "terminated"])
def test_earlier_last_snapshot_suffices_if_no_write_was_possible_since(
    case: str, capsys: pytest.CaptureFixture[str]
) -> None:
    account = fail_first_deletion()
    stop_member(account, state="running" if case == "no member" else case)
    if case == "no member":
        account.instances["i-1"].address = "10.0.0.9"
    account.run_delete()
    assert (account.status, account.list_remaining_instances()) == ("DELETE_COMPLETE", [])
    assert "takes no further snapshot" in capsys.readouterr().out


def test_instance_that_starts_during_the_confirmation_is_not_deleted() -> None:
    account = fail_first_deletion()
    stop_member(account)
    with pytest.raises(CommandError, match=r"^nothing was deleted"):
        account.run_delete(confirm=lambda *_: stop_member(account, state="running"))
    assert account.deletion_modes == []


def test_command_that_follows_a_running_deletion_does_not_trust_its_earlier_snapshot(
    capsys: pytest.CaptureFixture[str],
) -> None:
    account = fail_first_deletion()
    account.status = "DELETE_IN_PROGRESS"
    with pytest.raises(CommandError, match=r"^the deletion has stopped"):
        account.run_delete()
    assert account.list_remaining_instances() == ["i-1"]
    assert "takes no further snapshot" in capsys.readouterr().out


def test_outdated_status_does_not_hide_that_the_functions_are_gone() -> None:
    account = fail_first_deletion()
    account.status = "UPDATE_COMPLETE"
    assert "the health function does not exist" in assert_nothing_is_deleted(account)


@pytest.mark.parametrize(
    "obstacle", ["", "accepted before", "no quorum", "no proxy", "recovery", "foreign voter"]
)
def test_failed_deletion_that_has_left_the_functions_is_checked_like_the_first(
    obstacle: str, capsys: pytest.CaptureFixture[str]
) -> None:
    account = DeletableAccount(status="DELETE_FAILED", resources=("Cluster", "Provider", "Watch"))
    account.resources += () if obstacle == "no proxy" else ("Inside",)
    if obstacle == "accepted before":
        account.accept_deletion()
    if obstacle == "no quorum":
        account.report = SURVIVOR_REPORT
    if obstacle == "recovery":
        account.report = {**HEALTHY_REPORT, "recovering": True}
    if obstacle == "foreign voter":
        voters = [
            {
                "id": name,
                "name": name,
                "endpoint": f"http://{address}:2379",
                "healthy": True,
                "learner": False,
            }
            for name, address in ((NAMES.name, NAMES.address), ("more-1", "10.9.0.1"))
        ]
        managed = [{"name": NAMES.name, "address": NAMES.address, "instance": "i-1"}]
        account.report = {**HEALTHY_REPORT, "members": voters, "managed": managed}
    account.handle_delete = account.accept_deletion
    if obstacle in {"", "no quorum"}:
        account.run_delete()
        assert account.status == "DELETE_COMPLETE"
        assert ("gets the data of" if obstacle else "gets a last snapshot") in capsys.readouterr().out
    else:
        assert_nothing_is_deleted(account)
    if obstacle == "foreign voter":
        assert "more-1 would lose the quorum" in assert_nothing_is_deleted(account, "--without-snapshot")


def test_deletion_is_not_repeated_if_the_cluster_remains_without_its_functions() -> None:
    account = DeletableAccount(status="DELETE_FAILED", resources=("Cluster",), instances={})
    assert assert_nothing_is_deleted(account).endswith("run etcd-resize delete --without-snapshot")


def test_only_a_forced_deletion_abandons_resources() -> None:
    account = DeletableAccount(
        instances={}, records=build_dns_records(replace(NAMES, name="other-1"), tls=True)
    )
    with pytest.raises(CommandError, match="the deletion has failed"):
        account.run_delete()
    assert account.deletion_modes == ["STANDARD"]


def test_forced_deletion_respects_the_termination_protection_of_the_stack() -> None:
    account = DeletableAccount(status="DELETE_FAILED", has_termination_protection=True)
    with pytest.raises(CommandError, match="has termination protection") as refusal:
        account.run_delete("--without-snapshot", "--region", "eu-west-1")
    assert str(refusal.value).splitlines()[-1].strip() == (
        "aws cloudformation update-termination-protection --no-enable-termination-protection --stack-name etcd"
        " --region eu-west-1"
    )
    assert account.instances["i-1"].is_protected


def test_stack_without_its_provider_function_is_not_deleted() -> None:
    provider = resource_inventory.StackResource("", "Provider", resource_inventory.FUNCTION_TYPE)
    assert "has deleted the function Provider" in assert_nothing_is_deleted(
        DeletableAccount(missing=(provider,))
    )


def test_stopped_cluster_is_not_deleted() -> None:
    account = DeletableAccount(report={"state": "unavailable", "members": []})
    stop_member(account)
    assert "stopped instances may have the newest data" in assert_nothing_is_deleted(account)


def test_records_stay_until_the_instance_is_terminated() -> None:
    """In a zone that has failed, an instance can keep running while EC2 shuts it down."""
    account = DeletableAccount(status="DELETE_FAILED", records=[*OWN_RECORDS])
    account.instances["i-1"].state = "shutting-down"
    account.run_delete("--without-snapshot")
    assert account.records == OWN_RECORDS


def test_failed_trial_snapshot_deletes_nothing() -> None:
    account = DeletableAccount(trial_error="S3 denies it")
    with pytest.raises(CommandError, match=r"(?s)^nothing was deleted, .* S3 denies it.* snapshot save"):
        account.run_delete()
    assert account.deletion_modes == []


def test_forced_deletion_is_refused_while_a_snapshot_works() -> None:
    account = DeletableAccount()
    with pytest.raises(CommandError, match=r"^--without-snapshot is only for"):
        account.run_delete("--without-snapshot")
    assert (account.deletion_modes, account.instances["i-1"].is_protected) == ([], True)


def test_steps_save_the_data_of_a_member_without_any_function() -> None:
    """tests/stack/deletion/test_failed_deletion.py runs such steps. The running instance has left the cluster."""
    account = fail_first_deletion(takes_snapshot=False)
    stop_member(account)
    account.instances["i-0"] = FakeEc2Instance("10.0.0.9")
    lines = assert_nothing_is_deleted(account, "--stack", "etcd", "--region", "eu-west-1").splitlines()
    commands = [
        re.sub(r"last-\w+-", "", line.strip())
        for line in lines
        if line.startswith(" ") and "last-partial-" not in line
    ]
    assert commands == [
        "aws ec2 start-instances --instance-ids i-1 --region eu-west-1",
        "aws kms cancel-key-deletion --key-id key-1 --region eu-west-1",
        "aws kms enable-key --key-id key-1 --region eu-west-1",
        'eval "$(etcd-resize --stack etcd --region eu-west-1 connect)"',
        "export ETCDCTL_ENDPOINTS=https://10.0.0.1:2379",
        manual_steps.HEALTH_CHECK_COMMAND,
        "etcdctl snapshot save manual.db",
        "aws s3 cp manual.db s3://bucket/etcd/snapshots/manual.db --region eu-west-1",
        "etcd-resize --stack etcd --region eu-west-1 delete --without-snapshot",
    ]


@pytest.mark.parametrize("is_rerun", [False, True], ids=["instance runs", "instance is gone"])
def test_forced_deletion_without_a_bucket_deletes_the_records_and_the_zone(*, is_rerun: bool) -> None:
    """Regression test: the records kept the zone, whose name then prevented a new stack."""
    account = DeletableAccount(state=None, snapshots=None, report=None, records=[*OWN_RECORDS])
    if is_rerun:
        account.status, account.instances = "DELETE_FAILED", {}
    account.run_delete("--without-snapshot")
    assert (account.status, account.records, {*account.deletion_modes}) == (
        "DELETE_COMPLETE",
        [],
        {"STANDARD"},
    )


@pytest.mark.parametrize("has_state", [True, False])
@pytest.mark.parametrize("difference", ["name", "address", "domain", "instance"])
def test_records_of_another_cluster_stay(
    difference: str, capsys: pytest.CaptureFixture[str], *, has_state: bool
) -> None:
    other = {
        "name": replace(NAMES, name="etcd-2"),
        "address": replace(NAMES, address="10.9.0.1"),
        "domain": replace(NAMES, domain=f"staging.{NAMES.domain}", address="10.9.0.1"),
        "instance": NAMES,
    }[difference]
    account = DeletableAccount(status="DELETE_FAILED", state=STATE if has_state else None, instances={})
    if difference == "instance":  # Another stack has created a member with our name at our former address.
        account.instances["i-2"] = FakeEc2Instance(stack_id="arn:stack/other-Member1-ABCDEF/1")
    foreign_records = build_dns_records(other, tls=True)
    account.records = [*foreign_records, *(OWN_RECORDS if difference in {"name", "domain"} else ())]
    account.run_delete("--without-snapshot")
    assert account.records == foreign_records
    assert all(
        instance.state == "running" and instance.is_protected for instance in account.instances.values()
    )
    assert "The AWS::Route53::HostedZone Z1 stays" in capsys.readouterr().out


HOURLY = "20261220T120000Z-r7-etcd-1.db"
CRASHED_REPORT = SILENT_REPORT | {"evidence": {"etcd-1": {"running": False}}}
SPLIT = {"member": "etcd-1", "instance": "i-1", "kind": "split"}


@pytest.mark.parametrize(
    ("facts", "reason"),
    [
        ({"report": SILENT_REPORT}, "may be serving clients. Run etcd-resize status"),
        ({"report": SILENT_REPORT, "release": "0.11.0"}, "may be serving clients"),
        ({"report": SURVIVOR_REPORT, "release": "0.11.0"}, "etcd-1 may have newer data than any snapshot"),
        ({"report": CRASHED_REPORT, "snapshots": []}, "etcd-1 may have the only copy"),
        ({"report": CRASHED_REPORT, "snapshots": None}, "etcd-1 may have the only copy"),
        (
            {"report": CRASHED_REPORT | {"divergences": [SPLIT]}},
            "no snapshot has them. Run etcd-resize repair",
        ),
    ],
)
def test_only_a_forced_deletion_gives_up_unsaved_data(facts: dict[str, Any], reason: str) -> None:
    account = DeletableAccount(**({"snapshots": [HOURLY]} | facts))
    assert reason in assert_nothing_is_deleted(account)
    account.run_delete("--without-snapshot")
    assert (account.status, account.list_remaining_instances()) == ("DELETE_COMPLETE", [])


def test_cluster_without_a_quorum_is_not_deleted_while_ec2_does_not_answer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    account, error = DeletableAccount(report=SURVIVOR_REPORT), {"Error": {"Code": "Unavailable"}}
    monkeypatch.setattr(
        account, "describe_instances", Mock(side_effect=ClientError(error, "DescribeInstances"))
    )
    assert "instances may be stopped" in assert_nothing_is_deleted(account)


def test_survivor_that_falls_silent_during_the_confirmation_is_not_deleted() -> None:
    account = DeletableAccount(report=SURVIVOR_REPORT)
    with pytest.raises(CommandError, match=r"^nothing was deleted"):
        account.run_delete(confirm=lambda *_: setattr(account, "report", SILENT_REPORT))
    assert account.deletion_modes == []


@pytest.mark.parametrize(
    ("release", "promise"), [("0.11.0", "gets no last snapshot"), ("0.12.0", "snapshot forever")]
)
def test_prompt_promises_only_what_the_release_of_the_stack_does(
    release: str, promise: str, capsys: pytest.CaptureFixture[str]
) -> None:
    DeletableAccount(report=SILENT_REPORT, instances={}, snapshots=[HOURLY], release=release).run_delete()
    assert promise in " ".join(capsys.readouterr().out.split())


@pytest.mark.parametrize(
    ("last", "statement"),
    [
        (HOURLY, "up to 2026-12-20 12:00:00 UTC. It expires on 2027-01-03"),
        (f"last-{HOURLY}", "has all writes up to 2026-12-20 12:00:00 UTC.\n"),
        (
            "last-partial-20261225T000000Z-r9-etcd-1.db",
            "revision 9, including all up to 2026-12-20 12:00:00 UTC.\n",
        ),
    ],
)
def test_deletion_says_up_to_when_and_for_how_long_the_data_is_saved(
    last: str, statement: str, capsys: pytest.CaptureFixture[str]
) -> None:
    account = DeletableAccount(status="DELETE_FAILED", instances={}, snapshots=[HOURLY, last])
    account.parameters["SnapshotRetentionDays"] = "14"
    account.run_delete()
    output = capsys.readouterr().out
    assert statement in output
    assert f"restore s3://bucket/etcd/snapshots/{last}" in output


def test_restore_command_does_not_bring_back_the_data_that_a_restore_has_discarded(
    capsys: pytest.CaptureFixture[str],
) -> None:
    discarded = "last-20261221T000000Z-r99-etcd-1.db"
    account = DeletableAccount(status="DELETE_FAILED", instances={}, snapshots=[f"last-{HOURLY}", discarded])
    restored_at = snapshot_names.extract_time(discarded) + 5
    change_state(
        account, recovery=RecoveryRecord(1, started_at=restored_at, snapshot_uri=f"s3://b/restore/{HOURLY}")
    )
    account.run_delete()
    assert f"restore s3://bucket/etcd/snapshots/last-{HOURLY}" in capsys.readouterr().out


def test_steps_do_not_take_a_diverged_member_for_the_cluster() -> None:
    account = fail_first_deletion(takes_snapshot=False)
    account.history = HealthHistory(divergences=(Divergence(**SPLIT),))
    steps = assert_nothing_is_deleted(account)
    assert "/last-split-" in steps
    assert "manual.db" not in steps


DELETED_PROVIDER = resource_inventory.StackResource("", "Provider", resource_inventory.FUNCTION_TYPE)


@pytest.mark.parametrize(
    ("facts", "first_call"),
    [
        ({"resources": ("Cluster", "Zone")}, (STACK_ID, ["Cluster", "Zone"])),
        ({"resources": ("Cluster", "Zone", "NetworkProvider")}, (STACK_ID, ["Cluster"])),
        ({"resources": ("Cluster", "Provider")}, (STACK_ID, [])),
        ({"resources": ("Cluster", "Provider"), "missing": (DELETED_PROVIDER,)}, (STACK_ID, ["Cluster"])),
        ({"resources": ("Cluster",), "own_functions": ()}, (STACK_ID, [])),
        ({"member_resources": ("Member",)}, (MEMBER_STACK_ID, ["Member"])),
    ],
)
def test_forced_deletion_skips_only_the_resources_whose_function_is_gone(
    facts: dict[str, Any], first_call: tuple[str, list[str]]
) -> None:
    account = DeletableAccount(status="DELETE_FAILED", **facts)
    account.run_delete("--without-snapshot")
    assert account.retained[0] == first_call


@pytest.mark.parametrize(
    ("names", "statement"),
    [
        (["last-20200101T000000Z-r99-a.db", "last-partial-19700101T000000Z-r5-copy.db"], "-r5-copy.db"),
        (["last-20200101T000000Z-r99-a.db"], "data that the cluster had discarded"),
        ([HOURLY, "last-20261220T110000Z-r5-a.db"], f"{HOURLY} has a higher revision"),
        ([f"last-partial-20261220T110000Z-r5-{name}.db" for name in "ab"], "named its member corrupt"),
    ],
)
def test_deletion_does_not_pass_a_doubtful_snapshot_off_as_the_newest(
    names: list[str], statement: str, capsys: pytest.CaptureFixture[str]
) -> None:
    account = DeletableAccount(status="DELETE_FAILED", instances={}, snapshots=names)
    change_state(
        account, recovery=RecoveryRecord(1, started_at=1_700_000_000, snapshot_uri="s3://other/backup.db")
    )
    account.run_delete()
    assert statement in capsys.readouterr().out


@pytest.mark.parametrize(("policy", "is_kept"), [("etcd-resize-functions", False), ("company", True)])
def test_restore_command_names_no_boundary_that_is_deleted_with_the_service_role(
    policy: str, capsys: pytest.CaptureFixture[str], *, is_kept: bool
) -> None:
    account = DeletableAccount(instances={}, snapshots=[HOURLY])
    account.parameters["PermissionsBoundary"] = f"arn:aws:iam::123456789012:policy/{policy}"
    account.run_delete()
    assert ("PermissionsBoundary=" in capsys.readouterr().out.splitlines()[-1]) == is_kept


def test_interrupted_deletion_has_warned_and_names_what_is_left_undone(
    capsys: pytest.CaptureFixture[str],
) -> None:
    account = DeletableAccount(report=SILENT_REPORT, snapshots=[HOURLY])
    account.parameters |= {"SnapshotRetentionDays": "14", "ClusterSize": "5"}
    account.handle_delete = Mock(side_effect=KeyboardInterrupt)
    with pytest.raises(KeyboardInterrupt) as interruption:
        account.run_delete("--without-snapshot", "--yes")
    assert re.search(r"(?s)It expires on 2027-01-03.*clients need new certificates", capsys.readouterr().out)
    cleanup, restore = interruption.value.__notes__
    assert re.search(r"termination protection.*DNS records.*etcd-resize delete --without-snapshot", cleanup)
    assert re.search(r"s3://bucket/etcd/snapshots/.*\netcd-resize restore SNAPSHOT ClusterSize=5$", restore)
    account.status, account.handle_delete = "DELETE_IN_PROGRESS", lambda: None
    account.run_delete("--without-snapshot")
    assert (account.status, account.list_remaining_instances()) == ("DELETE_COMPLETE", [])


def test_forced_deletion_terminates_an_instance_that_no_stack_deletes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(
        "etcd_resize_cli.repair.member_stacks.delete_orphaned_member_stacks", Mock(return_value=False)
    )
    account = DeletableAccount(status="DELETE_FAILED", report=None)
    account.run_delete("--without-snapshot")
    assert (account.status, account.list_remaining_instances()) == ("DELETE_COMPLETE", [])
