"""Test the messages about missing permissions, with real boto3 clients whose responses are stubbed."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from botocore.exceptions import ClientError, WaiterError
from botocore.stub import Stubber

from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.errors import CommandError


@pytest.fixture
def account(monkeypatch: pytest.MonkeyPatch) -> Iterator[Account]:
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "test")
    denials.reset()
    yield Account("us-east-1")
    denials.reset()


def fail_call(account: Account, call: str, code: str, message: str = "", **arguments: str) -> ClientError:
    """Make a call like ``s3 head_object`` fail with this response, and return boto3's error."""
    service, method = call.split()
    with Stubber(client := account.client(service)) as stubber:
        stubber.add_client_error(method, code, message)
        with pytest.raises(ClientError) as raised:
            getattr(client, method)(**arguments)
    return raised.value


def test_skipped_check_is_reported_once(account: Account, capsys: pytest.CaptureFixture[str]) -> None:
    for _ in range(2):
        fail_call(
            account,
            "service-quotas get_service_quota",
            "AccessDeniedException",
            ServiceCode="ec2",
            QuotaCode="L",
        )
        denials.warn_about_skipped_steps()
    assert capsys.readouterr().err.splitlines() == [
        "Skipped: cannot check the vCPU quota without the permission servicequotas:GetServiceQuota.",
        "To read the page, run: etcd-resize help docs/reference/permissions.md",
    ]


def test_permission_that_aws_names_takes_precedence_over_that_of_the_call(account: Account) -> None:
    message = (
        "User: ann is not authorized to perform: iam:PassRole on resource: arn:aws:iam::1:role/etcd-resize"
    )
    error = fail_call(account, "cloudformation delete_stack", "AccessDenied", message, StackName="etcd")
    summary, details = denials.format_denial(error).splitlines()
    assert summary.startswith(
        "cannot pass the service role to CloudFormation without the permission iam:PassRole."
    )
    assert details.endswith(message)
    assert denials.format_denial(WaiterError("waiter", "failed", dict(error.response))).startswith(summary)


@pytest.mark.parametrize(
    ("bucket", "purpose"),
    [("orders-snapshots-1", "read from the stack's bucket"), ("other", "access arn:aws:s3:::other/key")],
)
def test_denied_head_request_names_its_permission(account: Account, bucket: str, purpose: str) -> None:
    error = fail_call(account, "s3 head_object", "403", "Forbidden", Bucket=bucket, Key="key")
    assert "s3:GetObject" in str(error)
    assert denials.format_denial(error).startswith(f"cannot {purpose} without the permission s3:GetObject.")


def test_reported_denial_and_other_errors_cause_no_warning(
    account: Account, capsys: pytest.CaptureFixture[str]
) -> None:
    error = CommandError("cannot continue")
    error.__cause__ = fail_call(account, "iam get_role", "AccessDenied", RoleName="a")
    denials.dismiss(error)
    assert not denials.format_denial(fail_call(account, "s3 head_bucket", "404", Bucket="missing"))
    denials.warn_about_skipped_steps()
    assert not capsys.readouterr().err


def test_upload_that_the_organization_forbids_leads_to_an_exemption(account: Account) -> None:
    message = "User: ann is not authorized to perform: s3:PutObject with an explicit deny in a service control policy"
    error = fail_call(account, "s3 put_object", "AccessDenied", message, Bucket="uploads", Key="key")
    assert "missing-permission.md#exempt-the-roles-from-a-policy" in denials.format_denial(error)
