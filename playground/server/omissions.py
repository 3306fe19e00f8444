"""Removes the fields from ministack's responses that AWS omits. ministack sends them as empty elements.

Some fields are optional in AWS's API reference, but it does not say when they are absent. The order `omit-optional`
removes these, too. That is not the default, because the commands of earlier releases need them.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from playground.server import parts

Action = Callable[[dict[str, Any]], tuple[int, dict[str, str], bytes]]

OMITTED_IF_EMPTY = {
    # A terminated instance has left its network, and a private one has no public address.
    "DescribeInstances": ("privateIpAddress", "ipAddress", "subnetId", "vpcId"),
    # A stack has no outputs until its creation is complete.
    "DescribeStacks": ("Outputs", "Parameters", "StackStatusReason"),
    "DescribeStackEvents": ("ResourceStatusReason",),
    # A resource has no ID if its creation has failed.
    "DescribeStackResources": ("PhysicalResourceId",),
    "ListStackResources": ("PhysicalResourceId",),
}
"""The XML elements that AWS leaves out if they have no value, by API action."""


def install(control: Path) -> None:
    """Wrap the API actions of EC2 and CloudFormation. `control` is the folder of the orders."""
    ec2, cloudformation = parts.ec2._ACTION_MAP, parts.handlers._ACTION_HANDLERS
    for name, elements in OMITTED_IF_EMPTY.items():
        actions = ec2 if name in ec2 else cloudformation
        actions[name] = _omit(actions[name], _match_empty(elements))
    optional = {
        "DescribeStackEvents": _match_empty(["PhysicalResourceId"]),
        "GetTemplateSummary": re.compile(rb"<ResourceTypes>.*?</ResourceTypes>"),
    }
    for name, pattern in optional.items():
        cloudformation[name] = _omit(cloudformation[name], pattern, (control / "omit-optional").exists)


def _match_empty(elements: Sequence[str]) -> re.Pattern[bytes]:
    return re.compile(rf"<({'|'.join(elements)})(?:/>|></\1>)".encode())


def _omit(action: Action, pattern: re.Pattern[bytes], applies: Callable[[], bool] = lambda: True) -> Action:
    """Return an action whose responses lack the elements that match the pattern."""

    def respond(parameters: dict[str, Any]) -> tuple[int, dict[str, str], bytes]:
        status, headers, body = action(parameters)
        return status, headers, pattern.sub(b"", body) if applies() else body

    return respond
