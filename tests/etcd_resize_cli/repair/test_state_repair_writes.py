"""Test that the repairs of the stored state overwrite nothing that has changed, and say what has failed."""

from __future__ import annotations

import io
import json
from datetime import UTC, datetime
from typing import Any
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError

from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.state_repair import StoredState

STACK = Stack("etcd", "arn", "UPDATE_COMPLETE", {"Tls": "off"}, {"SnapshotsBucket": "bucket"})
STATE_KEY, SETTINGS_KEY = "etcd/stacks/etcd/state.json", "etcd/stacks/etcd/settings.json"


def create_stored_state(versions: dict[str, list[str]]) -> tuple[StoredState, Mock]:
    """Return the stored state in a bucket that has these version IDs for each key, and the mock of S3."""
    account, now = Mock(), datetime.now(UTC)
    s3 = account.client("s3")
    listed = [
        {"Key": key, "VersionId": version, "ETag": f"etag-{version}", "LastModified": now}
        for key, key_versions in versions.items()
        for version in key_versions
    ]
    s3.get_paginator().paginate.return_value = [{"Versions": listed}]
    s3.get_object.side_effect = lambda **_: {"Body": io.BytesIO(json.dumps({}).encode())}
    stored_state = StoredState(account, STACK)
    stored_state._cluster.desired_members = ()
    stored_state._writer.valid_state_version_id = "old"
    return stored_state, s3


def test_state_is_written_only_if_it_is_unchanged_since_the_plan() -> None:
    stored_state, s3 = create_stored_state({STATE_KEY: ["new", "old"], SETTINGS_KEY: ["only"]})
    (repair,) = stored_state.plan_repairs()
    s3.put_object.side_effect = ClientError({"Error": {"Code": "PreconditionFailed"}}, "PutObject")
    with pytest.raises(CommandError, match=r"state\.json has changed in the meantime"):
        repair.perform()
    assert s3.put_object.call_args.kwargs["IfMatch"] == "etag-new"


def test_missing_object_is_written_only_if_it_is_still_missing() -> None:
    stored_state, s3 = create_stored_state({STATE_KEY: ["old"]})
    assert len([*stored_state.plan_repairs()]) == 1
    stored_state._objects.write_json(SETTINGS_KEY, {})
    assert s3.put_object.call_args.kwargs["IfNoneMatch"] == "*"


def test_failure_to_delete_an_untrusted_authority_is_not_called_an_undeletion(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    stored_state, s3 = create_stored_state(
        {STATE_KEY: ["old"], SETTINGS_KEY: ["only"], "etcd/pki/authority": ["a"]}
    )
    monkeypatch.setattr(stored_state.trust, "find_untrusted_ca_version_ids", lambda: ["a"])
    errors: list[dict[str, Any]] = [{"Key": "etcd/pki/authority", "Code": "AccessDenied"}]
    s3.delete_objects.return_value = {"Errors": errors}
    (repair,) = stored_state.plan_repairs()
    with pytest.raises(CommandError, match=r"^cannot delete a version of etcd/pki/authority: AccessDenied$"):
        repair.perform()
