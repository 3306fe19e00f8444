"""Test what ``etcd-resize delete`` checks, what it terminates and deletes, and what it prints."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Missing
from etcd_resize.model.data_verdict import SAVED, Waiver
from etcd_resize.model.health.divergence import Divergence
from etcd_resize.model.health.history import HealthHistory
from etcd_resize.model.records import LockRecord, RecoveryRecord
from etcd_resize.model.recovery import snapshot_names
from etcd_resize.planning.network.dns import build_dns_records
from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.deletion import manual_steps
from tests.support.account.deletable_cluster import (
    HEALTHY_REPORT,
    MEMBER_STACK_ID,
    NAMES,
    SILENT_REPORT,
    STACK_ID,
    STATE,
    SURVIVOR_REPORT,
    DeletableCluster,
)
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import Document, build_error
from tests.support.account.services.ec2 import InstanceRecord
from tests.support.account.terminal import CommandFailedError, Terminal

OWN_RECORDS = build_dns_records(NAMES, tls=True)


def test_a_stack_whose_stored_state_is_missing_is_not_deleted() -> None:
    """CloudFormation would delete the functions and their key, even if the last snapshot fails."""
    cluster = DeletableCluster(report=Missing("etcd/stacks/etcd/state.json"), state=None)
    with pytest.raises(
        CommandFailedError,
        match=r"^nothing was deleted, .* etcd/stacks/etcd/state.json: run etcd-resize repair",
    ):
        cluster.run_delete("--yes")


def test_stack_is_not_deleted_if_unmanaged_members_would_lose_quorum() -> None:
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
    cluster = DeletableCluster(report=health)
    with pytest.raises(
        CommandFailedError, match=r"^nothing was deleted, because more-1 would lose the quorum"
    ):
        cluster.run_delete("--yes")

    # After the stack's members have been removed, the others no longer depend on them.
    health["members"] = [other]
    with pytest.raises(CommandFailedError, match=r"^nothing was deleted: you typed"):
        cluster.account.run("etcd-resize delete", Terminal(lambda _: "no")).check_exit_status()


def test_a_stack_whose_functions_have_no_access_to_etcd_is_not_deleted() -> None:
    """A failed deletion removes the functions, so correcting the password afterwards would not help."""
    problem = {"kind": "login", "text": "etcd does not accept the user resizer"}
    health = {"state": "degraded", "members": [], "findings": {"problems": [problem], "warnings": []}}
    cluster = DeletableCluster(report=health)
    with pytest.raises(
        CommandFailedError, match=r"^nothing was deleted, .* etcd does not accept the user resizer"
    ):
        cluster.run_delete("--yes")


@pytest.mark.parametrize("options", [[], ["--stack", "orders"]])
def test_delete_prints_restore_command_for_newest_snapshot(
    account: FakeAccount, options: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    """After the stack is deleted, no command can find the snapshot."""
    name = "orders" if options else "etcd"
    for file_name in ("an old.db", "my last.db"):
        account.s3.add_object("b", f"etcd/snapshots/{file_name}", b"data")
    parameters = {"ClusterSize": "5", "VolumeSize": "20", "Members": "green", "SnapshotRate": "rate(2 hours)"}
    stack_options = {"Tags": [{"Key": "-cost center", "Value": "a=b c"}], "NotificationARNs": ["arn:topic"]}
    account.cloudformation.add_stack(
        name, parameters=parameters, outputs={"SnapshotsBucket": "b"}, details=stack_options
    )
    account.lambda_.functions[f"{name}-etcd-health"] = lambda _: {"state": "healthy", "members": []}
    assert account.run_command("delete", "--yes", *options) == 0
    *notices, last_line = capsys.readouterr().out.splitlines()
    assert sum("its clients need new certificates" in notice for notice in notices) == 1
    command = shlex.split(last_line)
    assert command[:-5] == ["etcd-resize", *options, "restore", "s3://b/etcd/snapshots/my last.db"]
    restore = build_parser().parse_args(command[1:])
    assert {*restore.words} == {"ClusterSize=5", "Members=green", "SnapshotRate=rate(2 hours)"}
    assert (restore.tag, restore.notification_arn) == ([("-cost center", "a=b c")], ["arn:topic"])


def test_delete_promises_no_snapshot_of_a_stack_that_was_never_created(account: FakeAccount) -> None:
    account.cloudformation.add_stack("etcd", "ROLLBACK_COMPLETE")
    terminal = account.run("etcd-resize delete", Terminal(lambda _: "no"))
    assert terminal.exit_status == 1
    assert terminal.stderr == "nothing was deleted: you typed 'no', but the name of the stack is etcd\n"
    assert "snapshot" not in terminal.stdout


def fail_first_deletion(*, takes_snapshot: bool = True) -> DeletableCluster:
    """Return a stack whose deletion the provider function has accepted, but whose stranded member still serves."""
    cluster = DeletableCluster(status="DELETE_FAILED", report=None)
    cluster.accept_deletion(takes_snapshot=takes_snapshot)
    return cluster


def assert_nothing_is_deleted(cluster: DeletableCluster, *options: str) -> str:
    """Assert that the command refuses before it asks for confirmation, and return its message."""
    with pytest.raises(CommandFailedError, match=r"^nothing was deleted") as refusal:
        cluster.run_delete(*options, confirm=Mock(side_effect=AssertionError))
    assert cluster.deletion_modes == []
    assert all(instance.is_protected for instance in cluster.instances.values())
    return str(refusal.value)


@pytest.mark.parametrize("is_protected", [True, False])
def test_last_snapshot_of_this_run_allows_terminating_a_stranded_member(*, is_protected: bool) -> None:
    cluster = DeletableCluster(
        instances={"i-1": InstanceRecord(is_protected=is_protected)}, records=[*OWN_RECORDS]
    )
    cluster.handle_delete = cluster.accept_deletion
    cluster.run_delete()
    assert (cluster.status, cluster.list_remaining_instances(), cluster.records) == (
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
    cluster = DeletableCluster(records=[*OWN_RECORDS])
    cluster.instances["i-1"] = InstanceRecord(name="renamed", is_protected=is_protected)
    cluster.store_last_snapshot()  # An earlier restore has taken this one.

    def handle_delete() -> None:
        if outcome != "refused":
            cluster.accept_deletion(takes_snapshot=outcome != "no snapshot")
        if outcome == "refused after the snapshot":
            cluster.state = cluster.state and replace(cluster.state, deleting=False)
        if outcome == "state unreadable":
            cluster.state = None

    cluster.handle_delete = handle_delete
    with pytest.raises(
        CommandFailedError, match=r"(?s)^the deletion has stopped, .*\(i-1\) may hold .* snapshot save"
    ):
        cluster.run_delete()
    assert (cluster.list_remaining_instances(), cluster.records) == (["i-1"], OWN_RECORDS)


@pytest.mark.parametrize("is_accepted", [True, False])
def test_deletion_without_a_quorum_needs_only_the_consent_of_the_function(*, is_accepted: bool) -> None:
    cluster = DeletableCluster(report=SURVIVOR_REPORT)
    if is_accepted:
        cluster.handle_delete = partial(cluster.accept_deletion, Waiver("i-1", SAVED), takes_snapshot=False)
    cluster.instances["i-1"].is_protected = is_accepted
    with suppress(CommandFailedError):
        cluster.run_delete()
    assert cluster.list_remaining_instances() == ([] if is_accepted else ["i-1"])
    assert "gets the data of etcd-1, up to revision 9" in cluster.terminal.stdout


@pytest.mark.parametrize("is_protected", [True, False])
def test_failed_creation_loses_only_its_unprotected_instances(*, is_protected: bool) -> None:
    cluster = DeletableCluster(status="ROLLBACK_FAILED", report=None, state=None)
    cluster.instances["i-1"].is_protected = is_protected
    with suppress(CommandFailedError):
        cluster.run_delete()
    assert cluster.list_remaining_instances() == (["i-1"] if is_protected else [])
    cluster.status = "ROLLBACK_FAILED"
    cluster.run_delete("--without-snapshot")
    assert (cluster.status, cluster.list_remaining_instances()) == ("DELETE_COMPLETE", [])


@pytest.mark.parametrize("is_protected", [True, False])
def test_stack_that_has_left_a_joined_cluster_terminates_only_unprotected_instances(
    *, is_protected: bool
) -> None:
    cluster = DeletableCluster(status="DELETE_FAILED", state=replace(STATE, members=()))
    cluster.parameters["ExistingEndpoints"] = "https://10.9.0.1:2379"
    cluster.instances["i-1"].is_protected = is_protected
    with suppress(CommandFailedError):
        cluster.run_delete()
    assert cluster.list_remaining_instances() == (["i-1"] if is_protected else [])


@pytest.mark.parametrize("guarded", ["nothing", "an instance", "a joined cluster"])
def test_failed_rollback_skips_a_resource_without_a_function_only_if_it_guards_nothing(guarded: str) -> None:
    cluster = DeletableCluster(status="ROLLBACK_FAILED", report=None, state=None, resources=("Cluster",))
    cluster.undeletable = "Cluster"
    if guarded != "an instance":
        cluster.instances.clear()
    if guarded == "a joined cluster":
        cluster.parameters["ExistingEndpoints"] = "https://10.9.0.1:2379"
    with suppress(CommandFailedError):
        cluster.run_delete()
    assert (cluster.status == "DELETE_COMPLETE") == (guarded == "nothing")
    assert any(retained for _, retained in cluster.retained) == (guarded == "nothing")
    assert len(cluster.deletion_modes) == (2 if guarded == "nothing" else 1)


def test_blank_existing_endpoints_do_not_pass_for_a_joined_cluster() -> None:
    cluster = DeletableCluster(status="DELETE_FAILED", state=replace(STATE, members=()))
    cluster.parameters["ExistingEndpoints"] = " "
    cluster.instances["i-1"].is_protected = False
    with pytest.raises(CommandFailedError):
        cluster.run_delete()
    assert "i-1" in cluster.list_remaining_instances()


def test_failed_deletion_of_a_failed_creation_needs_no_snapshot() -> None:
    cluster = fail_first_deletion(takes_snapshot=False)
    cluster.state = cluster.state and replace(cluster.state, reconciled_member_lists=())
    cluster.run_delete()
    assert cluster.status == "DELETE_COMPLETE"


def stop_member(
    cluster: DeletableCluster, seconds_before_snapshot: float = 3600, state: str = "stopped"
) -> None:
    cluster.instances["i-1"] = InstanceRecord(state=state, stopped_at=cluster.now - seconds_before_snapshot)


def change_state(cluster: DeletableCluster, **changes: Any) -> None:
    cluster.state = cluster.state and replace(cluster.state, **changes)


def lose_key_of_snapshots(cluster: DeletableCluster) -> None:
    """Let S3 fail to decrypt the snapshots, but not the stored state."""

    def get_object(request: Document) -> Document:
        if "/snapshots/" in request["Key"]:
            raise build_error("KMS.NotFoundException", "the key does not exist")
        return cluster.account.s3.get_object(request)

    cluster.account.responses["get_object"] = get_object


UNSAVED_WRITES: dict[str, Callable[[DeletableCluster], object]] = {
    "the member runs": partial(stop_member, state="running"),
    "the member hangs in its stop": partial(stop_member, state="stopping"),
    "the member was stopped after the snapshot": partial(stop_member, seconds_before_snapshot=-3600),
    "the member was still stopping during the snapshot": partial(stop_member, seconds_before_snapshot=5),
    "the time of the stop is unknown": lambda cluster: setattr(cluster.instances["i-1"], "stopped_at", None),
    "the time of the deletion is unknown": partial(change_state, lock=LockRecord()),
    "the members have not left a joined cluster": lambda cluster: (
        cluster.parameters.update(ExistingEndpoints="https://10.9.0.1:2379"),
        change_state(cluster, deleting=False),
    ),
    "the snapshot is deleted": lambda cluster: setattr(cluster, "snapshots", []),
    "the snapshot is an hourly one": lambda cluster: setattr(
        cluster, "snapshots", [name.removeprefix("last-") for name in cluster.snapshots or ()]
    ),
    "the snapshot was saved without a quorum": lambda cluster: setattr(
        cluster, "snapshots", [f"{snapshot_names.format_partial_name_prefix(cluster.now)}-r7-etcd-1"]
    ),
    "the snapshot is older than the deletion": lambda cluster: cluster.accept_deletion(takes_snapshot=False),
    "the snapshot's key is lost": lose_key_of_snapshots,
    "the bucket is deleted": lambda cluster: setattr(cluster, "snapshots", None),
    "the state is unreadable": lambda cluster: setattr(cluster, "state", None),
    "the state belongs to an earlier stack": partial(change_state, stack_id="arn:stack/etcd/0"),
    "the deletion was refused": partial(change_state, deleting=False),
    "the state has lost its members": partial(change_state, deleting=False, members=()),
}
"""The changes after which a member that was stopped long before the last snapshot may hold unsaved writes."""


@pytest.mark.parametrize("case", UNSAVED_WRITES)
def test_earlier_deletion_does_not_vouch_for_unsaved_writes(case: str) -> None:
    """Regression test: the command promised a last snapshot, took none, and terminated a member that served."""
    cluster = fail_first_deletion()
    stop_member(cluster)
    UNSAVED_WRITES[case](cluster)
    assert "etcd-1 (i-1) may hold writes that no snapshot has" in assert_nothing_is_deleted(cluster)
    cluster.run_delete("--without-snapshot")
    assert (cluster.status, cluster.list_remaining_instances()) == ("DELETE_COMPLETE", [])


@pytest.mark.parametrize("case", ["stopped", "no member", "terminated"])
def test_earlier_last_snapshot_suffices_if_no_write_was_possible_since(case: str) -> None:
    cluster = fail_first_deletion()
    stop_member(cluster, state="running" if case == "no member" else case)
    if case == "no member":
        cluster.instances["i-1"].address = "10.0.0.9"
    cluster.run_delete()
    assert (cluster.status, cluster.list_remaining_instances()) == ("DELETE_COMPLETE", [])
    assert "takes no further snapshot" in cluster.terminal.stdout


def test_instance_that_starts_during_the_confirmation_is_not_deleted() -> None:
    cluster = fail_first_deletion()
    stop_member(cluster)
    with pytest.raises(CommandFailedError, match=r"^nothing was deleted"):
        cluster.run_delete(confirm=lambda: stop_member(cluster, state="running"))
    assert cluster.deletion_modes == []


def test_command_that_follows_a_running_deletion_does_not_trust_its_earlier_snapshot() -> None:
    cluster = fail_first_deletion()
    cluster.status = "DELETE_IN_PROGRESS"
    with pytest.raises(CommandFailedError, match=r"^the deletion has stopped"):
        cluster.run_delete()
    assert cluster.list_remaining_instances() == ["i-1"]
    assert "takes no further snapshot" in cluster.terminal.stdout


def test_outdated_status_does_not_hide_that_the_functions_are_gone() -> None:
    cluster = fail_first_deletion()
    cluster.status = "UPDATE_COMPLETE"
    assert "the health function does not exist" in assert_nothing_is_deleted(cluster)


@pytest.mark.parametrize(
    "obstacle", ["", "accepted before", "no quorum", "no proxy", "recovery", "foreign voter"]
)
def test_failed_deletion_that_has_left_the_functions_is_checked_like_the_first(obstacle: str) -> None:
    cluster = DeletableCluster(status="DELETE_FAILED", resources=("Cluster", "Provider", "Watch"))
    cluster.resources += () if obstacle == "no proxy" else ("Inside",)
    if obstacle == "accepted before":
        cluster.accept_deletion()
    if obstacle == "no quorum":
        cluster.report = SURVIVOR_REPORT
    if obstacle == "recovery":
        cluster.report = {**HEALTHY_REPORT, "recovering": True}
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
        cluster.report = {**HEALTHY_REPORT, "members": voters, "managed": managed}
    cluster.handle_delete = cluster.accept_deletion
    if obstacle in {"", "no quorum"}:
        cluster.run_delete()
        assert cluster.status == "DELETE_COMPLETE"
        assert ("gets the data of" if obstacle else "gets a last snapshot") in cluster.terminal.stdout
    else:
        assert_nothing_is_deleted(cluster)
    if obstacle == "foreign voter":
        assert "more-1 would lose the quorum" in assert_nothing_is_deleted(cluster, "--without-snapshot")


def test_only_a_forced_deletion_abandons_resources() -> None:
    cluster = DeletableCluster(
        instances={}, records=build_dns_records(replace(NAMES, name="other-1"), tls=True)
    )
    with pytest.raises(CommandFailedError, match="the deletion has failed"):
        cluster.run_delete()
    assert cluster.deletion_modes == ["STANDARD"]


def test_forced_deletion_respects_the_termination_protection_of_the_stack() -> None:
    cluster = DeletableCluster(status="DELETE_FAILED", has_termination_protection=True)
    with pytest.raises(CommandFailedError, match="has termination protection") as refusal:
        cluster.run_delete("--without-snapshot", "--region", "eu-west-1")
    assert str(refusal.value).splitlines()[-1].strip() == (
        "aws cloudformation update-termination-protection --no-enable-termination-protection --stack-name etcd"
        " --region eu-west-1"
    )
    assert cluster.instances["i-1"].is_protected


def test_stack_without_its_provider_function_is_not_deleted() -> None:
    assert "has deleted the function etcd-etcd-resize" in assert_nothing_is_deleted(
        DeletableCluster(missing=("Provider",))
    )


def test_stopped_cluster_is_not_deleted() -> None:
    cluster = DeletableCluster(report={"state": "unavailable", "members": []})
    stop_member(cluster)
    assert "stopped instances may have the newest data" in assert_nothing_is_deleted(cluster)


def test_records_stay_until_the_instance_is_terminated() -> None:
    """In a zone that has failed, an instance can keep running while EC2 shuts it down."""
    cluster = DeletableCluster(status="DELETE_FAILED", records=[*OWN_RECORDS])
    cluster.instances["i-1"].state = "shutting-down"
    cluster.run_delete("--without-snapshot")
    assert cluster.records == OWN_RECORDS


def test_failed_trial_snapshot_deletes_nothing() -> None:
    cluster = DeletableCluster(trial_error="S3 denies it")
    with pytest.raises(
        CommandFailedError, match=r"(?s)^nothing was deleted, .* S3 denies it.* snapshot save"
    ):
        cluster.run_delete()
    assert cluster.deletion_modes == []


def test_forced_deletion_is_refused_while_a_snapshot_works() -> None:
    cluster = DeletableCluster()
    with pytest.raises(CommandFailedError, match=r"^--without-snapshot is only for"):
        cluster.run_delete("--without-snapshot")
    assert (cluster.deletion_modes, cluster.instances["i-1"].is_protected) == ([], True)


def test_steps_save_the_data_of_a_member_without_any_function() -> None:
    """tests/stack/deletion/test_failed_deletion.py runs such steps. The running instance has left the cluster."""
    cluster = fail_first_deletion(takes_snapshot=False)
    stop_member(cluster)
    cluster.instances["i-0"] = InstanceRecord("10.0.0.9")
    lines = assert_nothing_is_deleted(cluster, "--stack", "etcd", "--region", "eu-west-1").splitlines()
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
    cluster = DeletableCluster(state=None, snapshots=None, report=None, records=[*OWN_RECORDS])
    if is_rerun:
        cluster.status, cluster.instances = "DELETE_FAILED", {}
    cluster.run_delete("--without-snapshot")
    assert (cluster.status, cluster.records, {*cluster.deletion_modes}) == (
        "DELETE_COMPLETE",
        [],
        {"STANDARD"},
    )


@pytest.mark.parametrize("has_state", [True, False])
@pytest.mark.parametrize("difference", ["name", "address", "domain", "instance"])
def test_records_of_another_cluster_stay(difference: str, *, has_state: bool) -> None:
    other = {
        "name": replace(NAMES, name="etcd-2"),
        "address": replace(NAMES, address="10.9.0.1"),
        "domain": replace(NAMES, domain=f"staging.{NAMES.domain}", address="10.9.0.1"),
        "instance": NAMES,
    }[difference]
    cluster = DeletableCluster(status="DELETE_FAILED", state=STATE if has_state else None, instances={})
    if difference == "instance":  # Another stack has created a member with our name at our former address.
        cluster.instances["i-2"] = InstanceRecord(stack_id=MEMBER_STACK_ID.replace("/etcd-", "/other-"))
    foreign_records = build_dns_records(other, tls=True)
    cluster.records = [*foreign_records, *(OWN_RECORDS if difference in {"name", "domain"} else ())]
    cluster.run_delete("--without-snapshot")
    assert cluster.records == foreign_records
    assert all(
        instance.state == "running" and instance.is_protected for instance in cluster.instances.values()
    )
    assert "The AWS::Route53::HostedZone Z1 stays" in cluster.terminal.stdout


HOURLY = "20261220T120000Z-r7-etcd-1.db"
CRASHED_REPORT = SILENT_REPORT | {"evidence": {"etcd-1": {"running": False}}}
SPLIT = {"member": "etcd-1", "instance": "i-1", "kind": "split"}


@pytest.mark.parametrize(
    ("facts", "reason"),
    [
        ({"report": SILENT_REPORT}, "may be serving clients. Run etcd-resize status"),
        ({"report": CRASHED_REPORT, "snapshots": []}, "etcd-1 may have the only copy"),
        ({"report": CRASHED_REPORT, "snapshots": None}, "etcd-1 may have the only copy"),
        (
            {"report": CRASHED_REPORT | {"divergences": [SPLIT]}},
            "no snapshot has them. Run etcd-resize repair",
        ),
    ],
)
def test_only_a_forced_deletion_gives_up_unsaved_data(facts: dict[str, Any], reason: str) -> None:
    cluster = DeletableCluster(**({"snapshots": [HOURLY]} | facts))
    assert reason in assert_nothing_is_deleted(cluster)
    cluster.run_delete("--without-snapshot")
    assert (cluster.status, cluster.list_remaining_instances()) == ("DELETE_COMPLETE", [])


def test_cluster_without_a_quorum_is_not_deleted_while_ec2_does_not_answer() -> None:
    cluster = DeletableCluster(report=SURVIVOR_REPORT)
    cluster.account.responses["describe_instances"] = build_error("Unavailable", status=503)
    assert "instances may be stopped" in assert_nothing_is_deleted(cluster)


def test_survivor_that_falls_silent_during_the_confirmation_is_not_deleted() -> None:
    cluster = DeletableCluster(report=SURVIVOR_REPORT)
    with pytest.raises(CommandFailedError, match=r"^nothing was deleted"):
        cluster.run_delete(confirm=lambda: setattr(cluster, "report", SILENT_REPORT))
    assert cluster.deletion_modes == []


def test_prompt_promises_to_keep_the_newest_snapshot_without_a_quorum() -> None:
    cluster = DeletableCluster(report=SILENT_REPORT, instances={}, snapshots=[HOURLY])
    cluster.run_delete()
    assert "snapshot forever" in " ".join(cluster.terminal.stdout.split())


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
def test_deletion_says_up_to_when_and_for_how_long_the_data_is_saved(last: str, statement: str) -> None:
    cluster = DeletableCluster(status="DELETE_FAILED", instances={}, snapshots=[HOURLY, last])
    cluster.parameters["SnapshotRetentionDays"] = "14"
    cluster.run_delete()
    output = cluster.terminal.stdout
    assert statement in output
    assert f"restore s3://bucket/etcd/snapshots/{last}" in output


def test_restore_command_does_not_bring_back_the_data_that_a_restore_has_discarded() -> None:
    discarded = "last-20261221T000000Z-r99-etcd-1.db"
    cluster = DeletableCluster(status="DELETE_FAILED", instances={}, snapshots=[f"last-{HOURLY}", discarded])
    restored_at = snapshot_names.extract_time(discarded) + 5
    change_state(
        cluster, recovery=RecoveryRecord(1, started_at=restored_at, snapshot_uri=f"s3://b/restore/{HOURLY}")
    )
    cluster.run_delete()
    assert f"restore s3://bucket/etcd/snapshots/last-{HOURLY}" in cluster.terminal.stdout


def test_steps_do_not_take_a_diverged_member_for_the_cluster() -> None:
    cluster = fail_first_deletion(takes_snapshot=False)
    cluster.history = HealthHistory(divergences=(Divergence(**SPLIT),))
    steps = assert_nothing_is_deleted(cluster)
    assert "/last-split-" in steps
    assert "manual.db" not in steps


@pytest.mark.parametrize(
    ("facts", "first_call"),
    [
        ({"resources": ("Cluster", "Zone")}, (STACK_ID, ["Cluster", "Zone"])),
        ({"resources": ("Cluster", "Zone", "NetworkProvider")}, (STACK_ID, ["Cluster"])),
        ({"resources": ("Cluster", "Provider")}, (STACK_ID, [])),
        ({"resources": ("Cluster", "Provider"), "missing": ("Provider",)}, (STACK_ID, ["Cluster"])),
        ({"resources": ("Cluster",), "own_functions": ()}, (STACK_ID, [])),
        ({"member_resources": ("Member",)}, (MEMBER_STACK_ID, ["Member"])),
    ],
)
def test_forced_deletion_skips_only_the_resources_whose_function_is_gone(
    facts: dict[str, Any], first_call: tuple[str, list[str]]
) -> None:
    cluster = DeletableCluster(status="DELETE_FAILED", **facts)
    cluster.run_delete("--without-snapshot")
    assert cluster.retained[0] == first_call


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
    names: list[str], statement: str
) -> None:
    cluster = DeletableCluster(status="DELETE_FAILED", instances={}, snapshots=names)
    change_state(
        cluster, recovery=RecoveryRecord(1, started_at=1_700_000_000, snapshot_uri="s3://other/backup.db")
    )
    cluster.run_delete()
    assert statement in cluster.terminal.stdout


@pytest.mark.parametrize(("policy", "is_kept"), [("etcd-resize-functions", False), ("company", True)])
def test_restore_command_names_no_boundary_that_is_deleted_with_the_service_role(
    policy: str, *, is_kept: bool
) -> None:
    cluster = DeletableCluster(instances={}, snapshots=[HOURLY])
    cluster.parameters["PermissionsBoundary"] = f"arn:aws:iam::123456789012:policy/{policy}"
    cluster.run_delete()
    assert ("PermissionsBoundary=" in cluster.terminal.stdout.splitlines()[-1]) == is_kept


def test_interrupted_deletion_has_warned_and_names_what_is_left_undone() -> None:
    cluster = DeletableCluster(report=SILENT_REPORT, snapshots=[HOURLY])
    cluster.parameters |= {"SnapshotRetentionDays": "14", "ClusterSize": "5"}
    cluster.handle_delete = Mock(side_effect=KeyboardInterrupt)
    with pytest.raises(CommandFailedError, match=r"^interrupted") as interruption:
        cluster.run_delete("--without-snapshot", "--yes")
    assert re.search(r"(?s)It expires on 2027-01-03.*clients need new certificates", cluster.terminal.stdout)
    _, cleanup, restore = str(interruption.value).split("\n", 2)
    assert re.search(r"termination protection.*DNS records.*etcd-resize delete --without-snapshot", cleanup)
    assert re.search(r"s3://bucket/etcd/snapshots/.*\netcd-resize restore SNAPSHOT ClusterSize=5$", restore)
    cluster.status, cluster.handle_delete = "DELETE_IN_PROGRESS", lambda: None
    cluster.run_delete("--without-snapshot")
    assert (cluster.status, cluster.list_remaining_instances()) == ("DELETE_COMPLETE", [])


def test_forced_deletion_terminates_an_instance_that_no_stack_deletes() -> None:
    cluster = DeletableCluster(status="DELETE_FAILED", report=None)
    cluster.account.responses["list_stacks"] = {"StackSummaries": []}
    cluster.run_delete("--without-snapshot")
    assert (cluster.status, cluster.list_remaining_instances()) == ("DELETE_COMPLETE", [])


@pytest.mark.parametrize("key", ["", "arn:aws:kms:eu-west-1:123456789012:key/copies"])
def test_restore_command_keeps_the_copies_only_if_they_have_a_key(key: str) -> None:
    cluster = DeletableCluster(instances={}, snapshots=[HOURLY])
    cluster.parameters |= {"SnapshotCopyBucket": "copies", "SnapshotCopyKeyArn": key}
    cluster.run_delete()

    output = cluster.terminal.stdout
    assert ("SnapshotCopyBucket=copies" in output.splitlines()[-1]) == bool(key)
    assert ("The new stack makes no copies" in output) != bool(key)
