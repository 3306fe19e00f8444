"""Implement the resource type AWS::EC2::Instance, whose creation boots a machine."""

from __future__ import annotations

import base64
import re
import time
from pathlib import Path

from playground.machines import images
from playground.machines.machines import LaunchSpec, MachineManager
from playground.server import limits
from playground.server.cloudformation.resource_handlers import Failed, Vanished
from playground.server.ec2 import routing
from playground.server.ec2.interfaces import InterfaceHandler
from playground.server.ec2.power import PowerControl
from playground.server.ec2.protection import PROTECTIONS, InstanceProtection, get_active_protections
from playground.server.ec2.protocol import (
    INTERNAL_ERROR_MESSAGE,
    Action,
    Ec2Error,
    Parameters,
    Response,
    check_instance_state,
    get_instance,
    get_parameter,
    parse_bool,
)
from playground.server.ec2.zone_failures import POLL_INTERVAL_SECONDS, Placement, ZoneFailures
from playground.server.internals import Record, ec2

RESTARTING_PROPERTIES = (
    *("AdditionalInfo", "Affinity", "EbsOptimized", "HostId", "InstanceType", "KernelId"),
    *("PrivateDnsNameOptions", "RamdiskId", "Tenancy", "UserData"),
)
"""The properties whose change makes CloudFormation stop and start an instance."""
MAX_USER_DATA_BYTES = 16_384
METADATA_TAG_KEY_PATTERN = re.compile(r"[0-9a-zA-Z\-_+=,.@:]{1,255}")


