"""Test the advice for error messages.

The messages of the functions contain their own remedy. For the messages of AWS, the command has a table of remedies.
"""

from __future__ import annotations

import pytest

from etcd_resize.errors import MISSING_PERMISSION_PAGE, EtcdResizeError
from etcd_resize.model.aws.denials import WITHOUT_TLS, build_denial
from etcd_resize_cli.cloud.cloudformation.events import extract_error_message
from etcd_resize_cli.diagnosis.remedies.advice import look_up_remedy
from etcd_resize_cli.diagnosis.remedies.aws_errors import Advice
from tests.support.fakes.stacks.stack import FakeStack

SAMPLE_TABLE = (
    Advice(("is not healthy",), "Wait."),
    Advice(
        ("… is not healthy, and leads", "has no leader"),
        "See [what to do](../incidents/README.md#no-leader), then **type** `a | b`.",
    ),
    Advice(("cannot read …: no such key",), "Ask [AWS](https://aws.amazon.com/), or [look above](#errors)."),
)


def provoke_refusal(world: FakeStack, **settings: str) -> str:
    """Apply settings that the function refuses, and return the reason as it appears in the stack event."""
    with pytest.raises(EtcdResizeError) as error:
        world.send_settings_event(**settings)
    return f"Received response status [FAILED] from custom resource. Message returned: {error.value} (RequestId: 1)"


def test_refusal_without_quorum_recommends_repair() -> None:
    stack = FakeStack()
    stack.create_cluster(3)
    stack.etcd.down |= {member.id for member in stack.etcd.voters[:2]}
    assert " run etcd-resize repair (RequestId" in provoke_refusal(stack, ClusterSize="5")


@pytest.mark.parametrize("setting", [{"VolumeSize": "8"}, {"EtcdVersion": "3.6.71"}])
def test_function_error_contains_its_remedy_and_matches_no_table_row(setting: dict[str, str]) -> None:
    message = provoke_refusal(FakeStack(), **setting)
    assert f": set {next(iter(setting))}" in message
    assert look_up_remedy(message).remedy == ""


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("etcd-2 is not healthy: start it", "Wait."),
        ("etcd-2 is not healthy, and leads", "See what to do (docs/incidents/README.md), then type a | b."),
        ("the cluster has no\nleader", "See what to do (docs/incidents/README.md), then type a | b."),
        ("cannot read s3://a/b: no such key", "Ask AWS (https://aws.amazon.com/), or look above."),
        ("no such key: cannot read s3://a/b", ""),
        ("", ""),
    ],
)
def test_longest_matching_row_is_returned_as_plain_text(message: str, expected: str) -> None:
    assert look_up_remedy(message, SAMPLE_TABLE).remedy == expected


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        (
            "You have requested more vCPU capacity than your current vCPU limit of 1 allows (Service: Ec2)",
            "Service Quotas",
        ),
        ("VcpuLimitExceeded", "deploy with ClusterSize=1"),
        ("resource sg-1 has a dependent object (Service: Ec2, Status Code: 400)", "Wait half an hour"),
        ("resource sg-1 has a dependent object", "a rule of another security group"),
        (
            "We currently do not have sufficient t4g.small capacity in the Availability Zone you requested",
            "choose another InstanceType",
        ),
        ("The provided subnets contain availability zone Lambda doesn't support.", "Choose SubnetIds"),
        (
            "route table rtb-1 already has a route with destination-prefix-list-id pl-1 (Service: Ec2)",
            "'RouteTableIds=\"\"'",
        ),
        ("Rate exceeded (Service: Route53, Status Code: 400)", "Deploy again"),
        (
            "'MemorySize' value failed to satisfy constraint: Member must have value less than or equal to 512",
            "Deploy again with SnapshotCheckMemory=512",
        ),
        ("The request was rejected (PriorRequestNotComplete)", "Deploy again"),
    ],
)
def test_aws_error_messages_have_advice(message: str, expected: str) -> None:
    assert expected in look_up_remedy(message).remedy


