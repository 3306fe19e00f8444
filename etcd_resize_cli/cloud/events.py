"""What CloudFormation's events say while a stack changes. PURE."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

STACK = "AWS::CloudFormation::Stack"
BEGINS = re.compile(r"(?:CREATE|UPDATE|DELETE|IMPORT)_IN_PROGRESS")
"""The status of a stack when an operation begins. A rollback is part of the operation that failed."""
FOLLOWS = re.compile(r"Resource .* cancelled|The following resource\(s\) failed to ")
"""The reason in events that only follow the failure of another resource."""
RETURNED = re.compile(r"Message returned: (.*) \(RequestId: [^)]*\)$", re.DOTALL)
MEMBER = re.compile(r"-Member(\d)-\w+$")
"""The end of the name that CloudFormation gives to the nested stack of a member."""


Event = Mapping[str, Any]


def begins(event: Event) -> bool:
    """Whether this is the first event of an operation on the whole stack."""
    return event["PhysicalResourceId"] == event["StackId"] and bool(BEGINS.fullmatch(event["ResourceStatus"]))


def failures(events: Iterable[Event]) -> Iterator[Event]:
    """The events that say what went wrong."""
    for event in events:
        sentence = event.get("ResourceStatusReason", "")
        if event["ResourceStatus"].endswith("_FAILED") and sentence and not FOLLOWS.match(sentence):
            yield event


def message(event: Event) -> str:
    """The error message of the function, or else of AWS."""
    sentence = str(event.get("ResourceStatusReason", ""))
    returned = RETURNED.search(sentence)
    return returned[1] if returned else sentence


def describe(event: Event, cluster: str, *, rolls_back: bool = False) -> str:
    """One event of a stack as a line for the user; empty if the user does not need it."""
    status, kind, physical = event["ResourceStatus"], event["ResourceType"], event["PhysicalResourceId"]
    if list(failures([event])):
        return f"{event['LogicalResourceId']} failed: {message(event)}"
    if physical == event["StackId"]:
        return "CloudFormation rolls back" if status.endswith("ROLLBACK_IN_PROGRESS") else ""
    if kind == "Custom::EtcdSettings" and not rolls_back and status in {"CREATE_COMPLETE", "UPDATE_COMPLETE"}:
        return "the settings are valid"
    if kind == "AWS::EC2::Instance" and physical:
        number = MEMBER.search(event["StackName"])
        member = f"{cluster}-{number[1]}" if number else event["StackName"]
        words = {"CREATE_IN_PROGRESS": "boots", "DELETE_COMPLETE": "is deleted"}
        return f"{member}: the instance {physical} {words[status]}" if status in words else ""
    return ""
