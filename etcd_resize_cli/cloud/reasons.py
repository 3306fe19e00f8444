"""Why a stack failed, from the events of the stack and of its nested stacks.

The parent's event only names the nested stack that failed. The nested stack's own events say why. After its deletion,
CloudFormation finds these events only by the stack's ID.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from botocore.exceptions import ClientError

from etcd_resize.aws.apis import list_stack_events
from etcd_resize_cli.cloud.events import STACK, Event, begins, failures, message

CANCELLED = "the update was cancelled, and CloudFormation has restored the earlier settings"


@dataclass(frozen=True)
class Failure:
    """One error message, with its stack and resource."""

    at: datetime
    stack: str
    resource: str
    message: str


def last_failure(cloudformation: Any, stack: str) -> list[Failure]:
    """The error messages of the last failed create, update or deletion, the oldest first; empty if nothing failed."""
    refused = _refusals(cloudformation, stack)
    for begin, failed in operations(cloudformation, stack):
        if failed:
            return refused if refused and refused[0].at >= begin else failed
    return refused


def is_over(cloudformation: Any, stack: str, failed: list[Failure]) -> bool:
    """Whether a later operation began. It has succeeded, or ``last_failure`` would not have returned ``failed``."""
    newest = next((begin for begin, _ in operations(cloudformation, stack)), None)
    return bool(failed and newest and newest > failed[-1].at)


def operations(cloudformation: Any, stack: str) -> Iterator[tuple[datetime, list[Failure]]]:
    """When each create, update or deletion began, and its error messages. The newest comes first."""
    events: list[Event] = []
    for event in list_stack_events(cloudformation, stack):
        events.append(event)
        if begins(event):
            failed = _failures(cloudformation, events, event["Timestamp"])
            yield event["Timestamp"], failed or _cancellation(events)
            events = []


def _cancellation(operation: Iterable[Event]) -> list[Failure]:
    """A failure in place of the missing error message, if CloudFormation rolled back although no resource failed."""
    return [
        Failure(event["Timestamp"], event["StackName"], "", CANCELLED)
        for event in operation
        if event["PhysicalResourceId"] == event["StackId"]
        and event["ResourceStatus"] == "UPDATE_ROLLBACK_IN_PROGRESS"
    ]


def _failures(cloudformation: Any, operation: Iterable[Event], since: datetime) -> list[Failure]:
    by_resource: dict[str, Failure] = {}
    for event in sorted(failures(operation), key=lambda failure: failure["Timestamp"]):
        child, inner = event["PhysicalResourceId"], list[Failure]()
        if event["ResourceType"] == STACK and child and child != event["StackId"]:
            of_child = [
                event for event in list_stack_events(cloudformation, child) if event["Timestamp"] >= since
            ]
            inner = _failures(cloudformation, of_child, since)
        own = Failure(event["Timestamp"], event["StackName"], event["LogicalResourceId"], message(event))
        for failure in inner or [own]:
            by_resource.setdefault(failure.message, failure)
    return list(by_resource.values())


def _refusals(cloudformation: Any, stack: str) -> list[Failure]:
    """What CloudFormation refused before it changed anything. The events of the stack do not have this."""
    try:
        query = {"StackName": stack, "Filters": {"FailedEvents": True}}
        operations = cloudformation.describe_events(**query).get("OperationEvents", [])
    except ClientError:
        return []  # the user may have no right to this call, and some regions do not have it
    refused = [operation for operation in operations if operation.get("ValidationStatusReason")]
    return [
        Failure(
            refusal["Timestamp"],
            stack,
            refusal.get("LogicalResourceId", ""),
            refusal["ValidationStatusReason"],
        )
        for refusal in refused
        if refusal.get("OperationId") == refused[0].get("OperationId")  # the newest operation comes first
    ]