@pytest.mark.parametrize("role", ["etcd-resize", "etcd-resize-orders"])
def test_denied_creation_of_a_role_names_the_boundary_and_does_not_demand_a_new_role(role: str) -> None:
    problem = look_up_remedy(
        f"User: arn:aws:sts::1:assumed-role/{role}/AWSCloudFormation is not authorized to perform: iam:CreateRole on"
        " resource: arn:aws:iam::1:role/a because no identity-based policy allows the iam:CreateRole action"
    )
    assert "PermissionsBoundary is missing" in problem.remedy
    assert not problem.command


def test_expired_credentials_and_missing_role_permissions_have_advice() -> None:
    expired_message = "The security token included in the request is expired (Service: Ec2, Status Code: 403)"
    assert "For a new stack, etcd-resize role creates one" in look_up_remedy(expired_message).remedy
    denied_message = (
        "User: arn:aws:sts::1:assumed-role/etcd-resize/AWSCloudFormation is not authorized to perform: s3:X"
    )
    assert look_up_remedy(denied_message).remedy.startswith(
        "The service role lacks a permission. Run etcd-resize role, and"
    )
    assert look_up_remedy(denied_message).command == "etcd-resize role"


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("Volume of size 20GB is smaller than snapshot 'snap-0123', expect size >= 30GB", "VolumeSize"),
        ("Current state: shutting-down. Reason: Client.InternalError: Client error on launch", "KMS key"),
        (
            "Reason: Client.InvalidKMSKey.InvalidState: The KMS key provided is in an incorrect state",
            "for EBS",
        ),
        ("This account is currently blocked and not recognized as a valid account.", "AWS Support"),
        (
            "Current state: shutting-down. Reason: Client.VolumeLimitExceeded: Volume limit exceeded",
            "EBS storage",
        ),
        ("Unable to fetch parameters [/my/image] from parameter store for this account.", "ImageId"),
        ("Function not found: arn:aws:lambda:us-east-1:0:function:etcd-etcd-resize", "repair"),
        ("Stack:arn:etcd-Watch-1A2B3C/0 is in DELETE_COMPLETE state and can not be updated.", "repair"),
        (
            "Error occurred while GetObject. S3 Error Code: NoSuchKey. S3 Error Message: The specified",
            "repair",
        ),
        ("Layer version arn:aws:lambda:us-east-1:0:layer:Packages:1 does not exist.", "repair"),
        ("Policy arn:aws:iam::0:policy/etcd-InterfacesPolicy does not exist or is not attachable.", "repair"),
        ("cannot change the records in the hosted zone Z1: NoSuchHostedZone: No hosted zone found", "status"),
        (
            "cannot read etcd/pki/authority: KMS.DisabledException: arn:aws:kms:key/1 is disabled.",
            "enable-key",
        ),
        ("Stack:arn:etcd/0 is in ROLLBACK_COMPLETE state and can not be updated.", "etcd-resize why"),
        ("Your request is being validated (Error Code: PendingVerification)", "e-mail"),
        ("assumed-role/etcd-resize/A may not with an explicit deny in a service control policy", "--tag"),
    ],
)
def test_errors_from_new_accounts_and_deleted_resources_have_advice(message: str, expected: str) -> None:
    assert expected in look_up_remedy(message).remedy


