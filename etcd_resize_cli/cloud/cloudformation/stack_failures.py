"""Find out why a stack operation failed, from the events of the stack and of its nested stacks.

An event of the parent only names the nested stack that failed, and the reason is in the nested stack's own events.
Once a nested stack is deleted, CloudFormation finds its events only by stack ID.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import islice
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.aws.queries import iter_stack_events
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize_cli.cloud.cloudformation.events import (
    CANCELLED_NESTED_STACK_PATTERN,
    SECONDARY_FAILURE_PATTERN,
    STACK_RESOURCE_TYPE,
    StackEvent,
    extract_error_message,
    filter_root_cause_failure_events,
    is_operation_start,
)
from etcd_resize_cli.cloud.session.background import start_read

UPDATE_CANCELLED_MESSAGE = "the update was cancelled, and CloudFormation has restored the earlier settings"
REQUEST_ID_PATTERN = re.compile(r"Request ?(?:Token|ID): [^\s,;)]+", re.IGNORECASE)
"""The parts of AWS's messages that differ between two attempts with the same cause."""


@dataclass(frozen=True)
class StackFailure:
    """An error message, with the time, the stack and the resource that it belongs to."""

    at: datetime
    stack: str
    resource: str
    message: str
    resource_type: str = ""
    is_creation: bool = False
    """Whether the resource was being created, so that the next attempt creates another one."""
    top_stack_id: str = ""
    """The ID of the stack whose operation has failed. The failure's own stack may be nested in it."""


def find_last_failures(cloudformation: Any, stack: str) -> list[StackFailure]:
    """Return the failures of the most recent failed stack operation, oldest first, or an empty list."""
    return find_recent_failures(cloudformation, stack, max_operations=None) or []


def find_recent_failures(
    cloudformation: Any, stack: str, max_operations: int | None
) -> list[StackFailure] | None:
    """Return the result of ``find_last_failures``, or None if the search has ended before the oldest operation.

    The search ends after ``max_operations`` without a failure, unless CloudFormation reports that something has failed.
    """
    operations = iter_operation_start_times_and_failures(cloudformation, stack)
    get_failed_operation = start_read(_find_failed_operation, islice(operations, max_operations))
    failed_events = _fetch_failed_events(cloudformation, stack)
    failed_operation = get_failed_operation()

    if failed_operation is None and failed_events:
        failed_operation = _find_failed_operation(operations)

    validation_failures = _extract_validation_failures(failed_events, stack)
    if failed_operation is None:
        has_older_operations = next(operations, None) is not None
        return None if has_older_operations else validation_failures

    started_at, operation_failures = failed_operation
    is_validation_newer = validation_failures and validation_failures[0].at >= started_at
    return validation_failures if is_validation_newer else operation_failures


def _find_failed_operation(
    operations: Iterable[tuple[datetime, list[StackFailure]]],
) -> tuple[datetime, list[StackFailure]] | None:
    """Return the start time and the failures of the first operation that has any, or None."""
    return next(((started_at, failures) for started_at, failures in operations if failures), None)


def has_operation_after_failures(cloudformation: Any, stack: str, last_failures: list[StackFailure]) -> bool:
    """Return whether another stack operation started after the failures that ``find_last_failures`` returned.

    Such an operation has not failed, because ``find_last_failures`` would have returned its failures instead.
    """
    if not last_failures:
        return False

    latest_start = next(
        (started_at for started_at, _ in iter_operation_start_times_and_failures(cloudformation, stack)), None
    )
    return bool(latest_start and latest_start > last_failures[-1].at)


def iter_operation_start_times_and_failures(
    cloudformation: Any, stack: str
) -> Iterator[tuple[datetime, list[StackFailure]]]:
    """Yield the start time and the failures of each create, update or delete operation, newest first."""
    events: list[StackEvent] = []
    for event in iter_stack_events(cloudformation, stack):
        events.append(event)
        if is_operation_start(event):
            operation_failures = _collect_failures(cloudformation, events, event["Timestamp"])
            yield event["Timestamp"], operation_failures or _build_failures_for_update_rollbacks(events)
            events = []


