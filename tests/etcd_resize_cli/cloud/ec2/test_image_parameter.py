"""Test the way out for a stack whose ``ImageId`` names a deleted SSM parameter."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError
from rich.console import Console

from etcd_resize.errors import REPAIR_COMMAND
from etcd_resize_cli.cloud import resource_inventory
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.ec2 import image_parameter
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair import cluster_repair
from tests.support.account.fake_account import FakeAccount

IMAGE = "ami-0123456789abcdef0"
DENIED = ClientError({"Error": {"Code": "AccessDeniedException"}}, "Call")


def make_stack(name: str = "/my/image", value: str = IMAGE) -> tuple[FakeAccount, Stack]:
    """Return an account in which the parameter is deleted, and the stack that names it."""
    account = FakeAccount()
    account.ssm.missing_names.add(name)
    stack_id = account.cloudformation.add_stack().id
    resolved = {"ImageId": value} if value else {}
    return account, Stack(
        "etcd", stack_id, "UPDATE_COMPLETE", {"ImageId": name}, {}, resolved_parameters=resolved
    )


def test_repair_creates_the_parameter_with_its_last_value_and_its_tag() -> None:
    account, stack = make_stack()
    inventory = resource_inventory.take_inventory(account.connect(), stack)
    (problem,) = inventory.list_problems(stack.status)
    assert ("/my/image" in problem.text, problem.command) == (True, REPAIR_COMMAND)
    assert cluster_repair.confirm_and_recreate_image_parameter(
        account.connect(), stack, inventory, needs_confirmation=False
    )
    assert account.list_requests("put_parameter") == [
        {
            "Name": "/my/image",
            "Type": "String",
            "Value": IMAGE,
            "Tags": [{"Key": "etcd-resize", "Value": "image"}],
        }
    ]


@pytest.mark.parametrize(
    ("name", "value"),
    [("/aws/service/debian/release/9/latest/arm64", IMAGE), ("/my/image:3", IMAGE), ("/my/image", "")],
)
def test_user_chooses_another_parameter_if_it_cannot_be_created(name: str, value: str) -> None:
    account, stack = make_stack(name, value)
    inventory = resource_inventory.take_inventory(account.connect(), stack)
    (problem,) = inventory.list_problems(stack.status)
    assert ("replace --all ImageId=" in problem.remedy, problem.command) == (True, "")
    assert not cluster_repair.confirm_and_recreate_image_parameter(
        account.connect(), stack, inventory, needs_confirmation=False
    )
    assert not inventory.damages, "those would stop the repair of a lost quorum"


def test_parameter_that_cannot_be_read_is_not_deleted() -> None:
    account, stack = make_stack()
    account.responses["get_parameters"] = DENIED
    assert resource_inventory.take_inventory(account.connect(), stack).list_problems(stack.status) == []


def test_repair_goes_on_without_the_permission_to_create_the_parameter() -> None:
    account, stack = make_stack()
    account.responses["put_parameter"] = DENIED
    assert not cluster_repair.confirm_and_recreate_image_parameter(
        account.connect(),
        stack,
        resource_inventory.take_inventory(account.connect(), stack),
        needs_confirmation=False,
    )


def test_update_is_refused_with_the_remedy_unless_it_names_another_parameter() -> None:
    account, stack = make_stack()
    with pytest.raises(CommandError, match=f"/my/image.*run {REPAIR_COMMAND}"):
        StackChanger(account.connect(), "etcd", Console()).update(stack, {"ClusterSize": "5"})
    assert account.list_requests("create_change_set") == []
    image_parameter.require_image_parameter(account.connect(), stack, {"ImageId": "/another/image"})


@pytest.mark.parametrize(
    ("minutes", "status", "waits"),
    [("5", "UPDATE_IN_PROGRESS", 1), ("5", "UPDATE_COMPLETE", 0), ("0", "UPDATE_IN_PROGRESS", 0)],
)
def test_repair_waits_for_the_replacement_that_the_parameter_has_held_up(
    monkeypatch: pytest.MonkeyPatch, minutes: str, status: str, waits: int
) -> None:
    account, stack = make_stack()
    stack, watcher = replace(stack, parameters={"HealAfterMinutes": minutes}), Mock()
    account.lambda_.functions["etcd-etcd-health"] = lambda _: {}
    monkeypatch.setattr(cluster_repair, "StackWatcher", lambda *_: watcher)
    account.cloudformation.stacks[stack.id].status = status
    cluster_repair.trigger_dead_member_replacement_and_wait(account.connect(), stack, Console())
    assert watcher.wait_for_completion.call_count == waits
