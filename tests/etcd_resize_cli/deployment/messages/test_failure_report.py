"""Test what the report of a failed creation and ``why`` say about the data that the rollback has left."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from etcd_resize_cli.deployment.messages.failure_report import explain_last_failure
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import build_error
from tests.support.account.services.stacks import ResourceRecord, StackRecord

FOLDER = "orders/snapshots/"
LAST_SNAPSHOT = f"{FOLDER}last-20270201T120000Z-r9-orders-1.db"

Reporter = Callable[[FakeAccount, StackRecord], str]


def add_failed_creation(account: FakeAccount, status: str = "ROLLBACK_COMPLETE") -> StackRecord:
    """Add a stack whose creation has failed. A rollback that fails does not get as far as the bucket."""
    account.s3.buckets["bucket"] = account.region
    stack = account.cloudformation.add_stack(parameters={"ClusterSize": "1", "ClusterName": "orders"})

    stack.set_status("CREATE_IN_PROGRESS")
    stack.add_event("Snapshots", ResourceRecord("AWS::S3::Bucket", "bucket"))
    stack.add_event("Cluster", ResourceRecord("Custom::EtcdCluster", "cluster", "CREATE_FAILED", "it hangs"))

    stack.set_status("ROLLBACK_IN_PROGRESS")
    if status != "ROLLBACK_FAILED":
        stack.add_event("Snapshots", ResourceRecord("AWS::S3::Bucket", "bucket", "DELETE_SKIPPED"))
    stack.set_status(status)
    return stack


def report_failure(account: FakeAccount, stack: StackRecord) -> str:
    return explain_last_failure(account.connect(), stack.id, stack.status)


def run_why(account: FakeAccount, stack: StackRecord) -> str:
    terminal = account.run(f"etcd-resize why --stack {stack.name}")
    terminal.check_exit_status()
    return terminal.output


@pytest.mark.parametrize("report", [report_failure, run_why])
@pytest.mark.parametrize("status", ["ROLLBACK_COMPLETE", "ROLLBACK_FAILED"])
def test_failed_creation_names_its_last_snapshot(account: FakeAccount, report: Reporter, status: str) -> None:
    stack = add_failed_creation(account, status)
    account.s3.add_object("bucket", f"{FOLDER}20270201T110000Z-r5-orders-1.db", b"data")
    account.s3.add_object("bucket", LAST_SNAPSHOT, b"data")
    account.s3.add_object("bucket", f"{FOLDER}last-split-20270201T130000Z-r12-orders-2.db", b"data")

    output = report(account, stack)

    assert [word for word in output.split() if word.startswith("s3://")] == [f"s3://bucket/{LAST_SNAPSHOT}"]
    assert "no snapshot" not in output


@pytest.mark.parametrize("report", [report_failure, run_why])
def test_empty_bucket_is_named_without_advising_a_purge(account: FakeAccount, report: Reporter) -> None:
    output = report(account, add_failed_creation(account))

    assert "The bucket bucket is left. It has no snapshot" in output
    assert "purge" not in output


def test_unreadable_bucket_hides_no_failure_and_does_not_count_as_empty(account: FakeAccount) -> None:
    stack = add_failed_creation(account)
    account.responses["list_objects_v2"] = build_error("AccessDenied", status=403)
    account.responses["list_object_versions"] = build_error("AccessDenied", status=403)

    output = run_why(account, stack)

    assert "it hangs" in output
    assert "cannot list the stack's bucket" in output
    assert "no snapshot" not in output