def _build_failures_for_update_rollbacks(operation: Iterable[StackEvent]) -> list[StackFailure]:
    """Return one failure for each event that starts the rollback of a stack update.

    The caller uses this for an operation in which no resource has failed.
    """
    return [
        StackFailure(event["Timestamp"], event["StackName"], "", _describe_rollback_reason(event))
        for event in operation
        if event["PhysicalResourceId"] == event["StackId"]
        and event["ResourceStatus"] == StackStatus.UPDATE_ROLLBACK_IN_PROGRESS
    ]


def _describe_rollback_reason(event: StackEvent) -> str:
    """Return CloudFormation's own reason for a rollback, such as a refused template, or say that it was cancelled."""
    reason = extract_error_message(event)
    is_cancelled = reason in {"", "User Initiated"} or SECONDARY_FAILURE_PATTERN.match(reason)
    return UPDATE_CANCELLED_MESSAGE if is_cancelled else reason


def _collect_failures(
    cloudformation: Any, operation: Iterable[StackEvent], since: datetime
) -> list[StackFailure]:
    """Return the failures among the events of a stack operation, without duplicate messages.

    If a nested stack has failed, read its events from ``since`` on, and return the failures among those instead.
    A nested stack that shows no cause is left out, unless nothing else has failed.
    """
    by_message: dict[str, StackFailure] = {}
    for event in sorted(
        filter_root_cause_failure_events(operation), key=lambda failure: failure["Timestamp"]
    ):
        child = event["PhysicalResourceId"]
        nested_failures = list[StackFailure]()
        if event["ResourceType"] == STACK_RESOURCE_TYPE and child and child != event["StackId"]:
            child_events = [
                event for event in iter_stack_events(cloudformation, child) if event["Timestamp"] >= since
            ]
            nested_failures = _collect_failures(cloudformation, child_events, since)

        own_failure = StackFailure(
            event["Timestamp"],
            event["StackName"],
            event["LogicalResourceId"],
            extract_error_message(event),
            event["ResourceType"],
            is_creation=event["ResourceStatus"] == "CREATE_FAILED",
        )
        for failure in nested_failures or [own_failure]:
            message = REQUEST_ID_PATTERN.sub("", failure.message)
            by_message.setdefault(message, replace(failure, top_stack_id=event["StackId"]))

    failures = list(by_message.values())
    return [
        failure for failure in failures if not CANCELLED_NESTED_STACK_PATTERN.match(failure.message)
    ] or failures


def find_validation_failures(cloudformation: Any, stack: str, change_set: str = "") -> list[StackFailure]:
    """Return the failures of the most recent operation that CloudFormation rejected before changing anything.

    With ``change_set``, return only the failures of that change set. These failures do not appear in the stack's
    events.
    """
    return _extract_validation_failures(_fetch_failed_events(cloudformation, stack, change_set), stack)


def _fetch_failed_events(cloudformation: Any, stack: str, change_set: str = "") -> list[Mapping[str, Any]]:
    """Return the events that CloudFormation reports as failed, newest first, or an empty list if it does not answer.

    A validation that only warns is not a failure.
    """
    query = {"StackName": stack, "Filters": {"FailedEvents": True}}
    if change_set:
        query["ChangeSetName"] = change_set

    try:
        events = cloudformation.describe_events(**query).get("OperationEvents", [])
    except (BotoCoreError, ClientError):
        return []  # The user may lack permission for this call, and some regions do not support it.

    return [event for event in events if event.get("ValidationFailureMode") != "WARN"]


def _extract_validation_failures(
    failed_events: Iterable[Mapping[str, Any]], stack: str
) -> list[StackFailure]:
    """Return the failed validations of the newest operation that has any."""
    refused = [event for event in failed_events if event.get("ValidationStatusReason")]
    return [
        StackFailure(
            refusal["Timestamp"],
            stack,
            refusal.get("LogicalResourceId", ""),
            refusal["ValidationStatusReason"],
        )
        for refusal in refused
        # The newest operation is first.
        if refusal.get("OperationId") == refused[0].get("OperationId")
    ]
