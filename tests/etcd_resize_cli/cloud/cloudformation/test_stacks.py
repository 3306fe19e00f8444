"""Test the errors for a stack whose status does not allow a command."""

from __future__ import annotations

import pytest

from etcd_resize_cli.access import connection
from etcd_resize_cli.cloud.cloudformation import stacks
from etcd_resize_cli.cloud.cloudformation.stacks import get_stack
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError
from tests.support.account.clusters import create_account
from tests.support.account.services import ACCESS_DENIED, Document


@pytest.mark.parametrize(
    "status", ["UPDATE_IN_PROGRESS", "UPDATE_ROLLBACK_IN_PROGRESS", "CREATE_IN_PROGRESS"]
)
def test_command_asks_to_wait_while_stack_operation_is_in_progress(status: str) -> None:
    with pytest.raises(CommandError, match=f"{status}. Run this again when etcd-resize status"):
        stacks.require_updatable(stacks.Stack("etcd", "arn:stack", status, {}, {}))
    updated = stacks.Stack("etcd", "arn:stack", "UPDATE_COMPLETE", {}, {})
    assert stacks.require_updatable(updated) is updated


@pytest.mark.parametrize(
    ("is_express", "remedy"),
    [
        (False, "run aws cloudformation rollback-stack --stack-name etcd$"),
        (True, "sam deploy --express --disable-rollback$"),
    ],
)
def test_a_failed_update_without_a_rollback_blocks_only_updates(remedy: str, *, is_express: bool) -> None:
    stack = stacks.Stack("etcd", "arn:stack", "UPDATE_FAILED", {}, {}, is_express=is_express)
    with pytest.raises(CommandError, match=remedy):
        stacks.require_updatable(stack)
    assert stacks.require_operable(stack) is stack


def test_failed_rollback_recommends_repair() -> None:
    """CloudFormation refuses every update until the rollback has been continued."""
    stuck = stacks.Stack("etcd", "arn:stack", "UPDATE_ROLLBACK_FAILED", {}, {})
    with pytest.raises(CommandError, match="run etcd-resize repair, which continues the rollback"):
        stacks.require_updatable(stuck)


@pytest.mark.parametrize(
    ("status", "reason"),
    [
        ("ROLLBACK_COMPLETE", "the first deploy of etcd failed: etcd-resize why says why"),
        ("ROLLBACK_FAILED", "the first deploy of etcd failed: etcd-resize why says why"),
        ("CREATE_FAILED", "can only be deleted: run etcd-resize delete"),
        ("CREATE_IN_PROGRESS", "CloudFormation is changing the stack etcd"),
        ("UPDATE_COMPLETE", "has no output ClientEndpoints"),
    ],
)
def test_connect_says_why_a_stack_has_no_endpoints(status: str, reason: str) -> None:
    stack = stacks.Stack("etcd", "arn:stack", status, {"ClusterSize": "3"}, {})
    with pytest.raises(CommandError, match=reason):
        connection.download_certificates_and_build_etcdctl_exports(Account("", ""), stack)


@pytest.mark.parametrize(
    ("names", "responses", "hint"),
    [
        (["orders", "etcd"], {}, "set --stack to its name: etcd, orders."),
        ([], {}, "This region has no other cluster."),
        (["etcd"], {"get_template_summary": ACCESS_DENIED}, "Check its name."),
    ],
)
def test_missing_stack_gets_the_other_clusters_and_the_region_before_the_advice_to_create_it(
    names: list[str], responses: Document, hint: str
) -> None:
    account = create_account(*names)
    account.responses = responses
    with pytest.raises(
        CommandError, match=f"^there is no stack etcdd .*{hint} .*--region.* etcd-resize deploy"
    ):
        get_stack(account.connect(), "etcdd")
