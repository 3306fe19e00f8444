"""Wrap the APIs of Lambda, CloudFormation and Secrets Manager."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError, ConnectTimeoutError, EndpointConnectionError

from etcd_resize.aws import (
    CLIENT_CONFIG,
    build_update_parameters,
    enable_tcp_keepalive,
    format_aws_error,
    get_error_code,
    lazy_client,
    paginate,
    parse_stack_parameters,
    parse_tags,
    translate_aws_errors,
)
from etcd_resize.errors import RETRY_LATER_REMEDY, Refused, Unanswered, Unreached
from etcd_resize.model.plan import CHECK_STATUS_REMEDY
from etcd_resize.model.records import StackDescription
from etcd_resize.model.serialization import to_json

_LAMBDA_BUSY_CODES = (
    *("TooManyRequestsException", "ResourceConflictException", "ResourceNotReadyException"),
    *("EC2ThrottledException", "EC2UnexpectedException", "ENILimitReachedException"),
    *("SubnetIPAddressLimitReachedException", "ENINotReadyException", "CodeArtifactUserPendingException"),
)
"""The error codes that mean that Lambda did not run the function, and that a retry may succeed
(https://docs.aws.amazon.com/lambda/latest/api/API_Invoke.html#API_Invoke_Errors)."""
_LAMBDA_ABORT_MESSAGES = ("Task timed out", "Runtime exited", "Runtime.ExitError")
"""The messages with which Lambda reports that a function ended before it returned a response."""
_SERVER_ERROR_STATUS = 500


class LambdaFunction:
    """A Lambda function that is invoked synchronously by its name."""

    def __init__(self, name: str) -> None:
        self._name = name

    def invoke(self, event: Mapping[str, Any], seconds: float) -> Mapping[str, Any]:
        """Invoke the function once, and return its response if that arrives within ``timeout`` seconds.

        Raises Refused, Unreached or Unanswered. The event never appears in an error or in the log, because it may
        contain a private key.
        """
        try:
            response = _get_lambda_client(seconds).invoke(FunctionName=self._name, Payload=to_json(event))
            payload: dict[str, Any] = json.loads(response["Payload"].read())
        except ClientError as error:
            raise self._translate_error(error) from error
        except (ConnectTimeoutError, EndpointConnectionError) as error:
            raise Unreached(
                f"cannot invoke the function inside the VPC ({type(error).__name__})", RETRY_LATER_REMEDY
            ) from error
        except BotoCoreError as error:
            raise Unanswered(f"{self._name} gave no answer ({type(error).__name__})") from error
        if "FunctionError" in response:
            failure = f"{payload.get('errorType', '')}: {payload.get('errorMessage', '')}"
            error_type = Unanswered if any(text in failure for text in _LAMBDA_ABORT_MESSAGES) else Refused
            raise error_type(f"{self._name}: {failure}", "see etcd-resize logs inside")
        return payload

    def _translate_error(self, error: ClientError) -> Refused | Unreached:
        """Return the error to raise for a failed invocation, depending on whether the function may have run."""
        reason = f"cannot invoke {self._name}: {format_aws_error(error)}"
        if get_error_code(error) in _LAMBDA_BUSY_CODES:
            return Unreached(reason)
        if error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0) >= _SERVER_ERROR_STATUS:
            return Unanswered(reason)
        if "AccessDenied" in get_error_code(error):
            return Refused(reason, "PermissionsBoundary must allow lambda:InvokeFunction")
        return Refused(reason, CHECK_STATUS_REMEDY)


@cache
def _get_lambda_client(timeout: float) -> Any:
    """Return a Lambda client without retries, because a retry after a lost response would run the function twice."""
    config = Config(connect_timeout=3, read_timeout=timeout, retries={"total_max_attempts": 1})
    return enable_tcp_keepalive(boto3.client("lambda", config=config))


_CAPABILITIES = ["CAPABILITY_IAM", "CAPABILITY_AUTO_EXPAND"]
"""The capabilities that template.yaml needs, because it has IAM roles and uses the SAM transform."""
_DELETED_STATUSES = {"DELETE_COMPLETE", "DELETE_SKIPPED"}
_COMPLETE_STATUSES = {"CREATE_COMPLETE", "UPDATE_COMPLETE", "IMPORT_COMPLETE"}
_OPTIONAL_EVENT_FIELDS = ("LogicalResourceId", "PhysicalResourceId", "ResourceType", "ResourceStatus")


def list_stack_events(cloudformation: Any, stack: str) -> Iterator[Mapping[str, Any]]:
    """Yield the events of a stack, the newest first. The next page is read only when it is needed.

    CloudFormation may omit an event's resource and status, like the ID of a resource that it could not create. These
    fields are then empty strings, which equal no real ID, type or status.
    """
    for event in paginate(cloudformation, "describe_stack_events", "StackEvents", StackName=stack):
        yield {**dict.fromkeys(_OPTIONAL_EVENT_FIELDS, ""), **event}


