"""Remove the fields that AWS omits from ministack's responses, which contain them as empty elements.

AWS's API reference marks some more fields as optional, without saying when they are absent. The control file
`omit-optional` removes these too. That is not the default, because the commands of earlier releases need them.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from playground.server import internals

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


def patch_responses_to_omit_empty_fields(control_dir: Path) -> None:
    """Patch the EC2 and CloudFormation APIs to omit empty fields from their responses, as AWS does.

    While the control file `omit-optional` exists, CloudFormation also omits some fields that AWS documents as
    optional.
    """
    ec2, cloudformation = internals.ec2._ACTION_MAP, internals.handlers._ACTION_HANDLERS
    for name, elements in OMITTED_IF_EMPTY.items():
        actions = ec2 if name in ec2 else cloudformation
        actions[name] = _wrap_to_omit_elements(actions[name], _compile_empty_element_pattern(elements))
    optional = {
        "DescribeStackEvents": _compile_empty_element_pattern(["PhysicalResourceId"]),
        "GetTemplateSummary": re.compile(rb"<ResourceTypes>.*?</ResourceTypes>"),
    }
    for name, pattern in optional.items():
        cloudformation[name] = _wrap_to_omit_elements(
            cloudformation[name], pattern, (control_dir / "omit-optional").exists
        )


def _compile_empty_element_pattern(elements: Sequence[str]) -> re.Pattern[bytes]:
    return re.compile(rf"<({'|'.join(elements)})(?:/>|></\1>)".encode())


def _wrap_to_omit_elements(
    action: Action, pattern: re.Pattern[bytes], applies: Callable[[], bool] = lambda: True
) -> Action:
    """Wrap an API action, so that the XML elements that match `pattern` are removed from its responses.

    The elements are removed only while `applies` returns True.
    """

    def respond(parameters: dict[str, Any]) -> tuple[int, dict[str, str], bytes]:
        status, headers, body = action(parameters)
        return status, headers, pattern.sub(b"", body) if applies() else body

    return respond
