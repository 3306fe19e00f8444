"""Test the message for credentials that expire while a command waits for CloudFormation.

If the stack has a service role, CloudFormation continues the operation.
"""

from __future__ import annotations

import pytest
from botocore.exceptions import ClientError, LoginRefreshRequired

from etcd_resize_cli import __main__ as command
from etcd_resize_cli.subcommands import delete as delete_command


@pytest.mark.parametrize(
    "error",
    [
        ClientError({"Error": {"Code": "ExpiredToken", "Message": "is expired"}}, "DescribeStacks"),
        LoginRefreshRequired(),
    ],
)
def test_expired_credentials_are_not_reported_as_a_failed_change(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], error: Exception
) -> None:
    def delete(*_: object) -> int:
        raise error

    monkeypatch.setattr(delete_command, "run", delete)
    assert command.main(["delete", "--region", "eu-west-1"]) == 1
    printed = capsys.readouterr().err
    assert "sign in again" in printed
    assert "run etcd-resize --region eu-west-1 status" in printed
