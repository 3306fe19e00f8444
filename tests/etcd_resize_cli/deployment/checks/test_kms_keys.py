"""Test what the command checks about the user's KMS keys before a deployment."""

from __future__ import annotations

import re

import pytest

from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.deployment.checks import kms_keys
from etcd_resize_cli.stack_parameters import StackParameters
from tests.support.account.fake_account import REGION, FakeAccount
from tests.support.account.services import build_error

OWN_KEY, FOREIGN_KEY = (f"arn:aws:kms:{REGION}:{digit * 12}:key/example" for digit in "02")


@pytest.mark.parametrize(
    ("before", "manager", "refusal"),
    [
        ({"SnapshotKeyArn": ""}, "CUSTOMER", ""),
        ({}, "CUSTOMER", ""),
        ({"SnapshotKeyArn": ""}, "AWS", "lets every reader of the bucket use it"),
        ({"SnapshotKeyArn": OWN_KEY}, "AWS", ""),
    ],
)
def test_new_key_must_protect_the_data(
    account: FakeAccount, before: dict[str, str], manager: str, refusal: str
) -> None:
    account.responses["describe_key"] = lambda _: {"KeyMetadata": {"KeyManager": manager}}
    values = StackParameters({"SnapshotKeyArn": OWN_KEY})
    problems = [*kms_keys.check_new_keys(account.connect(), "etcd", values, StackParameters(before))]
    assert [refusal in str(problem) for problem in problems] == [True] * bool(refusal)


@pytest.mark.parametrize(
    ("response", "stack_key", "warnings"),
    [
        ({"SSEKMSKeyId": OWN_KEY}, "", []),
        ({"SSEKMSKeyId": OWN_KEY}, "off", ["Warning: this snapshot has a KMS key"]),
        ({"SSEKMSKeyId": OWN_KEY}, FOREIGN_KEY, []),
        ({}, "off", []),
        (None, "", []),
        (None, "off", ["Warning: could not check whether this snapshot has a KMS key"]),
        (None, FOREIGN_KEY, []),
    ],
)
def test_restore_warns_only_if_the_new_stack_may_drop_the_key_of_its_snapshot(
    account: FakeAccount, response: dict[str, str] | None, stack_key: str, warnings: list[str]
) -> None:
    def head_object(request: dict[str, str]) -> dict[str, object]:
        if request["Key"] != "last.db":
            raise build_error("404", "Not Found", 404)
        if response is None:
            raise build_error("403", "Forbidden", 403)
        return {"ContentLength": 1, **response}

    account.responses["head_object"] = head_object
    terminal = account.run(f"etcd-resize restore s3://bucket/last.db --yes SnapshotKeyArn={stack_key}")
    assert (terminal.exit_status, re.findall(r"Warning: .*has a KMS key", terminal.output)) == (0, warnings)


@pytest.mark.parametrize(
    ("value", "output", "snapshot_key", "warns"),
    [
        ("off", "SnapshotsBucket", OWN_KEY, True),
        ("", "SnapshotsBucket", OWN_KEY, True),
        ("", "SnapshotKey", OWN_KEY, False),
        ("off", "SnapshotsBucket", "", False),
    ],
)
def test_restore_into_an_existing_stack_warns_only_if_that_has_no_key(
    account: FakeAccount, value: str, output: str, snapshot_key: str, *, warns: bool
) -> None:
    account.responses["head_object"] = {"SSEKMSKeyId": snapshot_key}
    stack = Stack("etcd", "id", "UPDATE_COMPLETE", {"SnapshotKeyArn": value}, {output: "value"})
    assert (
        bool(kms_keys.describe_key_dropped_by_stack(account.connect(), stack, "s3://bucket/last.db")) == warns
    )
