"""Test that every client reports a denial in the same way, and names another cause only with evidence."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from botocore.client import BaseClient
from botocore.exceptions import ClientError

from etcd_resize.aws.apis import LambdaFunction, Secrets, Stacks
from etcd_resize.aws.bucket import Bucket
from etcd_resize.aws.copy_bucket import CopyBucket
from etcd_resize.aws.ec2 import Images, Instances
from etcd_resize.aws.prefix_restore_folder import PrefixRestoreFolder
from etcd_resize.aws.restore_folder import RestoreFolder
from etcd_resize.aws.route53 import HostedZone
from etcd_resize.aws.vpc import S3Endpoints
from etcd_resize.errors import DENIAL_REMEDY, Forbidden

CALLS: dict[str, tuple[str, Callable[[], object], str]] = {
    "proxy": ("lambda:InvokeFunction", lambda: LambdaFunction("inside").invoke({}, 1), ""),
    "stack": ("cloudformation:DescribeStacks", lambda: Stacks().describe("etcd"), ""),
    "secret": ("secretsmanager:GetSecretValue", lambda: Secrets().read_password("root"), ""),
    "image": ("ssm:GetParameter", lambda: Images()._read_ssm_parameter("/image"), ""),
    "state": ("s3:GetObject", lambda: Bucket("b").read_state("etcd"), ""),
    "user data": ("s3:GetObject", lambda: Bucket("b").read_base_user_data_from_s3("s3://a/b", 1), ""),
    "authority": ("s3:GetObject", lambda: Bucket("b").read_object_from_other_bucket("a/b"), ""),
    "snapshot": ("s3:GetObject", lambda: RestoreFolder("b").describe_snapshot("s3://a/b"), ""),
    "restore": ("s3:PutObject", lambda: RestoreFolder("b").check_writable("etcd"), ""),
    "prefix": ("s3:PutObject", lambda: PrefixRestoreFolder("b").write_object("a", b""), ""),
    "lifting": ("ec2:ModifyInstanceAttribute", lambda: Instances().unprotect("i-1"), ""),
    "protection": (
        "ec2:ModifyInstanceAttribute",
        lambda: Instances().protect("i-1"),
        "ProtectMachines=false",
    ),
    "key": (
        "kms:GenerateDataKey",
        lambda: Bucket("b").write_encrypted_pki_object("etcd", "a", b""),
        "Tls=off",
    ),
    "copy": ("s3:PutObject", lambda: CopyBucket("b").write_object("a", b""), "SnapshotCopyBucket"),
    "records": ("route53:ChangeResourceRecordSets", lambda: HostedZone("Z1").change_records(), "Domain=off"),
    "endpoint": (
        "ec2:DescribeVpcEndpoints",
        lambda: S3Endpoints("vpc-1", "").list_endpoints(),
        "RouteTableIds",
    ),
}
"""The action of each call, the call, and the parameter that avoids it."""


def provoke_denial(monkeypatch: pytest.MonkeyPatch, name: str, message: str) -> Forbidden:
    """Make one of the ``CALLS`` while AWS denies everything with this message, and return the error."""

    def deny(_client: BaseClient, operation: str, _parameters: object) -> None:
        raise ClientError({"Error": {"Code": "AccessDenied", "Message": message}}, operation)

    monkeypatch.setattr(BaseClient, "_make_api_call", deny)
    monkeypatch.setenv("AWS_LAMBDA_FUNCTION_NAME", "etcd-etcd-resize")
    for variable in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(variable, "testing")
    monkeypatch.setenv("AWS_DEFAULT_REGION", "us-east-1")
    with pytest.raises(Forbidden) as denial:
        CALLS[name][1]()
    return denial.value


@pytest.mark.parametrize("name", CALLS)
def test_denial_keeps_the_words_of_aws_and_has_the_one_remedy(
    monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    action, _, parameter = CALLS[name]
    message = (
        f"User: arn:aws:sts::1:assumed-role/{'r' * 64}/session is not authorized to perform: {action} on resource:"
        f" {'x' * 200} with an explicit deny in a service control policy"
    )
    denial = provoke_denial(
        monkeypatch, name, f"{message}. Encoded authorization failure message: {'a-_9' * 230}"
    )
    assert isinstance(denial.__cause__, ClientError)
    call = denial.__cause__.operation_name
    assert f"{message} (in the call {call} of the function etcd-etcd-resize): {DENIAL_REMEDY}" in str(denial)
    assert (denial.problem.kind, denial.problem.command) == ("denied", "")
    hint = denial.problem.remedy.removeprefix(DENIAL_REMEDY)
    assert (parameter in hint and ", but then " in hint) if parameter else not hint


@pytest.mark.parametrize(
    ("name", "message", "cause"),
    [
        ("secret", "Access to KMS is not allowed", "kms:Decrypt"),
        ("image", "no identity-based policy allows the ssm:GetParameter action", "needs the tag"),
        ("snapshot", "no identity-based policy allows the s3:ListBucket action", "does not exist"),
        ("authority", "Access Denied", "does not exist"),
        ("restore", "no permissions boundary allows the s3:PutObject action", "run etcd-resize role"),
        ("records", "no permissions boundary allows the route53:ChangeResourceRecordSets action", "Domains"),
    ],
)
def test_evidence_adds_a_cause(monkeypatch: pytest.MonkeyPatch, name: str, message: str, cause: str) -> None:
    assert cause in provoke_denial(monkeypatch, name, message).problem.remedy
