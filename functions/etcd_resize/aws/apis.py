"""Other services of AWS: Lambda, CloudFormation and Secrets Manager."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError, ConnectTimeoutError, EndpointConnectionError

from etcd_resize.aws import (
    CONFIG,
    as_parameters,
    calling,
    cause,
    code,
    entries,
    kept_alive,
    lazy,
    parameters_of,
    tags_of,
)
from etcd_resize.errors import LATER, Refused, Unanswered, Unreached
from etcd_resize.model.plan import STATUS
from etcd_resize.model.records import Deployed
from etcd_resize.model.serialization import to_json

_BUSY = (
    *("TooManyRequestsException", "ResourceConflictException", "ResourceNotReadyException"),
    *("EC2ThrottledException", "EC2UnexpectedException", "ENILimitReachedException"),
    *("SubnetIPAddressLimitReachedException", "ENINotReadyException", "CodeArtifactUserPendingException"),
)
"""Lambda has not run the function, and may do it later
(https://docs.aws.amazon.com/lambda/latest/api/API_Invoke.html#API_Invoke_Errors)."""
_ENDED = ("Task timed out", "Runtime exited", "Runtime.ExitError")
"""What Lambda says of a function that ended before its answer."""
_SERVER_ERROR = 500


class Function:
    """The function of a name."""

    def __init__(self, name: str) -> None:
        self._name = name

    def invoke(self, event: Mapping[str, Any], seconds: float) -> Mapping[str, Any]:
        """What it answers within so many seconds. Raises Refused, Unreached or Unanswered.

        The event is in no error and no log: it may have a key in it.
        """
        try:
            answer = _client(seconds).invoke(FunctionName=self._name, Payload=to_json(event))
            payload: dict[str, Any] = json.loads(answer["Payload"].read())
        except ClientError as problem:
            raise self._refusal(problem) from problem
        except (ConnectTimeoutError, EndpointConnectionError) as problem:
            raise Unreached(
                f"cannot invoke the function inside the VPC ({type(problem).__name__})", LATER
            ) from problem
        except BotoCoreError as problem:
            raise Unanswered(f"{self._name} gave no answer ({type(problem).__name__})") from problem
        if "FunctionError" in answer:
            failure = f"{payload.get('errorType', '')}: {payload.get('errorMessage', '')}"
            kind = Unanswered if any(text in failure for text in _ENDED) else Refused
            raise kind(f"{self._name}: {failure}", "see etcd-resize logs inside")
        return payload

    def _refusal(self, problem: ClientError) -> Refused | Unreached:
        reason = f"cannot invoke {self._name}: {cause(problem)}"
        if code(problem) in _BUSY:
            return Unreached(reason)
        if problem.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0) >= _SERVER_ERROR:
            return Unanswered(reason)
        if "AccessDenied" in code(problem):
            return Refused(reason, "PermissionsBoundary must allow lambda:InvokeFunction")
        return Refused(reason, STATUS)


@cache
def _client(seconds: float) -> Any:
    """One attempt: boto3 would run the function once more for an answer that was lost."""
    config = Config(connect_timeout=3, read_timeout=seconds, retries={"total_max_attempts": 1})
    return kept_alive(boto3.client("lambda", config=config))


_CAPABILITIES = ["CAPABILITY_IAM", "CAPABILITY_AUTO_EXPAND"]
"""What template.yaml needs: it has roles, and the form of SAM."""
_DELETED = {"DELETE_COMPLETE", "DELETE_SKIPPED"}
_COMPLETE = {"CREATE_COMPLETE", "UPDATE_COMPLETE", "IMPORT_COMPLETE"}
_OPTIONAL_EVENT_FIELDS = ("LogicalResourceId", "PhysicalResourceId", "ResourceType", "ResourceStatus")


def list_stack_events(cloudformation: Any, stack: str) -> Iterator[Mapping[str, Any]]:
    """Yield the events of a stack, the newest first. The next page is read only when it is needed.

    CloudFormation may omit an event's resource and status, like the ID of a resource that it could not create. These
    fields are then empty strings, which equal no real ID, type or status.
    """
    for event in entries(cloudformation, "describe_stack_events", "StackEvents", StackName=stack):
        yield {**dict.fromkeys(_OPTIONAL_EVENT_FIELDS, ""), **event}