class InstanceHandler:
    """The handler for instances, and the API actions that read and change their attributes."""

    def __init__(
        self,
        machines: MachineManager,
        control_dir: Path,
        zones: ZoneFailures,
        interfaces: InterfaceHandler,
        protection: InstanceProtection,
        power: PowerControl,
    ) -> None:
        self._machines, self._control_dir, self._zones = machines, control_dir, zones
        self._interfaces, self._protection, self._power = interfaces, protection, power

    def create_instance(self, _logical_id: str, properties: Record, stack: str) -> tuple[str, Record]:
        """Create an AWS::EC2::Instance, boot its machine, and return its ID and its attributes for Fn::GetAtt.

        Raise Ec2Error if EC2 would reject the launch. Raise Failed if a test has injected a launch failure.
        """
        user_data = _decode_user_data(properties.get("UserData", ""))
        interface = self._interfaces.get_or_create_interface(properties)
        with limits.launch_lock:
            self._refuse_launch(properties, interface["AvailabilityZone"])
            (instance,) = ec2._launch_instances_internal(
                image_id=properties.get("ImageId", ""),
                instance_type=properties.get("InstanceType", "m1.small"),
                subnet_id=interface["SubnetId"],
                count=1,
                key_name=properties.get("KeyName", ""),
                user_data=properties.get("UserData", ""),
                sg_ids=[group["GroupId"] for group in interface["Groups"]],
                requested_private_ip=interface["PrivateIpAddress"],
            )
        instance_id: str = instance["InstanceId"]
        if not interface["_public"]:
            instance["PublicIpAddress"] = instance["PublicDnsName"] = ""
        interface["Status"] = "in-use"
        interface["Attachment"] = {
            "AttachmentId": "eni-attach-" + instance_id[2:],
            "InstanceId": instance_id,
            "DeviceIndex": 0,
            "Status": "attached",
            "AttachTime": instance["LaunchTime"],
        }
        _apply_block_device_mappings(instance, properties.get("BlockDeviceMappings") or [])
        ec2._tags[instance_id] = list(properties.get("Tags") or [])
        instance["Placement"]["AvailabilityZone"] = interface["AvailabilityZone"]
        placement = _build_placement(properties, interface["AvailabilityZone"])
        self._zones.register_instance(instance_id, placement)
        self._machines.launch(
            LaunchSpec(
                instance=instance_id,
                address=instance["PrivateIpAddress"],
                image=instance["ImageId"],
                user_data=user_data,
                name=placement.name,
                reachability=routing.get_s3_and_internet_reachability(
                    [interface["SubnetId"]], public=interface["_public"]
                ),
            )
        )
        if any(
            line and f"-{line}-" in f"{stack}-"
            for line in limits.read_control_lines(self._control_dir, "launch-fails")
        ):
            self.delete_instance(instance_id, properties)
            raise Failed(
                f"Instance {instance_id} failed to stabilize. Current state: shutting-down."
                " Reason: Client.InvalidKMSKey.InvalidState: The KMS key provided is in an incorrect state",
                physical=instance_id,
            )
        for attribute in PROTECTIONS:
            self._protection.set_enabled(instance, attribute, protected=parse_bool(properties.get(attribute)))
        return instance_id, _build_instance_getatt_values(instance)

    def _refuse_launch(self, properties: Record, zone: str) -> None:
        """Raise Ec2Error if EC2 would refuse to launch an instance with these properties.

        EC2 refuses if the zone has failed or does not offer the instance type, if the vCPU quota would be exceeded,
        if the account's plan excludes the instance type, or if the image has another architecture or is larger than the
        root volume.
        """
        instance_type, image = properties.get("InstanceType", "m1.small"), properties.get("ImageId", "")
        _check_architecture(instance_type, image)
        if limits.read_control_lines(self._control_dir, "metadata-tags"):
            _check_tags_for_metadata(properties)
        if limits.read_plan(self._control_dir) == "FREE" and instance_type not in limits.FREE_PLAN_TYPES:
            raise Ec2Error(
                "InvalidParameterCombination", "The specified instance type is not eligible for Free Tier."
            )
        if f"{instance_type} {zone}" in limits.read_control_lines(self._control_dir, "not-offered"):
            raise Ec2Error(
                "Unsupported",
                f"Your requested instance type ({instance_type}) is not supported in your requested"
                f" Availability Zone ({zone}).",
            )
        if self._zones.find_outage(placement := _build_placement(properties, zone)):
            raise Ec2Error("InternalError", INTERNAL_ERROR_MESSAGE)
        if self._zones.lacks_capacity(placement):
            raise Ec2Error(
                "InsufficientInstanceCapacity",
                f"We currently do not have sufficient {instance_type} capacity in the Availability Zone you"
                f" requested ({zone}). Our system will be working on provisioning additional capacity.",
            )
        if limits.count_used_vcpus() + limits.get_vcpu_count(instance_type) > (
            quota := limits.read_vcpu_quota(self._control_dir)
        ):
            raise Ec2Error(
                "VcpuLimitExceeded",
                f"You have requested more vCPU capacity than your current vCPU limit of {quota} allows for the"
                " instance bucket that the specified instance type belongs to.",
            )
        min_size = limits.read_image_size(self._control_dir, image)
        for mapping in properties.get("BlockDeviceMappings") or []:
            size = int(mapping["Ebs"].get("VolumeSize", min_size))
            if mapping["DeviceName"] == images.root_device(image) and size < min_size:
                raise Ec2Error(
                    "InvalidBlockDeviceMapping",
                    f"Volume of size {size}GB is smaller than snapshot 'snap-0{image[4:]}',"
                    f" expect size >= {min_size}GB",
                )

    def update_instance(
        self, physical: str, old: Record, properties: Record, _stack: str, _logical_id: str
    ) -> tuple[str, Record]:
        """Update an instance in place, and stop and start it if a changed property requires that."""
        instance = ec2._instances.get(physical)
        if instance is None or instance["State"]["Name"] == "terminated":
            raise Vanished(f"The instance ID '{physical}' does not exist")
        if any(old.get(name) != properties.get(name) for name in RESTARTING_PROPERTIES):
            self._protection.check_not_protected(physical, "stopped")
            if old.get("UserData") != properties.get("UserData"):
                self._set_user_data(instance, properties.get("UserData", ""))
            self._machines.reboot(physical)
        for attribute in PROTECTIONS:
            if old.get(attribute) != properties.get(attribute):
                self._protection.set_enabled(
                    instance, attribute, protected=parse_bool(properties.get(attribute))
                )
        instance["InstanceType"] = properties.get("InstanceType", instance["InstanceType"])
        ec2._tags[physical] = list(properties.get("Tags") or [])
        return physical, _build_instance_getatt_values(instance)

    def delete_instance(self, physical: str, _properties: Record) -> None:
        """Terminate an instance and wait until it is gone. Raise Ec2Error if EC2 refuses."""
        if physical in ec2._instances and ec2._instances[physical]["State"]["Name"] != "terminated":
            self._power.check_can_terminate(physical)
            self._power.complete_termination(physical)
            while any(
                (interface["Attachment"] or {}).get("InstanceId") == physical
                for interface in list(ec2._network_interfaces.values())
            ):
                time.sleep(POLL_INTERVAL_SECONDS)

    def modify_instance_attribute(self, parameters: Parameters) -> Response:
        """Handle ModifyInstanceAttribute for DisableApiStop, DisableApiTermination and UserData.

        Raise Ec2Error for any other attribute.
        """
        instance = get_instance(parameters)
        check_instance_state(instance["InstanceId"], "running", "stopped")
        response: Response = ec2._xml(200, "ModifyInstanceAttributeResponse", "<return>true</return>")
        if user_data := get_parameter(parameters, "UserData.Value"):
            check_instance_state(instance["InstanceId"], "stopped")
            self._set_user_data(instance, user_data)
            return response
        requested = {
            _capitalize_first_letter(get_parameter(parameters, "Attribute")): get_parameter(
                parameters, "Value"
            )
        }
        requested |= {attribute: get_parameter(parameters, f"{attribute}.Value") for attribute in PROTECTIONS}
        changes = {attribute: value for attribute, value in requested.items() if value}
        if len(changes) != 1 or not set(changes) <= set(PROTECTIONS):
            raise Ec2Error(
                "UnsupportedOperation",
                f"The playground can only modify one of {', '.join(PROTECTIONS)}, UserData.",
            )
        for attribute, value in changes.items():
            self._protection.set_enabled(instance, attribute, protected=parse_bool(value))
        return response

    def _set_user_data(self, instance: Record, user_data: str) -> None:
        """Replace an instance's UserData, both in its EC2 record and on its machine.

        `user_data` must be base64-encoded.
        """
        self._machines.set_user_data(instance["InstanceId"], _decode_user_data(user_data))
        instance["UserData"] = user_data

    def describe_instance_attribute(self, parameters: Parameters, original_action: Action) -> Response:
        """Handle DescribeInstanceAttribute for DisableApiStop, DisableApiTermination and UserData.

        ministack does not track these attributes. Requests for any other attribute are passed to `original_action`.
        """
        instance = get_instance(parameters)
        attribute = get_parameter(parameters, "Attribute")
        protected = get_active_protections(instance)
        values = {name[0].lower() + name[1:]: str(name in protected).lower() for name in PROTECTIONS}
        values["userData"] = instance.get("UserData", "")
        if attribute not in values:
            return original_action(parameters)
        response: Response = ec2._xml(
            200,
            "DescribeInstanceAttributeResponse",
            f"<instanceId>{instance['InstanceId']}</instanceId>"
            f"<{attribute}><value>{values[attribute]}</value></{attribute}>",
        )
        return response


