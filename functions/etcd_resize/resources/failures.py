"""Choose the physical ID and the remedy in a FAILED response.

Even after a failed Create, CloudFormation sends a Delete with the ID of the response. A Create of ``Cluster`` that has
not claimed the cluster therefore gets another ID, so that its Delete does no harm.
"""

from __future__ import annotations

from typing import Any

from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE
from etcd_resize.engine.deletion.protection import (
    is_provider_of_stack,
)
from etcd_resize.errors import (
    FAILED_DELETION_PAGE,
    FAILED_DELETION_REMEDY,
    REPORT_BUG_REMEDY,
    EtcdResizeError,
    InvalidRequest,
)
from etcd_resize.model.aws.stack_description import parse_stack_name
from etcd_resize.resources import lifecycle, member

MADE_UP_PHYSICAL_ID = ""
"""Lets crhelper make up an ID, as CloudFormation does without a response. The stored state then judges the Delete."""


def choose_physical_id_after_refusal(event: dict[str, Any], reason: EtcdResizeError, physical_id: str) -> str:
    """Return the ID for a FAILED response, with which CloudFormation may send a Delete afterwards."""
    match reason:
        case lifecycle.SecondResource():
            return lifecycle.REFUSED_PHYSICAL_ID
        case InvalidRequest() if not physical_id and _is_create_of_cluster(event):  # It could not be parsed.
            return lifecycle.REFUSED_PHYSICAL_ID
        case lifecycle.CreationUndecided():
            return MADE_UP_PHYSICAL_ID
        case member.NameCannotChange():
            return str(event.get("PhysicalResourceId", physical_id))
    return physical_id


def choose_physical_id_after_bug(event: dict[str, Any], physical_id: str) -> str:
    """Return the ID for the response to an unexpected error, after which it is unknown what a Create has done."""
    return MADE_UP_PHYSICAL_ID if _is_create_of_cluster(event) else physical_id


def choose_remedy_for_bug(event: dict[str, Any]) -> str:
    """Return the remedy for a bug, which after a Delete includes the way out of a failed deletion.

    A command in a reason names the function's own stack, so it must not be advised for the event of another stack.
    """
    if event["RequestType"] != "Delete":
        return REPORT_BUG_REMEDY
    is_own_stack = is_provider_of_stack(
        event["ResourceProperties"]["ServiceToken"], parse_stack_name(event["StackId"])
    )
    steps = FAILED_DELETION_REMEDY if is_own_stack else f"see {FAILED_DELETION_PAGE}"
    return f"{REPORT_BUG_REMEDY}. If the deletion of the whole stack has failed, {steps}"


def _is_create_of_cluster(event: dict[str, Any]) -> bool:
    return (event["RequestType"], event["ResourceType"]) == ("Create", CLUSTER_RESOURCE_TYPE)
