"""Test what the command says about the snapshots, the parameters and the role of a deleted stack."""

from __future__ import annotations

import shlex
from datetime import UTC, datetime

import pytest

from etcd_resize.aws.queries import list_deleted_stacks_that_ran
from etcd_resize.model.recovery.deleted_stacks import DeletedStack
from etcd_resize_cli.deployment.earlier_stacks import confirm_repeated_snapshot
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCOUNT_ID, REGION, build_error
from tests.support.account.services.stacks import ResourceRecord, StackRecord

BUCKET = "etcd-snapshots-abc123"
OLDER_KEY = "etcd/snapshots/last-20270101T120000Z-r7-etcd-1.db"
NEWEST_KEY = "etcd/snapshots/last-20270101T120030Z-r9-etcd-1.db"
NEWEST = f"s3://{BUCKET}/{NEWEST_KEY}"
ROLE_ARN = f"arn:aws:iam::{ACCOUNT_ID}:role/etcd-resize-etcd"


@pytest.fixture
def account() -> FakeAccount:
    """Return an account in which the stack ``etcd`` and its service role are deleted."""
    account = FakeAccount()
    account.cloudformation.add_stack(
        "etcd",
        "DELETE_COMPLETE",
        parameters={"ClusterSize": "5", "SnapshotRate": ""},
        outputs={"SnapshotsBucket": BUCKET},
        details={"RoleARN": ROLE_ARN},
    )
    for key in (OLDER_KEY, NEWEST_KEY):
        account.s3.add_object(BUCKET, key, b"data")
    return account


def test_list_of_a_deleted_stack_ends_with_the_command_that_creates_it_again(account: FakeAccount) -> None:
    terminal = account.run("etcd-resize snapshot --list")

    assert terminal.exit_status == 0
    assert terminal.stdout.split()[-1] == NEWEST
    assert shlex.split(terminal.stderr.splitlines()[-1]) == [
        *("etcd-resize", "restore", NEWEST),
        *("ClusterSize=5", "SnapshotRate=", f"--role-arn={ROLE_ARN}"),
    ]


def test_printed_restore_creates_no_stack_without_its_deleted_role(account: FakeAccount) -> None:
    restore = account.run("etcd-resize snapshot --list").stderr.splitlines()[-1]

    terminal = account.run(restore)

    assert terminal.error.rstrip().endswith("\n  etcd-resize role --prefix etcd")
    assert account.list_requests("create_change_set") == []


def test_empty_list_names_the_snapshots_of_an_earlier_stack(account: FakeAccount) -> None:
    account.s3.buckets["new"] = REGION
    account.cloudformation.add_stack(
        "etcd", parameters={"ClusterSize": "3"}, outputs={"SnapshotsBucket": "new"}
    )

    terminal = account.run("etcd-resize snapshot --list")

    assert (terminal.exit_status, terminal.stdout) == (0, "")
    assert terminal.stderr.split()[-1] == NEWEST


def test_deleted_stack_without_its_bucket_is_only_missing(account: FakeAccount) -> None:
    del account.s3.buckets[BUCKET]

    assert "there is no stack etcd" in account.run("etcd-resize snapshot --list").error


@pytest.mark.parametrize(
    ("restore_from", "warns"),
    [("", True), (f"s3://{BUCKET}/{OLDER_KEY}", True), (NEWEST, False), ("off", False)],
)
def test_new_stack_warns_if_it_lacks_the_newest_data(
    account: FakeAccount, restore_from: str, *, warns: bool
) -> None:
    account.responses["get_object"] = build_error("AccessDenied", status=403)

    terminal = account.run(f"etcd-resize deploy --yes RestoreFrom={restore_from}")

    terminal.check_exit_status()
    assert (f"The newest is:\n  {NEWEST}" in terminal.output) == warns


def test_update_prints_the_stacks_warnings_only_if_they_have_changed() -> None:
    account = FakeAccount()
    stack = account.cloudformation.add_stack(
        parameters={"ClusterSize": "3"}, outputs={"Warnings": "a deleted stack may have left data"}
    )

    def warn_of_zone(_: dict[str, str]) -> str:
        stack.outputs["Warnings"] = "one zone is critical"
        return ""

    unrelated = account.run("etcd-resize deploy --yes SnapshotRetentionDays=3")
    stack.apply_parameters = warn_of_zone
    related = account.run("etcd-resize deploy --yes SnapshotRetentionDays=4")

    assert unrelated.exit_status == 0
    assert "may have left data" not in unrelated.output
    assert "Warning: one zone is critical" in related.output


