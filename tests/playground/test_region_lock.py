"""Test that an account that is locked to one region gets advice that works."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from etcd_resize_cli.__main__ import main
from playground.client.local import Playground
from playground.client.profiles import apply_quota_profile

pytestmark = [pytest.mark.long, pytest.mark.stack]

TEMPLATE = "Resources: {Handle: {Type: AWS::CloudFormation::WaitConditionHandle}}"


@pytest.fixture(autouse=True)
def _restricted_account(playground: Playground, tmp_path: Path) -> Iterator[None]:
    with (
        mock.patch.dict(os.environ, playground.environment, XDG_CONFIG_HOME=str(tmp_path)),
        apply_quota_profile(playground.control_dir, "restricted"),
    ):
        yield


def test_role_is_deleted_only_after_the_user_accepts_the_unreadable_regions(
    playground: Playground, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["role"]) == 0
    role_arn = capsys.readouterr().out.split()[1]
    assert main(["role", "--delete", "--region", "us-east-1"]) == 1
    regions, *_, advice = capsys.readouterr().err.splitlines()
    assert "eu-west-1" in regions
    assert "us-east-1" not in regions
    assert (
        advice == "  etcd-resize role --prefix etcd --delete --ignore-unreadable-regions --region us-east-1"
    )

    cloudformation = playground.client("cloudformation")
    cloudformation.create_stack(StackName="dependent", TemplateBody=TEMPLATE, RoleARN=role_arn)
    assert main(shlex.split(advice)[1:]) == 1
    assert "delete them first: dependent in us-east-1" in capsys.readouterr().err
    assert playground.get_stack_status("etcd-resize-role-etcd") == "CREATE_COMPLETE"

    cloudformation.delete_stack(StackName="dependent")
    playground.wait_for_stack_operation("dependent")
    assert main(shlex.split(advice)[1:]) == 0
    assert "Warning: the stacks of these regions cannot be listed" in capsys.readouterr().err
    assert not playground.get_stack_status("etcd-resize-role-etcd")


def test_command_in_a_denied_region_advises_another_region(capsys: pytest.CaptureFixture[str]) -> None:
    with mock.patch.dict(os.environ, AWS_REGION="eu-west-1"):
        for command in ("deploy", "role", "list"):
            assert main([command]) == 1
            assert "If the account is locked to one region, add --region" in capsys.readouterr().err
        main(["list", "--region", "us-east-1"])
        (note,) = capsys.readouterr().err.splitlines()
        assert note.startswith("A deleted stack keeps its bucket")
