"""Answer the requests that describe instances, instance types, images and zones."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from pathlib import Path

from playground.machines import images
from playground.machines.machines import MachineManager
from playground.server import internals, limits
from playground.server.ec2.protocol import (
    Action,
    Ec2Error,
    Parameters,
    Response,
    get_instance,
    get_parameter,
    list_parameter_values,
    parse_bool,
)
from playground.server.ec2.zone_failures import Placement, ZoneFailures
from playground.server.internals import ec2

INSTANCE_FIELD_BY_FILTER = {
    "instance-id": "InstanceId",
    "private-ip-address": "PrivateIpAddress",
    "network-interface.addresses.private-ip-address": "PrivateIpAddress",
    "vpc-id": "VpcId",
}
"""The filters of DescribeInstances that ministack ignores, and the fields that they compare."""
SUPPORTED_INSTANCE_FILTERS = {
    *INSTANCE_FIELD_BY_FILTER,
    "image-id",
    "instance-state-name",
    "instance-type",
    "tag",
    "tag-key",
    "tag-value",
}
EMPTY_NETWORK_FIELD_PATTERN = re.compile(rb"<(privateIpAddress|ipAddress|subnetId|vpcId)></\1>")
"""The empty XML fields of a terminated instance, which the real EC2 omits."""


def mark_impaired_zones(zones: ZoneFailures, response: Response) -> Response:
    """Change the state of each zone with an announced outage in a DescribeAvailabilityZones response."""

    def replace_state(match: re.Match[str]) -> str:
        outage = zones.find_outage(Placement(match[2]))
        return f"{match[1]}impaired" if outage and outage.is_announced else match[0]

    status, headers, body = response
    pattern = r"(<zoneName>([^<]+)</zoneName>\s*<zoneState>)available"
    return status, headers, re.sub(pattern, replace_state, body.decode()).encode()


def add_root_volume_sizes(control_dir: Path, response: Response) -> Response:
    """Add the size of the root volume to each image in a DescribeImages response.

    The size is reported in a block device mapping. Only images that have no block devices yet are changed.
    """

    def append_block_device(match: re.Match[str]) -> str:
        size = limits.read_image_size(control_dir, match[1])
        return (
            f"{match[0]}<blockDeviceMapping><item><deviceName>{images.root_device(match[1])}</deviceName><ebs>"
            f"<volumeSize>{size}</volumeSize></ebs></item></blockDeviceMapping>"
        )

    status, headers, body = response
    return (
        status,
        headers,
        re.sub("<imageId>([^<]+)</imageId>(?=<imageOwnerId>)", append_block_device, body.decode()).encode(),
    )


def describe_instance_status(control_dir: Path, parameters: Parameters) -> Response:
    """Handle DescribeInstanceStatus, and report the instances' zones, states and scheduled events."""
    include_all = parse_bool(get_parameter(parameters, "IncludeAllInstances"))
    status_items = []
    for instance_id in list_parameter_values(parameters, "InstanceId") or list(ec2._instances):
        if instance_id not in ec2._instances:
            raise Ec2Error("InvalidInstanceID.NotFound", f"The instance ID '{instance_id}' does not exist")
        state = ec2._instances[instance_id]["State"]
        if include_all or state["Name"] == "running":
            events = "".join(_render_scheduled_events(control_dir, instance_id))
            zone = ec2._instances[instance_id]["Placement"]["AvailabilityZone"]
            status_items.append(
                f"<item><instanceId>{instance_id}</instanceId><availabilityZone>{zone}</availabilityZone>"
                f"<eventsSet>{events}</eventsSet><instanceState>"
                f"<code>{state['Code']}</code><name>{state['Name']}</name></instanceState></item>"
            )
    statuses = f"<instanceStatusSet>{''.join(status_items)}</instanceStatusSet>"
    response: Response = ec2._xml(200, "DescribeInstanceStatusResponse", statuses)
    return response


def _render_scheduled_events(control_dir: Path, instance: str) -> Iterator[str]:
    """Yield the XML of each scheduled EC2 event, such as a retirement, that a test has set up for an instance.

    The events are read from the control files named `scheduled-events`.
    """
    files = control_dir.rglob("scheduled-events")
    for line in (line for file in files for line in file.read_text(encoding="utf-8").splitlines()):
        listed_instance, code, not_before = line.split()
        if listed_instance == instance:
            yield (
                f"<item><instanceEventId>instance-event-{instance[2:]}</instanceEventId><code>{code}</code>"
                "<description>The instance is running on degraded hardware</description>"
                f"<notBefore>{not_before}</notBefore></item>"
            )