@pytest.mark.parametrize("role", ["etcd-resize", "etcd-resize-orders"])
def test_denial_that_sam_sync_causes_is_no_reason_to_extend_the_role(role: str) -> None:
    problem = look_up_remedy(
        f"User: arn:aws:sts::1:assumed-role/{role}/AWSCloudFormation is not authorized to perform:"
        " cloudformation:CreateStack on resource:"
        " arn:aws:cloudformation:us-east-1:1:stack/orders-AwsSamAutoDependencyLayerNestedStack-1A2B/*"
    )
    assert (problem.remedy.startswith("sam sync adds layers"), problem.command) == (True, "")


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ('Resource handler returned message: "Unauthorized tagging operation"', "kms:TagResource"),
        ("Access denied for operation 'AWS::Logs::LogGroup'.", "service role"),
        ("The new key policy will not allow you to update the key policy in the future.", "kms:PutKeyPolicy"),
        (
            "The provided execution role does not have permissions to call CreateNetworkInterface on EC2",
            "own role",
        ),
        ("etcd-resize: cannot download the UserData yet: HTTP Error 403: Forbidden", "s3:GetObject"),
        ("assumed-role/deployer/A is not authorized to perform: route53:CreateHostedZone", "Domain=off"),
        (
            "not authorized to perform: kms:CreateKey with an explicit deny in a service control policy",
            "Tls=off",
        ),
        (
            "assumed-role/etcd/A may not kms:Decrypt because no resource-based policy allows the kms:Decrypt",
            "key's policy",
        ),
        (
            "role/etcd-resize-a/AWSCloudFormation may not because no service control policy allows it",
            "no grant",
        ),
    ],
)
def test_each_form_of_a_denial_leads_to_the_page(message: str, expected: str) -> None:
    remedy = look_up_remedy(message).remedy
    assert expected in remedy
    assert MISSING_PERMISSION_PAGE in remedy


@pytest.mark.parametrize(
    "message",
    [
        "assumed-role/etcd-resize/A is not authorized to perform: kms:CreateKey",
        "is not authorized to perform: kms:TagResource with an explicit deny in an identity-based policy",
        "is not authorized to perform: kms:GenerateDataKey because no permissions boundary allows it",
        "The new key policy will not allow you to update the key policy in the future.",
        "is not authorized to perform: kms:CreateGrant with an explicit deny in a service control policy",
    ],
)
def test_encryption_stays_on_unless_the_organization_forbids_the_key(message: str) -> None:
    assert "Tls=off" not in look_up_remedy(message).remedy
    assert "Tls=off" not in build_denial(message, message, [WITHOUT_TLS]).remedy


def test_denial_that_a_function_has_translated_gets_no_second_remedy() -> None:
    message = "assumed-role/etcd-ProviderRole-1/A is not authorized to perform: route53:GetChange"
    assert look_up_remedy(str(build_denial(message, message))).remedy == ""


@pytest.mark.parametrize("policy", ["service control policy", "resource control policy"])
def test_upload_that_the_organization_forbids_leads_to_an_exemption(policy: str) -> None:
    message = f"The role is not authorized to perform: s3:PutObject with an explicit deny in a {policy}"
    remedy = look_up_remedy(str(build_denial(message, message))).remedy
    assert "exempt the stack's roles by a pattern" in remedy
    assert "--region" not in remedy


def test_log_group_of_an_earlier_stack_has_a_way_out_without_its_deletion() -> None:
    message = (
        "Resource of type 'AWS::Logs::LogGroup' with identifier '/aws/lambda/etcd-etcd-net' already exists."
    )
    assert "give the new stack another name" in look_up_remedy(message).remedy


@pytest.mark.parametrize("attribute", ["disableApiStop", "disableApiTermination"])
def test_advice_to_lift_a_protection_is_replaced_with_a_warning(attribute: str) -> None:
    refusal = "The instance 'i-1' may not be terminated."
    reason = f"{refusal} Modify its '{attribute}' instance attribute and try again."
    assert extract_error_message({"ResourceStatusReason": reason}) == refusal
    assert look_up_remedy(refusal).remedy.startswith("Do not lift its protection")


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("VcpuLimitExceeded", "If a growth failed, choose a smaller ClusterSize"),
        ("Parameters: [VpcId, SubnetIds] must have values", "RouteTableIds and ClientCidr"),
    ],
)
def test_advice_names_the_parameter_to_change(message: str, expected: str) -> None:
    assert expected in look_up_remedy(message).remedy
