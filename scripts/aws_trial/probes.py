"""Probe individual behaviours of AWS that need no cluster.

Each function returns AWS's responses, and ``assumptions.py`` evaluates them.
The function and the SSM parameter belong to the stack of ``probes.yaml``.
"""

from __future__ import annotations

import base64
import hashlib
import json
import time
import uuid
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from botocore.exceptions import ClientError, WaiterError

from etcd_resize.aws import ACCESS_DENIED_CODES, format_aws_error, get_error_code
from etcd_resize.aws.multipart import SourceObject
from etcd_resize.aws.queries import build_change_batch, list_domain_records
from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.denials import SERVICE_CONTROL_POLICY_MESSAGE
from etcd_resize_cli.cloud.stack_failures import find_validation_failures

ACCEPTED = "accepted"
PARAMETER_VALUE = "a probe of the trial"
UPLOADED_KEY = "probes/inside"
MEMORY_SIZES_MB = (3008, 10241)
"""Many new accounts refuse the first size. The second one is more than Lambda gives to an ordinary function."""
FORBIDDEN_CODES = {*ACCESS_DENIED_CODES, "OptInRequired", "SubscriptionRequiredException"}
"""The error codes for a call that a policy or the account's plan forbids."""


def is_forbidden(error: Exception) -> bool:
    """Return whether an error shows that the account forbids a call, or a resource of a stack."""
    return get_error_code(error) in FORBIDDEN_CODES or SERVICE_CONTROL_POLICY_MESSAGE in str(error)


def _call_and_describe_outcome(call: Callable[..., object], **arguments: object) -> str:
    """Call an AWS API, and return ``ACCEPTED`` if it succeeds, or the error's code and message if it fails.

    A denial is raised, because it reveals nothing about the behaviour that is probed.
    """
    try:
        call(**arguments)
    except ClientError as error:
        if is_forbidden(error):
            raise
        return format_aws_error(error)
    return ACCEPTED


def probe_dns_rewrite(route53: Any, zone: str, domain: str) -> tuple[int, float | None]:
    """Write the members' DNS records again without changing them, as a withdrawal does for the members that stay.

    Return the number of these records, and the seconds until the change was in sync, or None if it stayed pending.
    """
    records = [record for record in list_domain_records(route53, zone, domain) if "SetIdentifier" in record]
    if not records:
        return 0, None
    change = route53.change_resource_record_sets(
        HostedZoneId=zone, ChangeBatch=build_change_batch(records, ())
    )
    started_at = time.monotonic()
    with suppress(WaiterError):
        route53.get_waiter("resource_record_sets_changed").wait(
            Id=change["ChangeInfo"]["Id"], WaiterConfig={"Delay": 2, "MaxAttempts": 150}
        )
        return len(records), time.monotonic() - started_at
    return len(records), None


def probe_lambda_memory_limit_error(lambda_: Any, function: str) -> str:
    """Increase a Lambda function's memory size until AWS refuses, and return the error message.

    Return ``ACCEPTED`` if AWS accepts all sizes in ``MEMORY_SIZES_MB``.
    """
    for size in MEMORY_SIZES_MB:
        response = _call_and_describe_outcome(
            lambda_.update_function_configuration, FunctionName=function, MemorySize=size
        )
        if response != ACCEPTED:
            return response
        lambda_.get_waiter("function_updated_v2").wait(FunctionName=function)
    return ACCEPTED


def probe_repeated_subnet(lambda_: Any, function: str) -> str:
    """List a subnet twice in the VPC configuration of a Lambda function, and return AWS's response."""
    current = lambda_.get_function_configuration(FunctionName=function)["VpcConfig"]
    subnets = [*current["SubnetIds"], current["SubnetIds"][0]]
    response = _call_and_describe_outcome(
        lambda_.update_function_configuration,
        FunctionName=function,
        VpcConfig={"SubnetIds": subnets, "SecurityGroupIds": current["SecurityGroupIds"]},
    )
    try:
        lambda_.get_waiter("function_updated_v2").wait(FunctionName=function)
    except WaiterError as error:
        return str(error.last_response.get("Configuration", {}).get("LastUpdateStatusReason", error))
    return response


