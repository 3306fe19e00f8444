"""Determine the replacement markers of the members before and after an event."""

from __future__ import annotations

import re

from etcd_resize.cloudformation.properties import Settings
from etcd_resize.cloudformation.request import Request
from etcd_resize.cloudformation.validators import parse_replacement_markers
from etcd_resize.engine.services import Attributes, Services
from etcd_resize.errors import Refused
from etcd_resize.model.aws.stack_description import StackDescription, is_nested_stack, parse_stack_name
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.records import StoredSettings
from etcd_resize.model.replacement import ReplacementMarkers
from etcd_resize.planning.replacement.markers import (
    compute_initial_markers,
    compute_next_markers,
    format_replace_all_output,
    format_replace_one_output,
    roll_back_markers,
)
from etcd_resize.resources.settings.permissions import retry_until_permitted

MEMBER_STACK_NAME_PATTERN = re.compile("-Member([1-7])-[A-Z0-9]+$")
"""Matches the end of the name of a member's nested stack, and captures the member's number."""
MARKER_PARAMETER = "Colour"
"""The parameter of ``member.yaml`` that holds the replacement marker."""


def get_current_replacement_markers(
    services: Services, request: Request, settings: Settings, stored: StoredSettings | None
) -> ReplacementMarkers:
    """Return each member's replacement marker as it was before this CloudFormation event.

    A replacement marker is a value that the template passes to a member, and changing it replaces the member's
    instance. The result is empty if the template does not use markers. If the bucket does not have the markers, as
    after the loss of the stored settings, they are read from the members' nested stacks.
    """
    if not settings.replacement_parameters:
        return ReplacementMarkers()
    if stored and stored.markers.current:
        return stored.markers

    previous_requests = parse_replacement_markers(
        dict(stored.properties).get("Replacements", "") if stored else ""
    )
    return compute_initial_markers(
        previous_requests or settings.replacement_parameters,
        settings.automatic_replacement,
        _read_replacement_markers_from_stacks(services, request),
    )


def compute_replacement_markers_after_update(
    current: ReplacementMarkers, settings: Settings
) -> ReplacementMarkers:
    """Return each member's replacement marker after a stack update to these settings.

    CloudFormation replaces the instance of each member whose marker changes.
    """
    return (
        compute_next_markers(current, settings.replacement_parameters, settings.automatic_replacement)
        if settings.replacement_parameters
        else current
    )


def compute_replacement_markers_after_rollback(
    previous: ReplacementMarkers, current: ReplacementMarkers, settings: Settings
) -> ReplacementMarkers:
    """Return each member's replacement marker after a stack rollback to these settings.

    CloudFormation replaces the instance of each member whose marker changes.

    ``previous`` holds the markers from before the last update. After several updates that failed without a
    rollback, the settings are older than ``previous``. The markers are then derived from the requested
    replacements, because withdrawing a request restores the earlier marker.
    """
    return (
        roll_back_markers(current, previous)
        if settings.replacement_parameters == previous.parameter_values
        else compute_replacement_markers_after_update(current, settings)
    )


def build_replacement_marker_attributes(markers: ReplacementMarkers, settings: Settings) -> Attributes:
    """Return the custom resource attributes through which the template replaces members.

    Each member's nested stack receives its replacement marker. ``ReplaceOne`` and ``ReplaceAll`` are for the
    stack's outputs.
    """
    if not markers.current:
        return {}
    return {
        **{f"Marker{number}": marker for number, marker in enumerate(markers.current, 1)},
        "ReplaceOne": format_replace_one_output(settings.replacement_parameters, settings.size),
        "ReplaceAll": format_replace_all_output(settings.replacement_parameters, settings.size),
    }


def _read_replacement_markers_from_stacks(services: Services, request: Request) -> dict[int, str]:
    """Read the replacement marker of each member from the parameters of the member's nested stack.

    The result is a dictionary by member number. Changing a marker replaces the member's instance. Raises Refused if
    the nested stacks cannot be described.
    """
    stacks = services.instances.find_stack_ids_of_member_instances(
        str(dict(request.raw_properties)["ServiceToken"])
    )
    nested = [
        (int(number[1]), _describe_stack_with_retry(services, stack))
        for stack in stacks
        if is_nested_stack(request.stack_id, stack)
        and (number := MEMBER_STACK_NAME_PATTERN.search(parse_stack_name(stack)))
    ]

    # Deleted stacks are skipped, because EC2 lists their instances for another hour.
    return {
        number: stack.parameters.get(MARKER_PARAMETER, "blue")
        for number, stack in nested
        if stack.status != StackStatus.DELETE_COMPLETE
    }


def _describe_stack_with_retry(services: Services, stack: str) -> StackDescription:
    return retry_until_permitted(services, lambda: services.stacks.describe(stack), Refused)


def replaces_all_members(record: StoredSettings, size: int) -> bool:
    """Return whether this stack update replaces the instance of every member."""
    markers = list(zip(record.markers.current[:size], record.previous_markers.current[:size], strict=False))
    return bool(markers) and all(new != old for new, old in markers)
