"""Leave the DNS records of members from release 0.4 or earlier with CloudFormation.

Those releases created the records as a resource of each member's nested stack. Later releases write the records in
the function ``NetworkProvider``. That function has no Lambda layer, so this module may need only the standard
library and boto3.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Collection, Mapping, Sequence

from etcd_resize.aws.apis import Stacks
from etcd_resize.errors import Refused

OWNER_CLOUDFORMATION = "CloudFormation"
"""The owner of a member's DNS records if CloudFormation writes them."""
OWNER_FUNCTION = "function"
"""The owner of a member's DNS records if the function writes them."""
LEGACY_RECORD_GROUPS = {"blue": "Names", "green": "GreenNames"}
"""For each marker, the logical ID of the record set group of a member that release 0.4 or earlier has created."""
MEMBER_LOGICAL_ID_PATTERN = re.compile(r"Member([1-7])")
"""Matches the logical ID of a member's nested stack, and captures the member's number."""

logger = logging.getLogger(__name__)


def get_dns_record_owners(markers: Sequence[str], existing: Mapping[int, Collection[str]]) -> dict[str, str]:
    """Return for each member whether CloudFormation or the Lambda function writes its DNS records.

    The keys are the attribute names ``Names1``, ``Names2`` and so on, which the members' stacks receive.

    ``existing`` maps each member's number to the resources of its nested stack.

    CloudFormation keeps owning a record set group that already exists. Otherwise, it would delete the records in
    the same update in which the function writes them. CloudFormation never creates a new group, because Route 53
    processes one change of a zone at a time, and all members are created in parallel.
    """
    return {
        f"Names{number}": OWNER_CLOUDFORMATION
        if LEGACY_RECORD_GROUPS[marker] in existing.get(number, ())
        else OWNER_FUNCTION
        for number, marker in enumerate(markers, 1)
    }


def list_member_stack_resources(
    stacks: Stacks, stack_id: str, legacy_markers: Sequence[str], retry: Callable[[Callable[[], None]], None]
) -> dict[int, Collection[str]]:
    """Return the logical IDs of the resources in each member's nested stack, by member number.

    ``retry`` calls its argument until AWS no longer refuses it, or raises Refused after a timeout. In that case,
    the IDs are derived from ``legacy_markers``, because a rollback must not fail.
    """
    by_number: dict[int, Collection[str]] = {}

    def collect_resources() -> None:
        for logical_id, physical_id in stacks.list_resources(stack_id).items():
            if match := MEMBER_LOGICAL_ID_PATTERN.fullmatch(logical_id):
                by_number[int(match[1])] = stacks.list_resources(physical_id)

    try:
        retry(collect_resources)
    except Refused as reason:
        logger.warning("%s", reason)
        return {number: {LEGACY_RECORD_GROUPS[marker]} for number, marker in enumerate(legacy_markers, 1)}
    return by_number
