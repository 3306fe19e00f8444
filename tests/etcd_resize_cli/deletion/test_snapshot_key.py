"""Test that ``delete`` leads out with the data if ``SnapshotKeyArn`` fails, and otherwise never drops that key."""

from __future__ import annotations

import re

import pytest
from botocore.exceptions import ClientError

from etcd_resize_cli.cloud.cloudformation.stack_outputs import format_key_arn
from tests.support.account.deletable_cluster import DeletableCluster
from tests.support.account.services import ACCESS_DENIED, build_error
from tests.support.account.services.stacks import ResourceRecord
from tests.support.account.terminal import CommandFailedError
from tests.support.fakes.builders.events import STACK_ID
from tests.support.fakes.stacks.stack import FakeStack

KEY = "arn:aws:kms:eu-west-1:000000000000:key/example"
KEY_IS_DISABLED = build_error("KMS.DisabledException", f"{KEY} is disabled")
KEY_IS_DENIED = build_error("AccessDenied", "User: a is not authorized to perform: kms:GenerateDataKey", 403)


def set_key(cluster: DeletableCluster, error: ClientError | None) -> None:
    cluster.parameters["SnapshotKeyArn"] = KEY
    cluster.account.responses |= {
        "create_multipart_upload": error or {"UploadId": "1", "SSEKMSKeyId": KEY},
        "upload_part": {},
        "abort_multipart_upload": {},
    }


def test_deletion_is_refused_before_it_begins_and_names_the_key() -> None:
    world = FakeStack(settings={"SnapshotKeyArn": KEY})
    world.resize(1)
    world.bucket.s3.unusable_keys.add(KEY)
    cluster = DeletableCluster.observe(world)
    set_key(cluster, KEY_IS_DISABLED)
    with pytest.raises(CommandFailedError, match=f"SnapshotKeyArn {KEY} is unusable"):
        cluster.run_delete()
    assert cluster.deletion_modes == []


@pytest.mark.parametrize(
    ("error", "bypasses_key"),
    [(None, False), (ACCESS_DENIED, False), (KEY_IS_DISABLED, True), (KEY_IS_DENIED, True)],
)
def test_manual_steps_bypass_the_key_only_if_kms_rejects_the_upload_and_say_so(
    error: ClientError | None, *, bypasses_key: bool
) -> None:
    cluster = DeletableCluster(status="DELETE_FAILED", report=None)
    set_key(cluster, error)
    with pytest.raises(CommandFailedError) as refusal:
        cluster.run_delete()
    uploads = [line for line in str(refusal.value).splitlines() if "aws s3 cp" in line]
    assert {"--sse AES256" in line for line in uploads} == {bypasses_key}
    assert ("every role that may read" in " ".join(str(refusal.value).split())) == bypasses_key


@pytest.mark.parametrize(
    ("error", "keeps_key"), [(None, True), (KEY_IS_DENIED, True), (KEY_IS_DISABLED, False)]
)
def test_restore_command_keeps_the_key_unless_nobody_can_use_it(
    error: ClientError | None, *, keeps_key: bool
) -> None:
    cluster = DeletableCluster(status="DELETE_FAILED", instances={})
    cluster.store_last_snapshot()
    set_key(cluster, error)
    cluster.run_delete()
    output = cluster.terminal.stdout
    assert (f"SnapshotKeyArn={KEY}" in output, "leaves out SnapshotKeyArn" in output) == (
        keeps_key,
        not keeps_key,
    )


def test_restore_command_keeps_the_key_turned_off() -> None:
    cluster = DeletableCluster(status="DELETE_FAILED", instances={}, parameters={"SnapshotKeyArn": "off"})
    cluster.store_last_snapshot()
    cluster.run_delete()
    assert "SnapshotKeyArn=off" in cluster.terminal.stdout.splitlines()[-1]


def test_each_key_that_remains_is_named_and_purge_is_not_the_next_step() -> None:
    cluster = DeletableCluster(status="DELETE_FAILED", instances={})
    cluster.account.kms.keys |= {
        format_key_arn(STACK_ID, name): state
        for name, state in (("first", "Enabled"), ("second", "Disabled"), ("pending", "PendingDeletion"))
    }
    for name in ("first", "first", "second", "pending", "deleted"):
        cluster.stack.add_event("SnapshotKey", ResourceRecord("AWS::KMS::Key", name))

    cluster.run_delete()

    output = cluster.terminal.stdout
    assert re.findall(r"key/(\w+) remains, and costs \$1", output) == ["second", "first"]
    assert "The deletion keeps the bucket bucket.\n" in output
    assert output.count("an administrator can later run etcd-resize purge bucket\n") == 1
    assert "Next:" not in output


def test_manual_steps_enable_the_key_of_the_certificates_and_no_other() -> None:
    cluster = DeletableCluster(status="DELETE_FAILED", report=None)
    cluster.stack.add_event("SnapshotKey", ResourceRecord("AWS::KMS::Key", "key-2"))
    cluster.account.kms.keys["key-2"] = "Enabled"
    with pytest.raises(CommandFailedError, match="aws kms cancel-key-deletion --key-id key-1"):
        cluster.run_delete()
