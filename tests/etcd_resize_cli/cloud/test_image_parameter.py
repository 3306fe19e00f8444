"""Test the way out for a stack whose ``ImageId`` names a deleted SSM parameter."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError
from rich.console import Console

from etcd_resize.errors import REPAIR_COMMAND
from etcd_resize_cli.cloud import image_parameter, resource_inventory
from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair import cluster_repair

IMAGE = "ami-0123456789abcdef0"
DENIED = ClientError({"Error": {"Code": "AccessDeniedException"}}, "Call")


def make_stack(name: str = "/my/image", value: str = IMAGE) -> tuple[Mock, Stack]:
    """Return an account in which the parameter is deleted, and the stack that names it."""
    account = Mock()
    client = account.client()
    client.get_parameters.return_value = {"Parameters": [], "InvalidParameters": [name]}
    client.get_template.return_value = {"TemplateBody": {"Resources": {}}}
    client.get_template_summary.return_value = {"Parameters": []}
    client.get_paginator().paginate.return_value = []
    resolved = {"ImageId": value} if value else {}
    return account, Stack(
        "etcd", "arn", "UPDATE_COMPLETE", {"ImageId": name}, {}, resolved_parameters=resolved
    )


def test_repair_creates_the_parameter_with_its_last_value_and_its_tag() -> None:
    account, stack = make_stack()
    inventory = resource_inventory.take_inventory(account, stack)
    (problem,) = inventory.list_problems(stack.status)
    assert ("/my/image" in problem.text, problem.command) == (True, REPAIR_COMMAND)
    assert cluster_repair.confirm_and_recreate_image_parameter(
        account, stack, inventory, needs_confirmation=False
    )
    account.client().put_parameter.assert_called_once_with(
        Name="/my/image", Type="String", Value=IMAGE, Tags=[{"Key": "etcd-resize", "Value": "image"}]
    )


@pytest.mark.parametrize(
    ("name", "value"),
    [("/aws/service/debian/release/9/latest/arm64", IMAGE), ("/my/image:3", IMAGE), ("/my/image", "")],
)
def test_user_chooses_another_parameter_if_it_cannot_be_created(name: str, value: str) -> None:
    account, stack = make_stack(name, value)
    inventory = resource_inventory.take_inventory(account, stack)
    (problem,) = inventory.list_problems(stack.status)
    assert ("replace --all ImageId=" in problem.remedy, problem.command) == (True, "")
    assert not cluster_repair.confirm_and_recreate_image_parameter(
        account, stack, inventory, needs_confirmation=False
    )
    assert not inventory.damages, "those would stop the repair of a lost quorum"


def test_parameter_that_cannot_be_read_is_not_deleted() -> None:
    account, stack = make_stack()
    account.client().get_parameters.side_effect = DENIED
    assert resource_inventory.take_inventory(account, stack).list_problems(stack.status) == []


def test_repair_goes_on_without_the_permission_to_create_the_parameter() -> None:
    account, stack = make_stack()
    account.client().put_parameter.side_effect = DENIED
    assert not cluster_repair.confirm_and_recreate_image_parameter(
        account, stack, resource_inventory.take_inventory(account, stack), needs_confirmation=False
    )


def test_update_is_refused_with_the_remedy_unless_it_names_another_parameter() -> None:
    account, stack = make_stack()
    with pytest.raises(CommandError, match=f"/my/image.*run {REPAIR_COMMAND}"):
        StackChanger(account, "etcd", Console()).update(stack, {"ClusterSize": "5"})
    account.client().create_change_set.assert_not_called()
    image_parameter.require_image_parameter(account, stack, {"ImageId": "/another/image"})


@pytest.mark.parametrize(
    ("minutes", "status", "waits"),
    [("5", "UPDATE_IN_PROGRESS", 1), ("5", "UPDATE_COMPLETE", 0), ("0", "UPDATE_IN_PROGRESS", 0)],
)
def test_repair_waits_for_the_replacement_that_the_parameter_has_held_up(
    monkeypatch: pytest.MonkeyPatch, minutes: str, status: str, waits: int
) -> None:
    account, stack = make_stack()
    stack, watcher = replace(stack, parameters={"HealAfterMinutes": minutes}), Mock()
    monkeypatch.setattr("etcd_resize_cli.cloud.invocations.invoke_function", Mock(return_value={}))
    monkeypatch.setattr(cluster_repair, "StackWatcher", lambda *_: watcher)
    monkeypatch.setattr(cluster_repair, "get_stack", lambda *_: replace(stack, status=status))
    cluster_repair.trigger_dead_member_replacement_and_wait(account, stack, Console())
    assert watcher.wait_for_completion.call_count == waits
