"""Test what the commands say about each status of the stack."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from etcd_resize.errors import Problem
from etcd_resize.model.aws.stack_status import STATUS_RULES, StackStatus
from etcd_resize.model.health.report import HealthReport
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, require_updatable
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.deployment.checks.termination_protection import require_no_termination_protection
from etcd_resize_cli.diagnosis.findings import choose_next_command
from etcd_resize_cli.diagnosis.ranking import diagnose_problems
from etcd_resize_cli.diagnosis.situation import Situation
from etcd_resize_cli.errors import CommandError
from tests.support.account.clusters import add_cluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services.stacks import ResourceRecord

ROLLBACK = "aws cloudformation rollback-stack --stack-name"
UNPROTECT = (
    "aws cloudformation update-termination-protection --no-enable-termination-protection --stack-name etcd"
)


def run_status(status: str, **description: Any) -> int:
    account = FakeAccount()
    stack = add_cluster(account)
    stack.status, stack.details = status, description
    return account.run_command("status")


@pytest.mark.parametrize(
    ("description", "root"), [({}, "etcd"), ({"RootId": "arn:stack/platform/1"}, "platform")]
)
def test_disabled_rollback_is_a_warning_with_a_next_step(
    description: dict[str, str], root: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_status("UPDATE_FAILED", **description) == 0
    printed = capsys.readouterr().out
    assert printed.startswith("etcd works, but needs attention")
    assert printed.endswith(f"\nNext: {ROLLBACK} {root}\n")


def test_express_mode_gets_an_explanation_instead_of_a_rollback(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_status("UPDATE_FAILED", DeploymentConfig={"Mode": "EXPRESS"}) == 0
    printed = capsys.readouterr().out
    assert printed.count("AWS cannot roll back express mode") == 1
    assert ROLLBACK not in printed


def test_unknown_status_is_named_and_does_not_fail_the_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_status("MOVE_PAUSED") == 0
    assert "does not know: MOVE_PAUSED" in capsys.readouterr().out


@pytest.mark.parametrize(
    "fault",
    [
        {"report_error": Problem("unbuilt", "a package is missing")},
        {
            "resource_problems": [
                Problem("missing", "the code is no longer in S3", command="etcd-resize deploy")
            ]
        },
    ],
)
def test_rollback_precedes_a_deployment_even_without_a_health_report(fault: dict[str, Any]) -> None:
    situation = Situation(HealthReport(), status="UPDATE_FAILED", root_name="etcd", **fault)
    assert choose_next_command(diagnose_problems(situation)) == f"{ROLLBACK} etcd"


def test_protected_stack_is_created_again_with_its_protection(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_status("ROLLBACK_COMPLETE", EnableTerminationProtection=True) == 1
    assert f"Next: {UNPROTECT} && etcd-resize deploy --termination-protection on\n" in capsys.readouterr().out


@pytest.mark.parametrize("status", ["ROLLBACK_COMPLETE", "DELETE_FAILED"])
def test_next_step_of_a_nested_stack_leaves_its_root_stack_protected(
    status: str, capsys: pytest.CaptureFixture[str]
) -> None:
    run_status(status, EnableTerminationProtection=True, RootId="arn:stack/platform/1")
    printed = capsys.readouterr().out
    assert "nested in platform" in printed
    assert "update-termination-protection" not in printed


def test_refused_deletion_of_a_nested_stack_restores_the_protection_of_its_root_stack() -> None:
    stack = Stack("etcd", "arn", "DELETE_FAILED", {}, {}, has_termination_protection=True, root_id="a/root/1")
    with pytest.raises(CommandError) as refusal:
        require_no_termination_protection(stack, "--region eu-west-1")
    assert [line.split()[3:] for line in str(refusal.value).splitlines() if line.startswith("  aws")] == [
        [option, "--stack-name", "root", "--region", "eu-west-1"]
        for option in ("--no-enable-termination-protection", "--enable-termination-protection")
    ]


def test_deploy_names_the_command_that_lets_it_delete_a_protected_stack() -> None:
    stack = Stack("etcd", "arn:stack", "ROLLBACK_COMPLETE", {}, {}, has_termination_protection=True)
    with pytest.raises(CommandError, match=f"\n  {UNPROTECT}$"):
        StackChanger(FakeAccount().connect(), "etcd", Mock())._delete_failed_stack(stack)


@pytest.mark.parametrize("status", [status for status in STATUS_RULES if status.way_out])
def test_each_refusal_names_a_way_out(status: StackStatus) -> None:
    with pytest.raises(CommandError, match=r"etcd-resize \w|aws cloudformation|AWS Support"):
        require_updatable(Stack("etcd", "arn:stack", status, {}, {}))


@pytest.mark.parametrize(
    ("reason", "has_instance", "command"),
    [
        ("explicit deny in a service control policy", False, "delete --without-snapshot"),
        ("explicit deny in a service control policy", True, "delete"),
        ("Internal failure", False, "delete"),
    ],
)
def test_forced_deletion_is_the_next_step_only_after_a_denial_and_without_instances(
    account: FakeAccount, reason: str, command: str, capsys: pytest.CaptureFixture[str], *, has_instance: bool
) -> None:
    stack = add_cluster(account)
    account.kms.keys["key-1"] = "Enabled"
    stack.resources["CertificatesKey"] = ResourceRecord("AWS::KMS::Key", "key-1", delete=lambda: reason)
    stack.delete()
    if not has_instance:
        account.ec2.instances.clear()
    assert account.run_command("status") == 1
    output = capsys.readouterr().out
    assert f"Next: etcd-resize {command}\n" in output
    assert ("instances may still have the data" in output) == has_instance