def _decode_user_data(encoded: str) -> bytes:
    """Decode UserData from base64. Raise Ec2Error if it exceeds EC2's limit."""
    user_data = base64.b64decode(encoded)
    if len(user_data) > MAX_USER_DATA_BYTES:
        raise Ec2Error("InvalidParameterValue", f"User data is limited to {MAX_USER_DATA_BYTES} bytes")
    return user_data


def _check_architecture(instance_type: str, image: str) -> None:
    """Raise Ec2Error if a public image is for another CPU architecture than the instance type."""
    supported = "arm64" if re.match(r"a1\.|[a-z]+[0-9]+g", instance_type) else "x86_64"
    if images.get_owner_account(image) and supported != (actual := images.get_architecture(image)):
        raise Ec2Error(
            "InvalidParameterValue",
            f"The architecture '{supported}' of the specified instance type does not match the architecture"
            f" '{actual}' of the specified AMI. Specify an instance type and an AMI that have matching architectures,"
            " and try again.",
        )


def _check_tags_for_metadata(properties: Record) -> None:
    """Raise Ec2Error if the instance metadata cannot hold one of the tags, unless the instance keeps them out of it."""
    if properties.get("MetadataOptions", {}).get("InstanceMetadataTags") == "disabled":
        return

    for key in (tag["Key"] for tag in properties.get("Tags") or []):
        if key in {".", "..", "_index"} or not METADATA_TAG_KEY_PATTERN.fullmatch(key):
            raise Ec2Error(
                "InvalidParameterValue",
                f"'{key}' is not a valid tag key. Tag keys must match pattern ({METADATA_TAG_KEY_PATTERN.pattern}),"
                " and must not be a reserved name ('.', '..', '_index')",
            )


def _build_placement(properties: Record, zone: str) -> Placement:
    """Return the placement of an AWS::EC2::Instance with these properties."""
    name = next((tag["Value"] for tag in properties.get("Tags") or [] if tag["Key"] == "Name"), "")
    return Placement(zone, properties.get("InstanceType", "m1.small"), name)


def _apply_block_device_mappings(instance: Record, mappings: list[Record]) -> None:
    """Apply an instance's block device mappings: configure the root volume, and create all other volumes."""
    root_device = images.root_device(instance["ImageId"])
    instance["RootDeviceName"] = root_device
    (root_volume,) = (
        volume
        for volume in ec2._volumes.values()
        if any(attachment["InstanceId"] == instance["InstanceId"] for attachment in volume["Attachments"])
    )
    root_volume["Attachments"][0]["Device"] = root_device
    for mapping in mappings:
        volume = root_volume
        if mapping["DeviceName"] != root_device:
            attachment = {**root_volume["Attachments"][0], "Device": mapping["DeviceName"]}
            volume_id = ec2._new_volume_id()
            volume = ec2._volumes[volume_id] = {
                **root_volume,
                "VolumeId": volume_id,
                "Attachments": [attachment],
            }
        volume["Size"] = int(mapping["Ebs"].get("VolumeSize", volume["Size"]))
        volume["Encrypted"] = parse_bool(mapping["Ebs"].get("Encrypted"))


def _build_instance_getatt_values(instance: Record) -> Record:
    """Return the attributes of an instance for Fn::GetAtt."""
    return {
        "InstanceId": instance["InstanceId"],
        "PrivateIp": instance["PrivateIpAddress"],
        "PublicIp": instance["PublicIpAddress"],
        "PrivateDnsName": instance["PrivateDnsName"],
        "AvailabilityZone": instance["Placement"]["AvailabilityZone"],
        "VpcId": instance["VpcId"],
    }


def _capitalize_first_letter(attribute: str) -> str:
    return attribute[:1].upper() + attribute[1:]
