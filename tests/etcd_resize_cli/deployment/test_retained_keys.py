"""Test that the command says that a deletion keeps a bucket only if it has evidence."""

from __future__ import annotations

import pytest

from etcd_resize_cli.cloud.cloudformation.stack_kinds import StackKind
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.deployment.retained_keys import describe_retained_resources
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services.stacks import ResourceRecord


@pytest.mark.parametrize(
    ("logical_id", "status", "is_kept"),
    [
        ("Snapshots", "DELETE_SKIPPED", True),
        ("Snapshots", "DELETE_COMPLETE", False),
        ("Photos", "DELETE_SKIPPED", False),
    ],
)
def test_bucket_of_a_users_template_counts_as_kept_only_if_its_deletion_was_skipped(
    account: FakeAccount, logical_id: str, status: str, *, is_kept: bool
) -> None:
    record = account.cloudformation.add_stack("etcd", "DELETE_COMPLETE")
    record.add_event(logical_id, ResourceRecord("AWS::S3::Bucket", "data", status))
    stack = Stack(
        "etcd", record.id, "DELETE_COMPLETE", {}, {"SnapshotsBucket": "data"}, kind=StackKind.OWN_TEMPLATE
    )

    advice = describe_retained_resources(account.connect(), stack, "")

    assert ("keeps the bucket data" in advice) == is_kept


@pytest.mark.parametrize(
    ("status", "is_advised"),
    [
        ("UPDATE_COMPLETE", True),
        ("ROLLBACK_COMPLETE", False),
        ("ROLLBACK_FAILED", False),
        ("CREATE_FAILED", False),
    ],
)
def test_purge_is_advised_only_for_the_bucket_of_a_cluster_that_has_run(
    account: FakeAccount, status: str, *, is_advised: bool
) -> None:
    record = account.cloudformation.add_stack("etcd", "DELETE_COMPLETE")
    stack = Stack("etcd", record.id, status, {}, {"SnapshotsBucket": "data"})

    advice = describe_retained_resources(account.connect(), stack, "")

    assert "keeps the bucket data" in advice
    assert ("purge" in advice) == is_advised
    assert advice.endswith("etcd-resize purge data") == is_advised
