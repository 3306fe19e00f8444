"""Test the check that runs before ``replace`` and before a shrink."""

from __future__ import annotations

import re
from unittest.mock import Mock

from tests.support.account.fake_account import FakeAccount
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.fakes.recovery.recovery_steps import create_stack
from tests.support.fakes.services.lambda_limit import LambdaTimeout


def replace_member_and_list_warnings(account: FakeAccount) -> list[str]:
    terminal = account.run("etcd-resize replace etcd-3")
    assert (terminal.exit_status, len(account.list_requests("execute_change_set"))) == (0, 1), terminal.output
    return re.findall(r"(?m)^Warning: (.*)", terminal.stderr)


def test_missing_health_report_is_announced_and_does_not_block_the_change() -> None:
    account = SimulatedCluster(create_stack(3)).account
    account.lambda_.functions["etcd-etcd-health"] = Mock(side_effect=LambdaTimeout)
    (warning,) = replace_member_and_list_warnings(account)
    assert warning.startswith("It is unknown whether a member that leaves has writes")
    assert warning.endswith("etcd-health failed: Task timed out after 900.00 seconds")


def test_report_without_a_diverged_member_causes_no_warning() -> None:
    assert replace_member_and_list_warnings(SimulatedCluster(create_stack(3)).account) == []
