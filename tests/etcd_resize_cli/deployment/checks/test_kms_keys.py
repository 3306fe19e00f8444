"""Test what the command checks about the user's KMS keys before a deployment."""

from __future__ import annotations

import re

import pytest

from etcd_resize_cli.cloud.iam.roles import ServiceRole
from etcd_resize_cli.deployment.checks import kms_keys
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.stack_parameters import StackParameters
from tests.support.account.fake_account import REGION, FakeAccount
from tests.support.account.services import build_error

OWN_KEY, FOREIGN_KEY = (f"arn:aws:kms:{REGION}:{digit * 12}:key/example" for digit in "02")
REVISION_OF_RELEASE_0_14 = 30


def build_role(prefix: str, revision: int) -> ServiceRole:
    suffix = f"-{prefix}" if prefix else ""
    iam = "arn:aws:iam::000000000000"
    return ServiceRole(
        f"{iam}:role/etcd-resize{suffix}", f"{iam}:policy/etcd-resize-functions{suffix}", revision, "", prefix
    )


@pytest.mark.parametrize(
    ("prefix", "name", "value", "key", "needs_new_role"),
    [
        ("", "SnapshotKeyArn", OWN_KEY, "", False),
        ("", "SnapshotCopyKeyArn", OWN_KEY, "", False),
        ("", "SnapshotCopyKeyArn", FOREIGN_KEY, "", True),
        ("", "RestoreFrom", "s3://backups/monday.db", OWN_KEY, False),
        ("", "RestoreFrom", "s3://backups/monday.db", FOREIGN_KEY, True),
        ("orders", "SnapshotKeyArn", FOREIGN_KEY, "", False),
        ("orders", "SnapshotCopyKeyArn", OWN_KEY, "", True),
        ("orders", "RestoreFrom", "s3://orders-snapshots-1/monday.db", OWN_KEY, False),
        ("orders", "BaseUserData", "s3://documents/user-data", "", False),
        ("orders", "BaseUserData", "s3://documents/user-data", OWN_KEY, True),
        ("orders", "ExistingTlsBucketKey", "documents/authority.json", OWN_KEY, True),
    ],
)
def test_role_must_be_updated_only_for_a_key_that_its_boundary_denies(
    account: FakeAccount, prefix: str, name: str, value: str, key: str, *, needs_new_role: bool
) -> None:
    account.responses["head_object"] = lambda _: {"SSEKMSKeyId": key} if key else {}
    connection, changed = account.connect(), {name: value}
    kms_keys.require_role_allows_keys(
        connection, build_role(prefix, kms_keys.FIRST_ROLE_REVISION_FOR_ALL_KEYS), changed
    )
    old_role = build_role(prefix, REVISION_OF_RELEASE_0_14)
    if needs_new_role:
        with pytest.raises(CommandError, match=f"the KMS key that {name} needs: run etcd-resize role"):
            kms_keys.require_role_allows_keys(connection, old_role, changed)
    else:
        kms_keys.require_role_allows_keys(connection, old_role, changed)


@pytest.mark.parametrize(
    ("before", "manager", "refusal"),
    [
        ({"SnapshotKeyArn": ""}, "CUSTOMER", ""),
        ({}, "CUSTOMER", ""),
        ({"SnapshotKeyArn": ""}, "AWS", "lets every reader of the bucket use it"),
        ({"SnapshotKeyArn": OWN_KEY}, "AWS", ""),
        ({"ClusterSize": "3"}, "CUSTOMER", "deploy this release without a key first"),
    ],
)
def test_new_key_must_protect_the_data_and_allow_a_rollback(
    account: FakeAccount, before: dict[str, str], manager: str, refusal: str
) -> None:
    account.responses["describe_key"] = lambda _: {"KeyMetadata": {"KeyManager": manager}}
    values = StackParameters({"SnapshotKeyArn": OWN_KEY})
    problems = [*kms_keys.check_new_keys(account.connect(), "etcd", values, StackParameters(before))]
    assert [refusal in str(problem) for problem in problems] == [True] * bool(refusal)


@pytest.mark.parametrize(
    ("response", "stack_key", "warnings"),
    [
        ({"SSEKMSKeyId": OWN_KEY}, "", ["Warning: this snapshot has a KMS key"]),
        ({"SSEKMSKeyId": OWN_KEY}, FOREIGN_KEY, []),
        ({}, "", []),
        (None, "", ["Warning: could not check whether this snapshot has a KMS key"]),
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
