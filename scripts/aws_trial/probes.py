"""Probes single behaviours of AWS that need no cluster. Each function returns what AWS answered, and judges nothing.

The function and the SSM parameter belong to the stack of ``probes.yaml``.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from typing import Any

from botocore.exceptions import ClientError

from etcd_resize.aws import format_aws_error
from etcd_resize_cli import release_files

ACCEPTED = "accepted"
MEMORY_SIZES_MB = (3008, 10241)
"""Many new accounts refuse the first size. The second one is more than Lambda gives to an ordinary function."""


def _attempt(call: Callable[..., object], **arguments: object) -> str:
    """Make a call, and return ``ACCEPTED`` or the error's code and message."""
    try:
        call(**arguments)
    except ClientError as error:
        return format_aws_error(error)
    return ACCEPTED


def request_too_much_memory(lambda_: Any, function: str) -> str:
    """Raise the function's memory until Lambda refuses, and return its answer."""
    for size in MEMORY_SIZES_MB:
        answer = _attempt(lambda_.update_function_configuration, FunctionName=function, MemorySize=size)
        if answer != ACCEPTED:
            return answer
        lambda_.get_waiter("function_updated_v2").wait(FunctionName=function)
    return ACCEPTED


def fill_empty_secret(secrets: Any, name: str) -> tuple[str, str]:
    """Create a secret without a value, and return the answers to reading it and to writing it. Then delete it."""
    arn = secrets.create_secret(Name=name)["ARN"]
    try:
        read = _attempt(secrets.get_secret_value, SecretId=arn)
        return read, _attempt(secrets.put_secret_value, SecretId=arn, SecretString="probe")
    finally:
        secrets.delete_secret(SecretId=arn, ForceDeleteWithoutRecovery=True)


def upload_presigned(lambda_: Any, function: str, bucket: str) -> tuple[str, str]:
    """Return S3's status for two presigned uploads: inside the function's permissions boundary, and outside it."""

    def upload(key: str) -> str:
        event = {"upload": {"Bucket": bucket, "Key": key}}
        answer = json.load(lambda_.invoke(FunctionName=function, Payload=json.dumps(event))["Payload"])
        return str(answer.get("status", answer))

    return upload("probes/inside"), upload("probes/outside")


def match_timeout(lambda_: Any, logs: Any, function: str) -> tuple[int, str]:
    """Let the function time out. Return how many log lines the stack's metric filter matches, and the last line."""
    answer = lambda_.invoke(FunctionName=function, Payload=json.dumps({"hang": True}), LogType="Tail")
    log = base64.b64decode(answer.get("LogResult", "")).decode(errors="replace")
    lines = [line for line in log.splitlines() if line.strip()]
    if not lines:
        return 0, "Lambda returned no log"
    pattern = release_files.load_template("watch.yaml")["Resources"]["FailedSteps"]["Properties"][
        "FilterPattern"
    ]
    tested = logs.test_metric_filter(filterPattern=pattern, logEventMessages=lines)
    return len(tested.get("matches", ())), lines[-1]


def update_without_parameter(cloudformation: Any, ssm: Any, stack: str, parameter: str) -> str:
    """Delete the stack's SSM parameter, and return CloudFormation's answer to an update that keeps it."""
    ssm.delete_parameter(Name=parameter)
    return _attempt(
        cloudformation.update_stack,
        StackName=stack,
        UsePreviousTemplate=True,
        Capabilities=["CAPABILITY_IAM"],
        Parameters=[
            {"ParameterKey": "Doomed", "UsePreviousValue": True},
            {"ParameterKey": "Bucket", "ParameterValue": "amzn-s3-demo-none"},
        ],
    )
