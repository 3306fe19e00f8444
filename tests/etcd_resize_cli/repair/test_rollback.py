"""Test which resources of a member ``repair`` skips when it continues a failed rollback."""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError

from etcd_resize_cli.cloud.events import STACK_RESOURCE_TYPE
from etcd_resize_cli.cloud.resource_inventory import Inventory, StackResource
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair import rollback
from etcd_resize_cli.repair.rollback import INSTANCE_TYPE, INTERFACE_TYPE

STACK = Stack("etcd", "arn:stack/etcd/1", "UPDATE_ROLLBACK_FAILED", {}, {})
MEMBER_STACK_ID = "arn:stack/etcd-Member2-ABCDEF/1"
INVENTORY = Inventory(
    (StackResource(STACK.id, "Member2", STACK_RESOURCE_TYPE, MEMBER_STACK_ID, "UPDATE_FAILED"),)
)
SKIPPED = ["etcd-Member2-ABCDEF.Broken"]


def mock_account(resource_type: str, state: str = "", failed_in: str = "UPDATE_ROLLBACK_IN_PROGRESS") -> Mock:
    """Mock an account in which a member's resource has failed. EC2 lists it in ``state``, unless that is empty."""
    resource = {
        "LogicalResourceId": "Broken",
        "PhysicalResourceId": "id-1",
        "ResourceType": resource_type,
        "ResourceStatus": "UPDATE_FAILED",
        "StackId": MEMBER_STACK_ID,
    }
    stack_event = resource | {
        "LogicalResourceId": "etcd-Member2-ABCDEF",
        "PhysicalResourceId": MEMBER_STACK_ID,
    }
    listed = [{"State": {"Name": state}}] if state else []
    page = {
        "StackResourceSummaries": [resource],
        "StackEvents": [
            stack_event | {"ResourceStatus": STACK.status},
            resource,
            stack_event | {"ResourceStatus": failed_in},
        ],
        "Reservations": [{"Instances": listed}],
        "NetworkInterfaces": listed,
    }

    def paginate(**request: Any) -> list[Any]:
        if state == "denied" and "Filters" in request:
            raise ClientError({"Error": {"Code": "UnauthorizedOperation"}}, "DescribeInstances")
        return [page]

    account = Mock()
    account.client().get_paginator().paginate = paginate
    return account


@pytest.mark.parametrize(
    ("resource_type", "state", "skipped"),
    [
        *((INSTANCE_TYPE, state, SKIPPED) for state in ("terminated", "")),
        *((INSTANCE_TYPE, state, []) for state in ("running", "stopped", "shutting-down", "denied")),
        (INTERFACE_TYPE, "", SKIPPED),
        *((INTERFACE_TYPE, state, []) for state in ("available", "denied")),
        ("Custom::EtcdMember", "", []),
    ],
)
def test_resource_is_skipped_only_if_ec2_confirms_that_it_is_gone(
    resource_type: str, state: str, skipped: list[str]
) -> None:
    assert rollback.find_resources_to_skip(mock_account(resource_type, state), INVENTORY, STACK) == skipped


def test_resource_that_has_failed_only_in_the_update_is_not_skipped() -> None:
    account = mock_account(INSTANCE_TYPE, failed_in="UPDATE_IN_PROGRESS")
    assert rollback.find_resources_to_skip(account, INVENTORY, STACK) == []


def test_rollback_is_not_repeated_without_another_resource_to_skip(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rollback, "StackWatcher", lambda *_: Mock(wait_for_completion=lambda: STACK.status))
    monkeypatch.setattr(rollback.failure_report, "explain_last_failure", lambda *_: "the cause")
    account = mock_account(INSTANCE_TYPE)
    with pytest.raises(CommandError, match="the cause"):
        rollback.continue_rollback(account, STACK, lambda: INVENTORY, Mock())
    account.client().continue_update_rollback.assert_called_once_with(
        StackName=STACK.id, ResourcesToSkip=SKIPPED
    )


def test_rollback_of_the_users_root_stack_is_left_to_the_user() -> None:
    account = mock_account(INSTANCE_TYPE)
    with pytest.raises(CommandError, match=f"--stack-name platform --resources-to-skip {SKIPPED[0]}$"):
        rollback.continue_rollback(
            account, replace(STACK, root_id="arn:stack/platform/1"), lambda: INVENTORY, Mock()
        )
    account.client().continue_update_rollback.assert_not_called()