def get_console_output(machines: MachineManager, parameters: Parameters) -> Response:
    """Handle GetConsoleOutput with the console log of the instance's machine."""
    instance = get_instance(parameters)["InstanceId"]
    output = base64.b64encode(machines.read_console(instance)).decode()
    response: Response = ec2._xml(
        200,
        "GetConsoleOutputResponse",
        f"<instanceId>{instance}</instanceId><timestamp>{internals.now_iso()}</timestamp><output>{output}</output>",
    )
    return response


def describe_instances(parameters: Parameters, original_action: Action) -> Response:
    """Handle DescribeInstances with the filters and the fields that EC2 has."""
    status, headers, body = _describe_matching_instances(parameters, original_action)
    return status, headers, _add_state_reasons(EMPTY_NETWORK_FIELD_PATTERN.sub(b"", body))


def _describe_matching_instances(parameters: Parameters, original_action: Action) -> Response:
    """Handle DescribeInstances with all supported filters, and reject unknown filters as EC2 does."""
    filters = ec2._parse_filters(parameters)
    if unknown := [name for name in filters if name.partition(":")[0] not in SUPPORTED_INSTANCE_FILTERS]:
        raise Ec2Error("InvalidParameterValue", f"The filter '{unknown[0]}' is invalid")
    field_filters = {
        INSTANCE_FIELD_BY_FILTER[name]: values
        for name, values in filters.items()
        if name in INSTANCE_FIELD_BY_FILTER
    }
    if not field_filters:
        return original_action(parameters)
    matching = [
        instance_id
        for instance_id in list_parameter_values(parameters, "InstanceId") or list(ec2._instances)
        if all(
            ec2._instances.get(instance_id, {}).get(field) in values
            for field, values in field_filters.items()
        )
    ]
    if not matching:
        empty_response: Response = ec2._xml(200, "DescribeInstancesResponse", "<reservationSet/>")
        return empty_response
    id_parameters = {f"InstanceId.{number}": [instance_id] for number, instance_id in enumerate(matching, 1)}
    return original_action(
        {name: value for name, value in parameters.items() if not name.startswith("InstanceId")}
        | id_parameters
    )


def _add_state_reasons(body: bytes) -> bytes:
    """Add the reason why its last start has failed to each instance in a DescribeInstances response."""

    def append_reason(match: re.Match[str]) -> str:
        if not (code := ec2._instances.get(match[1], {}).get("_state_reason")):
            return match[0]
        return f"{match[0]}<stateReason><code>{code}</code><message>{code}</message></stateReason>"

    return re.sub(r"<instanceId>([^<]+)</instanceId>(?=\s*<imageId>)", append_reason, body.decode()).encode()


def describe_images(parameters: Parameters, original_action: Action) -> Response:
    """Handle DescribeImages for a list of IDs, and treat every ID as an existing image."""
    image_ids = list_parameter_values(parameters, "ImageId")
    if not image_ids:
        return original_action(parameters)
    image_items = "".join(
        f"<item><imageId>{image}</imageId><imageOwnerId>{images.get_owner_account(image)}</imageOwnerId>"
        f"<architecture>{images.get_architecture(image)}</architecture><name>{images.get_name(image)}</name>"
        f"<rootDeviceName>{images.root_device(image)}</rootDeviceName>"
        f"<creationDate>{images.get_creation_date(image)}</creationDate></item>"
        for image in image_ids
    )
    response: Response = ec2._xml(200, "DescribeImagesResponse", f"<imagesSet>{image_items}</imagesSet>")
    return response


def describe_instance_types(parameters: Parameters) -> Response:
    """Handle DescribeInstanceTypes for a list of names, or for the filter `free-tier-eligible`.

    The response contains only the number of vCPUs and the eligibility for the Free Tier.
    """
    only_eligible = ec2._parse_filters(parameters).get("free-tier-eligible") == ["true"]
    names = limits.FREE_PLAN_TYPES if only_eligible else list_parameter_values(parameters, "InstanceType")
    types = "".join(
        f"<item><instanceType>{instance_type}</instanceType>"
        f"<freeTierEligible>{str(instance_type in limits.FREE_PLAN_TYPES).lower()}</freeTierEligible>"
        f"<vCpuInfo><defaultVCpus>{limits.get_vcpu_count(instance_type)}</defaultVCpus></vCpuInfo></item>"
        for instance_type in names
    )
    response: Response = ec2._xml(
        200, "DescribeInstanceTypesResponse", f"<instanceTypeSet>{types}</instanceTypeSet>"
    )
    return response