@pytest.mark.parametrize(
    ("parameter", "is_new"),
    [("", True), ("Tls=off", False), ("ExistingTlsBucketKey=certificates/ca.zip", False)],
)
def test_restore_advises_new_certificates_only_for_a_new_authority(parameter: str, *, is_new: bool) -> None:
    account = FakeAccount()
    account.responses["head_object"] = {"ContentLength": 1}
    account.responses["get_object"] = build_error("AccessDenied", status=403)

    terminal = account.run(f"etcd-resize --stack orders restore {NEWEST} --yes {parameter}")

    terminal.check_exit_status()
    assert ("\n  etcd-resize --stack orders client add NAME\n" in terminal.output) == is_new


@pytest.mark.parametrize("argument", [NEWEST, f"{NEWEST}@confirm-expired"])
@pytest.mark.parametrize(
    ("status", "confirmation"), [("CREATE_COMPLETE", "@confirm-1"), ("ROLLBACK_COMPLETE", "")]
)
def test_restore_confirms_the_snapshot_of_a_deleted_stack_that_ran(
    argument: str, status: str, confirmation: str
) -> None:
    account = FakeAccount()
    account.responses["head_object"] = {"ContentLength": 1}
    account.responses["get_object"] = build_error("AccessDenied", status=403)
    deleted = account.cloudformation.add_stack(parameters={"ClusterSize": "1", "RestoreFrom": NEWEST})
    deleted.set_status(status, "DELETE_COMPLETE")

    account.run(f"etcd-resize restore {argument} --yes").check_exit_status()

    assert account.cloudformation.find_stack("etcd").parameters["RestoreFrom"] == NEWEST + confirmation


def test_snapshot_of_another_stack_is_confirmed_too() -> None:
    account = FakeAccount()
    deleted = account.cloudformation.add_stack(
        "staging", parameters={"ClusterSize": "1", "RestoreFrom": NEWEST}
    )
    deleted.set_status("CREATE_COMPLETE", "DELETE_COMPLETE")

    assert confirm_repeated_snapshot(account.connect(), "staging", NEWEST) == f"{NEWEST}@confirm-1"


def add_deleted_stack(account: FakeAccount, name: str = "etcd", *, year: int = 2026) -> StackRecord:
    """Add a stack that was created from the newest snapshot in this year, and has been deleted since."""
    stack = account.cloudformation.add_stack(name, parameters={"ClusterSize": "1", "RestoreFrom": NEWEST})
    stack.details["CreationTime"] = datetime(year, 1, 1, tzinfo=UTC)

    stack.set_status("CREATE_COMPLETE", "DELETE_IN_PROGRESS")
    stack.add_event("Snapshots", ResourceRecord("AWS::S3::Bucket", f"bucket-{year}", "DELETE_SKIPPED"))
    stack.set_status("DELETE_COMPLETE")
    return stack


def test_confirmation_names_the_stack_that_was_deleted_last() -> None:
    account = FakeAccount()
    for year in (2024, 2026, 2025):
        add_deleted_stack(account, year=year)

    assert confirm_repeated_snapshot(account.connect(), "etcd", NEWEST) == f"{NEWEST}@confirm-2"


def test_only_deleted_clusters_of_the_same_name_that_ran_are_listed() -> None:
    account = FakeAccount()
    cluster = add_deleted_stack(account)
    add_deleted_stack(account, "billing")
    add_deleted_stack(account).parameters.clear()

    failed = account.cloudformation.add_stack(parameters=cluster.parameters)
    failed.add_event("Snapshots", ResourceRecord("AWS::S3::Bucket", "empty", "CREATE_COMPLETE"))
    failed.set_status("ROLLBACK_COMPLETE", "DELETE_COMPLETE")

    listed = list_deleted_stacks_that_ran(account.connect().client("cloudformation"), "etcd")

    assert listed == [DeletedStack(cluster.id, NEWEST, "bucket-2026")]


def test_restore_into_a_new_stack_honours_the_choice_for_leases() -> None:
    account = FakeAccount()
    account.responses["head_object"] = {"ContentLength": 1}
    account.responses["get_object"] = build_error("AccessDenied", status=403)

    account.run(f"etcd-resize restore {NEWEST} --leases keep --yes").check_exit_status()

    assert account.cloudformation.find_stack("etcd").parameters["RestoreLeases"] == "keep"