def probe_secret_without_value(secrets: Any, name: str) -> tuple[str, str]:
    """Create a temporary secret without a value, and return AWS's responses to reading it and to writing it."""
    arn = secrets.create_secret(Name=name)["ARN"]
    try:
        read = _call_and_describe_outcome(secrets.get_secret_value, SecretId=arn)
        return read, _call_and_describe_outcome(secrets.put_secret_value, SecretId=arn, SecretString="probe")
    finally:
        secrets.delete_secret(SecretId=arn, ForceDeleteWithoutRecovery=True)


def probe_secret_request_token_reuse(secrets: Any, name: str) -> tuple[bool, str]:
    """Test whether Secrets Manager lets a ClientRequestToken be reused for a different secret value.

    Create a secret with a token, write another value with the same token, and delete the secret. Return whether the
    token became the VersionId, and the response to the write.
    """
    token = str(uuid.uuid4())
    arn = secrets.create_secret(Name=name, SecretString="first", ClientRequestToken=token)["ARN"]
    try:
        outcome = _call_and_describe_outcome(
            secrets.put_secret_value, SecretId=arn, SecretString="second", ClientRequestToken=token
        )
        return secrets.get_secret_value(SecretId=arn)["VersionId"] == token, outcome
    finally:
        secrets.delete_secret(SecretId=arn, ForceDeleteWithoutRecovery=True)


def probe_secret_scheduled_for_deletion(secrets: Any, name: str) -> tuple[str, str]:
    """Schedule a new secret for deletion, and return the responses to reading it and to creating it again.

    The secret is deleted immediately afterwards.
    """
    arn = secrets.create_secret(Name=name, SecretString="probe")["ARN"]
    try:
        secrets.delete_secret(SecretId=arn, RecoveryWindowInDays=7)
        read = _call_and_describe_outcome(secrets.get_secret_value, SecretId=arn)
        created = _call_and_describe_outcome(secrets.create_secret, Name=name, SecretString="probe")
        secrets.restore_secret(SecretId=arn)
        return read, created
    finally:
        secrets.delete_secret(SecretId=arn, ForceDeleteWithoutRecovery=True)


def get_vcpus_and_memory_by_instance_type(ec2: Any, names: Iterable[str]) -> dict[str, tuple[int, int]]:
    """Return the vCPUs and the memory in MiB of each instance type. A value that EC2 omits is 0."""
    sizes = {}
    for name in names:
        # EC2 rejects the whole request if the region does not offer one of the types.
        with suppress(ClientError):
            for description in ec2.describe_instance_types(InstanceTypes=[name])["InstanceTypes"]:
                vcpus = description.get("VCpuInfo", {}).get("DefaultVCpus", 0)
                sizes[name] = vcpus, description.get("MemoryInfo", {}).get("SizeInMiB", 0)
    return sizes


def read_resolved_ssm_parameter_value(cloudformation: Any, stack: str) -> str:
    """Return the ResolvedValue that DescribeStacks shows for the stack's SSM parameter, or an empty string."""
    (description,) = cloudformation.describe_stacks(StackName=stack)["Stacks"]
    parameters = {parameter["ParameterKey"]: parameter for parameter in description["Parameters"]}
    return str(parameters["Doomed"].get("ResolvedValue", ""))


def probe_ssm_reports_parameters_invalid(ssm: Any, deleted: str, public: str) -> tuple[bool, bool]:
    """Test whether SSM reports a deleted parameter and a public parameter as invalid, and return both results."""

    def is_invalid(name: str) -> bool:
        return name in ssm.get_parameters(Names=[name]).get("InvalidParameters", ())

    return is_invalid(deleted), is_invalid(public)


def probe_presigned_upload_statuses(lambda_: Any, function: str, bucket: str) -> tuple[str, str]:
    """Have the Lambda function make two presigned S3 uploads, and return their HTTP statuses.

    The function's permissions boundary allows the first object key, but not the second.
    """

    def upload(key: str) -> str:
        event = {"upload": {"Bucket": bucket, "Key": key}}
        response = json.load(lambda_.invoke(FunctionName=function, Payload=json.dumps(event))["Payload"])
        return str(response.get("status", response))

    return upload(UPLOADED_KEY), upload("probes/outside")


