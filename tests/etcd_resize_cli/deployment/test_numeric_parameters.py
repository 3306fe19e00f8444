"""Test that a malformed number is refused with a message, before a preview or a deployment uses it."""

from __future__ import annotations

import pytest

from etcd_resize_cli.deployment.release_template import get_parameter_types
from tests.support.account.clusters import add_cluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.stack_kinds import create_project_stack
from tests.support.checkout.templates import TEMPLATE_DEFAULTS


@pytest.mark.parametrize("command", ["deploy --dry-run", "deploy", "replace --all --dry-run"])
def test_fraction_is_refused_where_the_functions_need_a_whole_number(command: str) -> None:
    account = create_project_stack().account

    terminal = account.run(f"etcd-resize {command} VolumeSize=30.0")

    assert terminal.error.endswith("VolumeSize must be a whole number, and not '30.0'")
    assert not account.list_requests("create_change_set")


@pytest.mark.parametrize("value", ["1.5", "many", ""])
def test_no_numeric_parameter_ends_a_preview_in_a_traceback(account: FakeAccount, value: str) -> None:
    add_cluster(account).parameters = TEMPLATE_DEFAULTS | {"ClusterSize": "1"}

    for name, parameter_type in get_parameter_types().items():
        if parameter_type == "Number":
            terminal = account.run(f"etcd-resize deploy --dry-run {name}={value}")
            assert terminal.exit_status == 0 or terminal.error.startswith(f"{name} must be"), terminal.output
