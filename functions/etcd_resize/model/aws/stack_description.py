"""Define CloudFormation's description of a stack, and the values that are derived from a stack's ARN."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from etcd_resize.model.aws.stack_status import StackStatus

STALE_STATUS_SECONDS = 45.0
"""How long DescribeStacks may give outdated answers. It is eventually consistent, and users have seen 30 seconds."""


@dataclass(frozen=True)
class StackDescription:
    """CloudFormation's description of a deployed stack."""

    status: StackStatus
    role: str = ""
    """The service role that the stack was deployed with, or empty if it has none."""
    parent: str = ""
    """The stack that this stack is nested in, or empty for a top-level stack."""
    parameters: Mapping[str, str] = field(default_factory=dict)
    tags: Mapping[str, str] = field(default_factory=dict)
    outputs: Mapping[str, str] = field(default_factory=dict)
    """The outputs. CloudFormation may omit them while the stack is changing, and after a failure."""

    def __post_init__(self) -> None:
        # Accept the status as a string, too.
        object.__setattr__(self, "status", StackStatus(self.status))


def parse_stack_name(stack_id: str) -> str:
    """Extract the name from a stack's ARN, which has the form ``arn:…:stack/<name>/<uuid>``."""
    return stack_id.partition("/")[2].partition("/")[0]


def build_cluster_token(cluster: str, stack_id: str, recoveries: int = 0) -> str:
    """Build etcd's ``initial-cluster-token`` from the cluster's name and the stack's ID.

    The token also contains the number of past recoveries, so that each restore or repair gets a different token.
    """
    return "-".join([cluster, stack_id.rsplit("/", 1)[-1][:8], *([str(recoveries)] if recoveries else [])])


def is_nested_stack(parent: str, stack_id: str) -> bool:
    """Return whether the stack ``stack_id`` is nested in the stack ``parent``, judging by their ARNs.

    CloudFormation names a nested stack ``<parent>-<logical ID>-<6 to 13 capital letters and digits>``. The function
    compares only the ARNs, so it also recognizes a nested stack that has been deleted.
    """
    name_pattern = rf"{re.escape(parse_stack_name(parent))}-[A-Za-z0-9]+-[A-Z0-9]{{6,13}}"
    same_account = parent.partition("/")[0] == stack_id.partition("/")[0]
    return same_account and re.fullmatch(name_pattern, parse_stack_name(stack_id)) is not None
