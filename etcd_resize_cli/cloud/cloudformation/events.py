"""Interpret CloudFormation's stack events. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from itertools import chain, pairwise
from typing import Any

from etcd_resize.model.aws.denials import sanitize_aws_message
from etcd_resize.model.aws.stack_status import Phase, StackStatus

STACK_RESOURCE_TYPE = "AWS::CloudFormation::Stack"
OPERATION_START_STATUSES = {
    StackStatus.CREATE_IN_PROGRESS,
    StackStatus.UPDATE_IN_PROGRESS,
    StackStatus.DELETE_IN_PROGRESS,
    StackStatus.IMPORT_IN_PROGRESS,
}
"""The statuses that a stack has when an operation starts. A rollback counts as part of the operation that failed."""
SECONDARY_FAILURE_PATTERN = re.compile(r"Resource .* cancelled|The following resource\(s\) failed to ")
"""The status reasons of failures that are only the consequence of another resource's failure."""
CANCELLED_NESTED_STACK_PATTERN = re.compile(
    rf"Embedded stack \S+ was not successfully [^:]*: ?(?:$|User Initiated|{SECONDARY_FAILURE_PATTERN.pattern})"
)
"""The status reasons of a nested stack that name no cause, as when a sibling's failure has cancelled it."""
CUSTOM_RESOURCE_MESSAGE_PATTERN = re.compile(r"Message returned: (.*?)(?: \(RequestId: [^)]*\))?$", re.DOTALL)
MEMBER_STACK_NAME_PATTERN = re.compile(r"-Member(\d)-\w+$")
"""The suffix of the name that CloudFormation gives to a member's nested stack."""


StackEvent = Mapping[str, Any]


def is_operation_start(event: StackEvent) -> bool:
    """Return whether the event is the first one of a create, update, delete or import of the whole stack."""
    return is_stack_event(event) and event["ResourceStatus"] in OPERATION_START_STATUSES


def is_stack_event(event: StackEvent) -> bool:
    """Return whether the event reports the status of the stack itself, and not that of one of its resources."""
    return bool(event["PhysicalResourceId"] == event["StackId"])


def find_operation_status(statuses: Iterable[StackStatus]) -> StackStatus:
    """Return the status of the first operation that starts in a series of a stack's statuses, oldest first.

    The statuses of earlier and later operations are ignored. The result is empty if no operation starts.
    """
    operation_status = StackStatus.UNKNOWN
    for status in statuses:
        # ContinueUpdateRollback and RollbackStack start with a rollback.
        if (
            operation_status
            or status in OPERATION_START_STATUSES
            or status == StackStatus.UPDATE_ROLLBACK_IN_PROGRESS
        ):
            operation_status = status
            if not status.is_changing:
                break
    return operation_status


def is_description_outdated(status: str, updated_at: datetime | None, events: Iterable[StackEvent]) -> bool:
    """Return whether the latest ``events`` of the stack itself, newest first, contradict its description.

    ``status`` and ``updated_at`` are from that description. Two updates can end in the same status, so a current
    description must also be newer than the event before the last update.
    """
    remaining = iter(events)
    newest = next(remaining, None)
    if newest is None or (updated_at and updated_at > newest["Timestamp"]):
        return False
    if status != newest["ResourceStatus"]:
        return True
    if status == StackStatus.CREATE_COMPLETE:  # No update precedes this, so further pages are not read.
        return False
    for event, earlier in pairwise(chain([newest], remaining)):
        if (
            event["ResourceStatus"] == StackStatus.UPDATE_IN_PROGRESS
            and not StackStatus(earlier["ResourceStatus"]).is_changing
        ):
            return not updated_at or updated_at <= earlier["Timestamp"]
    return False


def filter_root_cause_failure_events(events: Iterable[StackEvent]) -> Iterator[StackEvent]:
    """Yield the events that report the cause of a failure, and skip those that only report its consequences."""
    for event in events:
        reason = event.get("ResourceStatusReason", "")
        if (
            event["ResourceStatus"].endswith("_FAILED")
            and reason
            and not SECONDARY_FAILURE_PATTERN.match(reason)
        ):
            yield event


def extract_error_message(event: StackEvent) -> str:
    """Return the custom resource's own error message from an event, or else CloudFormation's whole reason."""
    reason = sanitize_aws_message(str(event.get("ResourceStatusReason", "")))
    match = CUSTOM_RESOURCE_MESSAGE_PATTERN.search(reason)
    return match[1] if match else reason


def format_event(event: StackEvent, cluster: str, *, is_rolling_back: bool = False) -> str:
    """Format a stack event as a progress line, or return an empty string for an event that is not shown.

    Shown are failures, rollbacks, the validation of the settings, and the creation and deletion of instances.
    """
    status = event["ResourceStatus"]
    resource_type = event["ResourceType"]
    physical_id = event["PhysicalResourceId"]

    if list(filter_root_cause_failure_events([event])):
        return f"{event['LogicalResourceId']} failed: {extract_error_message(event)}"
    if physical_id == event["StackId"]:
        return "CloudFormation rolls back" if StackStatus(status).phase == Phase.ROLLING_BACK else ""
    if (
        resource_type == "Custom::EtcdSettings"
        and not is_rolling_back
        and status in {"CREATE_COMPLETE", "UPDATE_COMPLETE"}
    ):
        return "the settings are valid"

    if resource_type == "AWS::EC2::Instance" and physical_id:
        number = MEMBER_STACK_NAME_PATTERN.search(event["StackName"])
        member = f"{cluster}-{number[1]}" if number else event["StackName"]
        verbs = {"CREATE_IN_PROGRESS": "boots", "DELETE_COMPLETE": "is deleted"}
        return f"{member}: the instance {physical_id} {verbs[status]}" if status in verbs else ""
    return ""
