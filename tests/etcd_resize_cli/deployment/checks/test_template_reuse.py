"""Test that no subcommand reuses a template in which a transform has replaced the parameters with their values."""

from __future__ import annotations

import pytest

from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import build_error
from tests.support.account.stack_kinds import add_lookalike_stack, create_nested_stack, create_project_stack

EXTENSIONS = "AWS::LanguageExtensions"
SERVERLESS = "AWS::Serverless-2016-10-31"


def add_stack_with_transform(account: FakeAccount, transform: object) -> None:
    stack = add_lookalike_stack(account)
    stack.template = {**stack.template, "Transform": transform}


@pytest.mark.parametrize("transform", [EXTENSIONS, [EXTENSIONS, SERVERLESS], {"Name": EXTENSIONS}])
@pytest.mark.parametrize("option", ["--yes", "--dry-run"])
def test_resize_is_refused_with_the_deployment_that_works(
    account: FakeAccount, transform: object, option: str
) -> None:
    add_stack_with_transform(account, transform)

    terminal = account.run(f"etcd-resize resize 2 {option} --region {account.region}")

    assert terminal.exit_status == 1
    assert "aws cloudformation deploy --stack-name etcd --template-file FILE" in terminal.stderr
    assert f"--parameter-overrides ClusterSize=2 --region {account.region}" in terminal.stderr
    assert not account.list_requests("create_change_set")


@pytest.mark.parametrize(
    "line", ["resize 2", "replace --all", "replace etcd-1 VolumeSize=40", "upgrade 3.7.4"]
)
def test_every_subcommand_that_keeps_the_template_is_refused(line: str) -> None:
    cluster = create_project_stack()
    cluster.stack.template = {**cluster.stack.template, "Transform": [EXTENSIONS, SERVERLESS]}

    terminal = cluster.account.run(f"etcd-resize {line} --yes")

    assert EXTENSIONS in terminal.error
    assert not cluster.account.list_requests("create_change_set")


def test_nested_stack_gets_its_values_from_its_parent() -> None:
    cluster = create_nested_stack()
    cluster.stack.template = {**cluster.stack.template, "Transform": [EXTENSIONS, SERVERLESS]}
    assert (
        "Set ClusterSize=2 in the template of platform" in cluster.account.run("etcd-resize resize 2").error
    )


def test_summary_reveals_the_transform_if_the_template_cannot_be_read(account: FakeAccount) -> None:
    add_stack_with_transform(account, EXTENSIONS)
    account.responses["get_template"] = build_error("AccessDenied")
    assert EXTENSIONS in account.run("etcd-resize resize 2 --yes").error


@pytest.mark.parametrize(("transform", "size"), [(SERVERLESS, 2), (EXTENSIONS, 1)])
def test_other_transforms_and_unchanged_values_are_not_refused(
    account: FakeAccount, transform: str, size: int
) -> None:
    add_stack_with_transform(account, transform)
    account.run(f"etcd-resize resize {size} --yes").check_exit_status()