def probe_etag_of_presigned_upload(s3: Any, bucket: str) -> tuple[bool, str]:
    """Return whether a restore would accept the ETag of the uploaded object as its MD5, and what S3 has reported."""
    response = s3.get_object(Bucket=bucket, Key=UPLOADED_KEY)
    content, encryption = response["Body"].read(), response.get("ServerSideEncryption", "")
    uploaded = SourceObject(f"s3://{bucket}/{UPLOADED_KEY}", response["ETag"], len(content), encryption)
    md5 = hashlib.md5(content, usedforsecurity=False).hexdigest()
    return uploaded.has_md5(md5), f"MD5 {md5}, ETag {uploaded.etag}, encryption {encryption or 'unknown'}"


def probe_lambda_sandbox(lambda_: Any, function: str) -> tuple[str, bool]:
    """Return how Lambda answers the function's call of ``fallocate``, and whether the function has shared memory."""
    response = json.load(
        lambda_.invoke(FunctionName=function, Payload=json.dumps({"sandbox": True}))["Payload"]
    )
    return str(response.get("fallocate", response)), bool(response.get("has_shared_memory"))


def probe_early_validation(cloudformation: Any, stack: str, existing_bucket: str) -> list[str]:
    """Create a change set that would add an existing bucket to a stack, and return the reasons why it is refused.

    The reasons are read as ``etcd-resize deploy`` reads them. The change set is deleted, and is never executed.
    """
    resource = {"Type": "AWS::S3::Bucket", "Properties": {"BucketName": existing_bucket}}
    change_set = cloudformation.create_change_set(
        StackName=stack,
        ChangeSetName="name-conflict",
        TemplateBody=json.dumps({"Resources": {"Taken": resource}}),
    )["Id"]
    with suppress(WaiterError):
        cloudformation.get_waiter("change_set_create_complete").wait(
            ChangeSetName=change_set, WaiterConfig={"Delay": 2, "MaxAttempts": 150}
        )
    failures = find_validation_failures(cloudformation, stack, change_set)
    cloudformation.delete_change_set(ChangeSetName=change_set)
    return [f"{failure.resource}: {failure.message}" for failure in failures]


def probe_metric_filter_on_lambda_timeout(lambda_: Any, logs: Any, function: str) -> tuple[int, str]:
    """Test whether the metric filter for failures in watch.yaml matches the log of a Lambda timeout.

    The function is invoked so that it times out. Return the number of matching log lines, and the last line of the
    log.
    """
    response = lambda_.invoke(FunctionName=function, Payload=json.dumps({"hang": True}), LogType="Tail")
    log = base64.b64decode(response.get("LogResult", "")).decode(errors="replace")
    lines = [line for line in log.splitlines() if line.strip()]
    if not lines:
        return 0, "Lambda returned no log"
    metric_filter = release_files.load_template("watch.yaml")["Resources"]["FailedSteps"]
    pattern = metric_filter["Properties"]["FilterPattern"]
    tested = logs.test_metric_filter(filterPattern=pattern, logEventMessages=lines)
    return len(tested.get("matches", ())), lines[-1]


def probe_update_after_deleting_ssm_parameter(
    cloudformation: Any, ssm: Any, stack: str, parameter: str
) -> str:
    """Delete an SSM parameter that the stack refers to, try a stack update, and return CloudFormation's response."""
    ssm.delete_parameter(Name=parameter)
    return _call_and_describe_outcome(
        cloudformation.update_stack,
        StackName=stack,
        UsePreviousTemplate=True,
        Capabilities=["CAPABILITY_IAM"],
        Parameters=[
            {"ParameterKey": "Doomed", "UsePreviousValue": True},
            {"ParameterKey": "Bucket", "ParameterValue": "amzn-s3-demo-none"},
        ],
    )
