"""Test which resources of a member ``repair`` skips when it continues a failed rollback."""

from __future__ import annotations

from dataclasses import replace

import pytest
from rich.console import Console

from etcd_resize_cli.cloud.cloudformation.events import STACK_RESOURCE_TYPE
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.resource_inventory import Inventory, StackResource
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.stack import rollback
from etcd_resize_cli.repair.stack.rollback import INSTANCE_TYPE, INTERFACE_TYPE
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED
from tests.support.account.services.ec2 import InstanceRecord
from tests.support.account.services.stacks import ResourceRecord

STACK = Stack("etcd", "arn:stack/etcd/1", "UPDATE_ROLLBACK_FAILED", {}, {})
MEMBER_STACK_ID = "arn:stack/etcd-Member2-ABCDEF/1"
INVENTORY = Inventory(
    (StackResource(STACK.id, "Member2", STACK_RESOURCE_TYPE, MEMBER_STACK_ID, "UPDATE_FAILED"),)
)
SKIPPED = ["etcd-Member2-ABCDEF.Broken"]


def create_account(
    resource_type: str, state: str = "", failed_in: str = "UPDATE_ROLLBACK_IN_PROGRESS"
) -> FakeAccount:
    """Create an account where a member's resource has failed. EC2 lists it in ``state``, unless that is empty."""
    account = FakeAccount()
    account.cloudformation.add_stack(STACK.id, STACK.status, revert_resources=lambda _: "the cause")
    member = account.cloudformation.add_stack(
        MEMBER_STACK_ID, resources={"Broken": ResourceRecord(resource_type, "id-1")}
    )
    member.set_status(failed_in)
    member.set_resource_status("Broken", "UPDATE_FAILED")
    member.set_status(STACK.status)
    if state == "denied":
        account.responses = dict.fromkeys(
            ("describe_instances", "describe_network_interfaces"), ACCESS_DENIED
        )
    elif state:
        account.ec2.instances["id-1"] = InstanceRecord(state=state)
        account.ec2.interfaces = [{"NetworkInterfaceId": "id-1", "Status": state}]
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
    assert (
        rollback.find_resources_to_skip(create_account(resource_type, state).connect(), INVENTORY, STACK)
        == skipped
    )


def test_resource_that_has_failed_only_in_the_update_is_not_skipped() -> None:
    account = create_account(INSTANCE_TYPE, failed_in="UPDATE_IN_PROGRESS")
    assert rollback.find_resources_to_skip(account.connect(), INVENTORY, STACK) == []


def test_rollback_is_not_repeated_without_another_resource_to_skip(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rollback.failure_report, "explain_last_failure", lambda *_: "the cause")
    account = create_account(INSTANCE_TYPE)
    with pytest.raises(CommandError, match="the cause"):
        rollback.continue_rollback(account.connect(), STACK, lambda: INVENTORY, Console(quiet=True))
    (request,) = account.list_requests("continue_update_rollback")
    assert (request["StackName"], request["ResourcesToSkip"]) == (STACK.id, SKIPPED)


def test_rollback_of_the_users_root_stack_is_left_to_the_user() -> None:
    account = create_account(INSTANCE_TYPE)
    with pytest.raises(CommandError, match=f"--stack-name platform --resources-to-skip {SKIPPED[0]}$"):
        rollback.continue_rollback(
            account.connect(),
            replace(STACK, root_id="arn:stack/platform/1"),
            lambda: INVENTORY,
            Console(quiet=True),
        )
    assert account.list_requests("continue_update_rollback") == []