def iter_failed_creations(cloudformation: Any, name: str) -> Iterator[Mapping[str, Any]]:
    """Yield the descriptions of the deleted stacks with this name that were never complete, newest first.

    The descriptions are in the format of DescribeStacks. The iteration ends at the last stack that was complete.
    CloudFormation keeps deleted stacks for 90 days.
    """
    deleted = paginate(cloudformation, "list_stacks", "StackSummaries", StackStatusFilter=["DELETE_COMPLETE"])
    same_name = [stack for stack in deleted if stack["StackName"] == name]
    for stack in sorted(same_name, key=lambda stack: stack["CreationTime"], reverse=True):
        stack_id = stack["StackId"]
        events = list_stack_events(cloudformation, stack_id)
        statuses = {event["ResourceStatus"] for event in events if event["PhysicalResourceId"] == stack_id}
        if "CREATE_IN_PROGRESS" in statuses and not statuses & _COMPLETE_STATUSES:
            yield cloudformation.describe_stacks(StackName=stack_id)["Stacks"][0]
        elif (
            "REVIEW_IN_PROGRESS" not in statuses or statuses & _COMPLETE_STATUSES
        ):  # A stack that only ever had a change set is skipped.
            return


def list_stack_resources(cloudformation: Any, stack: str) -> list[Mapping[str, Any]]:
    """Return the resources that a stack currently has, in the format of ListStackResources."""
    summaries = paginate(cloudformation, "list_stack_resources", "StackResourceSummaries", StackName=stack)
    return [resource for resource in summaries if resource["ResourceStatus"] not in _DELETED_STATUSES]


class Stacks:
    """A client for CloudFormation stacks."""

    _cloudformation = lazy_client("cloudformation", retry_throttling=True)

    def describe(self, name: str) -> StackDescription:
        """Return the status, role, parent, parameters and tags of the stack with this name or ID."""
        with translate_aws_errors(f"look up the stack {name}"):
            response = self._cloudformation.describe_stacks(StackName=name)["Stacks"][0]
        tags = {key: value for key, value in parse_tags(response).items() if not key.startswith("aws:")}
        role, parent = response.get("RoleARN", ""), response.get("ParentId", "")
        return StackDescription(response["StackStatus"], role, parent, parse_stack_parameters(response), tags)

    def list_resources(self, name: str) -> dict[str, str]:
        """Return the physical IDs of a stack's resources, by logical ID. Raises Refused if the call fails."""
        with translate_aws_errors(f"list the resources of the stack {name}"):
            summaries = list_stack_resources(self._cloudformation, name)
        return {
            resource["LogicalResourceId"]: resource.get("PhysicalResourceId", "") for resource in summaries
        }

    def list_failed_creations(self, name: str) -> list[Mapping[str, str]]:
        """Return the parameters of the deleted stacks with this name that were never complete, newest first.

        The list ends at the last stack that was complete.
        """
        with translate_aws_errors(f"look up the deleted stacks {name}"):
            return [*map(parse_stack_parameters, iter_failed_creations(self._cloudformation, name))]

    def update_parameters(self, name: str, changed: Mapping[str, str], token: str) -> None:
        """Start a stack update that keeps the template, and changes only these parameters.

        ``token`` appears in the stack's events, and makes the request idempotent.

        Everything that is not specified stays as it is: the service role, the tags and the notification topics
        (https://docs.aws.amazon.com/AWSCloudFormation/latest/APIReference/API_UpdateStack.html).
        """
        parameters = build_update_parameters(changed, self.describe(name).parameters)
        with translate_aws_errors(f"update the stack {name}"):
            self._cloudformation.update_stack(
                StackName=name,
                UsePreviousTemplate=True,
                Parameters=parameters,
                Capabilities=_CAPABILITIES,
                ClientRequestToken=token,
            )


SECRET_KEY_SEPARATOR = ":SecretString:"  # noqa: S105 - no password
"""Separates the name of a JSON secret from a key in it, as in CloudFormation's dynamic references."""
_DEFAULT_JSON_KEY = "password"
"""The JSON key under which Secrets Manager itself stores a password."""


class Secrets:
    """A client for the passwords in Secrets Manager."""

    def read_password(self, reference: str) -> str:
        """Return the password in the secret with this name or ARN.

        The suffix ``:SecretString:KEY`` selects one value of a JSON secret.
        """
        name, _, key = reference.partition(SECRET_KEY_SEPARATOR)
        with translate_aws_errors(
            f"read the secret {name}",
            "correct EtcdPasswordSecret. If a KMS key of yours encrypts it, allow the functions' roles kms:Decrypt",
        ):
            response = boto3.client("secretsmanager", config=CLIENT_CONFIG).get_secret_value(SecretId=name)
        # A secret that was created from a file ends with a line break.
        return extract_password(response.get("SecretString", ""), key, name).rstrip("\r\n")


def extract_password(text: str, key: str, name: str) -> str:
    """Return the password in the text of the secret ``name``.

    If the text is not a JSON object, it is the password. Otherwise, the password is the value of ``key``, or
    without a key the value of "password", or else the only string value. Raises Refused if there is no such value.
    """
    try:
        values: Any = json.loads(text)
    except ValueError:
        values = None
    if not isinstance(values, dict):
        if key or not text:
            expected = f"JSON with a text called {key}" if key else "a text, and not binary"
            raise Refused(
                f"the secret {name} must be {expected}", "correct EtcdPasswordSecret, or the secret"
            )
        return text
    string_values = {field_name: value for field_name, value in values.items() if isinstance(value, str)}
    chosen_key = key or (
        _DEFAULT_JSON_KEY
        if _DEFAULT_JSON_KEY in string_values or len(string_values) != 1
        else next(iter(string_values))
    )
    if chosen_key not in string_values:
        raise Refused(
            f"the secret {name} is JSON with the keys {', '.join(values)}",
            f"set EtcdPasswordSecret={name}{SECRET_KEY_SEPARATOR} and the key of the password",
        )
    return string_values[chosen_key]