def failed_creations(cloudformation: Any, name: str) -> Iterator[Mapping[str, Any]]:
    """The deleted stacks of this name that were never complete, as DescribeStacks has them. The newest comes first.

    It ends at the last stack that was complete. CloudFormation keeps deleted stacks for 90 days.
    """
    deleted = entries(cloudformation, "list_stacks", "StackSummaries", StackStatusFilter=["DELETE_COMPLETE"])
    named = [stack for stack in deleted if stack["StackName"] == name]
    for stack in sorted(named, key=lambda stack: stack["CreationTime"], reverse=True):
        own = stack["StackId"]
        events = list_stack_events(cloudformation, own)
        statuses = {event["ResourceStatus"] for event in events if event["PhysicalResourceId"] == own}
        if "CREATE_IN_PROGRESS" in statuses and not statuses & _COMPLETE:
            yield cloudformation.describe_stacks(StackName=own)["Stacks"][0]
        elif "REVIEW_IN_PROGRESS" not in statuses or statuses & _COMPLETE:  # else it had only a change set
            return


def resources_of(cloudformation: Any, stack: str) -> list[Mapping[str, Any]]:
    """The resources that a stack has now, as ListStackResources has them."""
    listed = entries(cloudformation, "list_stack_resources", "StackResourceSummaries", StackName=stack)
    return [resource for resource in listed if resource["ResourceStatus"] not in _DELETED]


class Stacks:
    """Stacks of CloudFormation."""

    _cloudformation = lazy("cloudformation", patient=True)

    def deployed(self, name: str) -> Deployed:
        """The stack of that name or ID."""
        with calling(f"look up the stack {name}"):
            response = self._cloudformation.describe_stacks(StackName=name)["Stacks"][0]
        tags = {key: value for key, value in tags_of(response).items() if not key.startswith("aws:")}
        role, parent = response.get("RoleARN", ""), response.get("ParentId", "")
        return Deployed(response["StackStatus"], role, parent, parameters_of(response), tags)

    def resources(self, name: str) -> dict[str, str]:
        """The physical IDs of a stack's resources, by logical ID. Raises Refused."""
        with calling(f"list the resources of the stack {name}"):
            listed = resources_of(self._cloudformation, name)
        return {resource["LogicalResourceId"]: resource.get("PhysicalResourceId", "") for resource in listed}

    def failed_creations(self, name: str) -> list[Mapping[str, str]]:
        """The parameters of the deleted stacks of that name that were never complete, back to the last one that was.

        The newest comes first.
        """
        with calling(f"look up the deleted stacks {name}"):
            return [*map(parameters_of, failed_creations(self._cloudformation, name))]

    def update(self, name: str, changed: Mapping[str, str], token: str) -> None:
        """Begin an update with the same template, in which only these parameters change.

        ``token`` is in the stack's events. A second request with it is the same one.

        What is not named stays: the service role, the tags, and who is notified
        (https://docs.aws.amazon.com/AWSCloudFormation/latest/APIReference/API_UpdateStack.html).
        """
        parameters = as_parameters(changed, self.deployed(name).parameters)
        with calling(f"update the stack {name}"):
            self._cloudformation.update_stack(
                StackName=name,
                UsePreviousTemplate=True,
                Parameters=parameters,
                Capabilities=_CAPABILITIES,
                ClientRequestToken=token,
            )


KEY_OF_SECRET = ":SecretString:"  # noqa: S105 - no password
"""What stands before the key in a secret that is JSON, as in CloudFormation's references to secrets."""
_USUAL = "password"
"""The key that Secrets Manager itself gives a password."""


class Secrets:
    """Passwords in Secrets Manager."""

    def secret(self, where: str) -> str:
        """The password at that name or ARN. ``:SecretString:KEY`` after it chooses one text of a JSON."""
        name, _, key = where.partition(KEY_OF_SECRET)
        with calling(
            f"read the secret {name}",
            "correct EtcdPasswordSecret. If a KMS key of yours encrypts it, allow the functions' roles kms:Decrypt",
        ):
            response = boto3.client("secretsmanager", config=CONFIG).get_secret_value(SecretId=name)
        # a secret that was stored from a file ends with a line break
        return password_in(response.get("SecretString", ""), key, name).rstrip("\r\n")


def password_in(text: str, key: str, name: str) -> str:
    """The text itself. In a JSON, it is the text of ``key``, else the one called password, else the only text."""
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
    texts = {its: value for its, value in values.items() if isinstance(value, str)}
    chosen = key or (_USUAL if _USUAL in texts or len(texts) != 1 else next(iter(texts)))
    if chosen not in texts:
        raise Refused(
            f"the secret {name} is JSON with the keys {', '.join(values)}",
            f"set EtcdPasswordSecret={name}{KEY_OF_SECRET} and the key of the password",
        )
    return texts[chosen]
