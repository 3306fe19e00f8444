"""Extend ministack's EC2 with running machines, addresses for network interfaces, and instance protection.

The records stay in ministack, so DescribeInstances and similar calls keep working. This module does not depend on
stacks.
"""

from __future__ import annotations

import base64
import ipaddress
import math
import re
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any

from playground.machines import images
from playground.machines.machines import LaunchSpec, MachineManager
from playground.server import internals, limits
from playground.server.cloudformation.resource_handlers import Failed, Vanished
from playground.server.ec2 import nat, routing, vpc
from playground.server.ec2.zone_failures import POLL_INTERVAL_SECONDS, Placement, ZoneFailures
from playground.server.internals import Record

ec2 = internals.ec2
Parameters = dict[str, list[str]]
Response = tuple[int, dict[str, str], bytes]

FIRST_HOST_OCTET = 11
"""The last octet of the first address that a network interface can get. Lower addresses are reserved for the
network itself."""
FIRST_MAPPED_SUBNET_OCTET = 200
"""The third octet of the addresses that are assigned to the first subnet outside the default VPC."""
REPLACING_PROPERTIES = {
    "AWS::EC2::Instance": (
        *("AvailabilityZone", "CpuOptions", "EnclaveOptions", "HibernationOptions", "HostResourceGroupArn"),
        *(
            "ImageId",
            "Ipv6AddressCount",
            "Ipv6Addresses",
            "KeyName",
            "LaunchTemplate",
            "LicenseSpecifications",
        ),
        *("NetworkInterfaces", "PlacementGroupName", "PrivateIpAddress", "SecurityGroups", "SubnetId"),
        "BlockDeviceMappings",  # This is stricter than AWS, which changes DeleteOnTermination in place.
    ),
    "AWS::EC2::NetworkInterface": ("SubnetId", "PrivateIpAddress", "InterfaceType"),
    "AWS::EC2::SecurityGroupIngress": (
        "GroupId",
        "IpProtocol",
        "FromPort",
        "ToPort",
        "CidrIp",
        "SourceSecurityGroupId",
    ),
}
"""The properties whose change makes CloudFormation replace the resource, according to its reference."""
RESTARTING_PROPERTIES = (
    *("AdditionalInfo", "Affinity", "EbsOptimized", "HostId", "InstanceType", "KernelId"),
    *("PrivateDnsNameOptions", "RamdiskId", "Tenancy", "UserData"),
)
"""The properties whose change makes CloudFormation stop and start an instance."""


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
PROTECTIONS = ("DisableApiStop", "DisableApiTermination")
PROTECTION_LAG_SECONDS = 1.0
"""How long a protection stays in effect after it is disabled. On AWS, this once took 25 seconds."""
TERMINATED_VISIBILITY_SECONDS = 3600
"""How long EC2 continues to list a terminated instance."""
EMPTY_NETWORK_FIELD_PATTERN = re.compile(rb"<(privateIpAddress|ipAddress|subnetId|vpcId)></\1>")
"""The empty XML fields of a terminated instance, which the real EC2 omits."""
STATE_CODES = {"shutting-down": 32, "stopping": 64}
"""The numeric codes of the states in which an instance remains during the outage of its zone."""
SERVER_ERROR_CODES = {"InsufficientInstanceCapacity", "InternalError"}
"""The errors that EC2 returns with the HTTP status 500, so that the SDKs retry the request."""
MAX_USER_DATA_BYTES = 16_384
INTERNAL_ERROR_MESSAGE = "An internal error has occurred"


class Ec2Error(Exception):
    """An error with which EC2 rejects a request, formatted as CloudFormation shows it."""

    def __init__(self, code: str, message: str) -> None:
        self.status = 500 if code in SERVER_ERROR_CODES else 400
        super().__init__(f"{message} (Service: Ec2, Status Code: {self.status}, Error Code: {code})")
        self.code = code
        self.message = message


class Ec2:
    """The EC2 handlers for both CloudFormation and the EC2 API, which share the same machines."""

    def __init__(self, machines: MachineManager, control_dir: Path) -> None:
        """Initialize the handlers. `control_dir` contains the files that `control_files.py` describes."""
        self._machines = machines
        self._control_dir = control_dir
        self._zones = ZoneFailures(machines, control_dir)
        self._next_host: dict[str, int] = {}
        """The index at which the search for a free address starts, by subnet. It only increases, so a released
        address is not reused immediately."""
        self._mapped_subnet_octets: dict[str, int] = {}
        """The third octet of the machines' addresses, for each subnet outside the default VPC."""

    def build_resource_handlers(self) -> dict[str, Record]:
        """Return the CloudFormation handlers for each EC2 resource type, in ministack's format."""
        return {
            "AWS::EC2::NetworkInterface": _build_handler_entry(
                self.create_interface, self.update_interface, self.delete_interface
            ),
            "AWS::EC2::Instance": _build_handler_entry(
                self.create_instance, self.update_instance, self.delete_instance
            ),
            "AWS::EC2::SecurityGroupIngress": _build_handler_entry(
                create_ingress_rule, update_ingress_rule, delete_ingress_rule
            ),
        }

    def actions(
        self, original_actions: dict[str, Callable[[Parameters], Response]]
    ) -> dict[str, Callable[[Parameters], Response]]:
        """Return the handlers that replace some of ministack's EC2 API actions, keyed by action name.

        `original_actions` contains ministack's own handlers, to which the replacements delegate.
        """

        def terminate_instances(parameters: Parameters) -> Response:
            instance_ids = _list(parameters, "InstanceId")
            for instance_id in instance_ids:
                if instance_id in ec2._instances:
                    self._check_not_protected(instance_id, "terminated")
                    self._check_zone_accepts_calls(instance_id)
            response = original_actions["TerminateInstances"](parameters)
            if response[0] == HTTPStatus.OK:
                for instance_id in instance_ids:
                    self._complete_termination(instance_id)
            return _report_current_states(response)

        def describe_instances(parameters: Parameters) -> Response:
            status, headers, body = _describe_instances(parameters, original_actions["DescribeInstances"])
            return status, headers, _add_state_reasons(EMPTY_NETWORK_FIELD_PATTERN.sub(b"", body))

        def delete_interface(parameters: Parameters) -> Response:
            interface_id = _first(parameters, "NetworkInterfaceId")
            if interface_id in ec2._network_interfaces:
                _check_interface_unattached(interface_id)
            return original_actions["DeleteNetworkInterface"](parameters)

        return {
            "TerminateInstances": _translate_ec2_errors(terminate_instances),
            "StartInstances": _translate_ec2_errors(
                self._wrap_power_action(original_actions["StartInstances"], on=True)
            ),
            "RebootInstances": _translate_ec2_errors(self.reboot_instances),
            "DescribeInstances": _translate_ec2_errors(describe_instances),
            "DescribeInstanceStatus": _translate_ec2_errors(self.describe_instance_status),
            "StopInstances": _translate_ec2_errors(
                self._wrap_power_action(original_actions["StopInstances"], on=False)
            ),
            "ModifyInstanceAttribute": _translate_ec2_errors(self.modify_instance_attribute),
            "DescribeInstanceAttribute": _translate_ec2_errors(
                lambda parameters: self.describe_instance_attribute(
                    parameters, original_actions["DescribeInstanceAttribute"]
                )
            ),
            "DescribeNetworkInterfaces": partial(
                _describe_interfaces, original_action=original_actions["DescribeNetworkInterfaces"]
            ),
            "DeleteNetworkInterface": _translate_ec2_errors(delete_interface),
            "ModifyNetworkInterfaceAttribute": _translate_ec2_errors(modify_interface_public_ip_attribute),
            "GetConsoleOutput": _translate_ec2_errors(self.get_console_output),
            "DescribeImages": lambda parameters: self._add_root_volume_sizes(
                _describe_images(parameters, original_actions["DescribeImages"])
            ),
            "DescribeInstanceTypes": _describe_instance_types,
            **{
                action: _translate_ec2_errors(partial(_refuse_reserved_tags, original_actions[action]))
                for action in ("CreateTags", "DeleteTags", "RunInstances")
            },
            "DescribeAvailabilityZones": lambda parameters: self._mark_impaired_zones(
                original_actions["DescribeAvailabilityZones"](parameters)
            ),
        }

    def _mark_impaired_zones(self, response: Response) -> Response:
        """Change the state of each zone with an announced outage in a DescribeAvailabilityZones response."""

        def replace_state(match: re.Match[str]) -> str:
            outage = self._zones.find_outage(Placement(match[2]))
            return f"{match[1]}impaired" if outage and outage.is_announced else match[0]

        status, headers, body = response
        pattern = r"(<zoneName>([^<]+)</zoneName>\s*<zoneState>)available"
        return status, headers, re.sub(pattern, replace_state, body.decode()).encode()

    def _add_root_volume_sizes(self, response: Response) -> Response:
        """Add the size of the root volume to each image in a DescribeImages response.

        The size is reported in a block device mapping. Only images that have no block devices yet are changed.
        """

        def append_block_device(match: re.Match[str]) -> str:
            size = limits.read_image_size(self._control_dir, match[1])
            return (
                f"{match[0]}<blockDeviceMapping><item><deviceName>{images.root_device(match[1])}</deviceName><ebs>"
                f"<volumeSize>{size}</volumeSize></ebs></item></blockDeviceMapping>"
            )

        status, headers, body = response
        return (
            status,
            headers,
            re.sub(
                "<imageId>([^<]+)</imageId>(?=<imageOwnerId>)", append_block_device, body.decode()
            ).encode(),
        )

    def _wrap_power_action(
        self, original_action: Callable[[Parameters], Response], *, on: bool
    ) -> Callable[[Parameters], Response]:
        """Wrap StartInstances or StopInstances, so that the action also starts or stops the machines."""

        def set_power(parameters: Parameters) -> Response:
            for instance_id in _list(parameters, "InstanceId"):
                if on:
                    _check_instance_state(instance_id, "stopped", "running")
                    self._check_zone_can_start(instance_id)
                else:
                    _check_instance_state(instance_id, "stopped", "stopping", "running")
                    self._check_not_protected(instance_id, "stopped")
                    self._check_zone_accepts_calls(instance_id)
            # An instance that had stopped before an outage must not return to the state `stopping`.
            changing = [
                instance_id
                for instance_id in _list(parameters, "InstanceId")
                if ec2._instances[instance_id]["State"]["Name"] != "stopped"
                or not self._zones.find_outage(self._zones.get_placement(instance_id))
            ]
            response = original_action(parameters)
            if response[0] == HTTPStatus.OK:
                for instance_id in changing:
                    (self._complete_start if on else self._complete_stop)(instance_id)
            return _report_current_states(response)

        return set_power

    def _complete_start(self, instance_id: str) -> None:
        """Power on the machine of an instance that EC2 has started."""
        self._machines.set_power(instance_id, on=True)
        ec2._instances[instance_id] |= {"LaunchTime": internals.now_iso(), "_state_reason": ""}

    def _complete_stop(self, instance_id: str) -> None:
        """Power off the machine of an instance, or leave it `stopping` until the outage of its zone has ended."""
        if not self._defer_during_outage(instance_id, "stopping", self._complete_stop):
            ec2._stop_instances({"InstanceId.1": [instance_id]})
            self._machines.set_power(instance_id, on=False)

    def _complete_termination(self, instance_id: str) -> None:
        """Terminate an instance, or leave it `shutting-down` until the outage of its zone has ended."""
        if not self._defer_during_outage(instance_id, "shutting-down", self._complete_termination):
            ec2._terminate_instances({"InstanceId.1": [instance_id]})
            self._end(instance_id)

    def _defer_during_outage(self, instance_id: str, state: str, complete: Callable[[str], None]) -> bool:
        """Return whether the instance's zone has an outage. If so, keep it in `state`, and call `complete` later."""
        if not self._zones.find_outage(self._zones.get_placement(instance_id)):
            return False
        ec2._instances[instance_id]["State"] = {"Code": STATE_CODES[state], "Name": state}
        self._zones.defer_until_outage_ends(instance_id, lambda: complete(instance_id))
        return True

    def _check_zone_accepts_calls(self, instance_id: str) -> None:
        """Raise Ec2Error if the instance's zone has an outage in which EC2's calls fail."""
        outage = self._zones.find_outage(self._zones.get_placement(instance_id))
        if outage and outage.calls_fail:
            raise Ec2Error("InternalError", INTERNAL_ERROR_MESSAGE)

    def _check_zone_can_start(self, instance_id: str) -> None:
        """Raise Ec2Error if a stopped instance cannot start, because its zone has an outage or no capacity."""
        instance, placement = ec2._instances[instance_id], self._zones.get_placement(instance_id)
        if instance["State"]["Name"] != "stopped":
            return
        if self._zones.find_outage(placement):
            raise Ec2Error("InternalError", INTERNAL_ERROR_MESSAGE)
        if self._zones.lacks_capacity(placement):
            instance["_state_reason"] = "Server.InsufficientInstanceCapacity"
            raise Ec2Error("InsufficientInstanceCapacity", "Insufficient capacity.")

    def reboot_instances(self, parameters: Parameters) -> Response:
        """Handle RebootInstances, which works even if an instance is protected or hangs."""
        instance_ids = _list(parameters, "InstanceId")
        for instance_id in instance_ids:
            _check_instance_state(instance_id, "running")
            self._check_zone_accepts_calls(instance_id)
        for instance_id in instance_ids:
            if not self._zones.find_outage(self._zones.get_placement(instance_id)):
                self._machines.restart(instance_id)
        response: Response = ec2._xml(200, "RebootInstancesResponse", "<return>true</return>")
        return response

    def describe_instance_status(self, parameters: Parameters) -> Response:
        """Handle DescribeInstanceStatus, and report the instances' zones, states and scheduled events."""
        include_all = _parse_bool(_first(parameters, "IncludeAllInstances"))
        status_items = []
        for instance_id in _list(parameters, "InstanceId") or list(ec2._instances):
            if instance_id not in ec2._instances:
                raise Ec2Error(
                    "InvalidInstanceID.NotFound", f"The instance ID '{instance_id}' does not exist"
                )
            state = ec2._instances[instance_id]["State"]
            if include_all or state["Name"] == "running":
                events = "".join(self._render_scheduled_events(instance_id))
                zone = ec2._instances[instance_id]["Placement"]["AvailabilityZone"]
                status_items.append(
                    f"<item><instanceId>{instance_id}</instanceId><availabilityZone>{zone}</availabilityZone>"
                    f"<eventsSet>{events}</eventsSet><instanceState>"
                    f"<code>{state['Code']}</code><name>{state['Name']}</name></instanceState></item>"
                )
        statuses = f"<instanceStatusSet>{''.join(status_items)}</instanceStatusSet>"
        response: Response = ec2._xml(200, "DescribeInstanceStatusResponse", statuses)
        return response

    def _render_scheduled_events(self, instance: str) -> Iterator[str]:
        """Yield the XML of each scheduled EC2 event, such as a retirement, that a test has set up for an instance.

        The events are read from the control files named `scheduled-events`.
        """
        files = self._control_dir.rglob("scheduled-events")
        for line in (line for file in files for line in file.read_text(encoding="utf-8").splitlines()):
            listed_instance, code, not_before = line.split()
            if listed_instance == instance:
                yield (
                    f"<item><instanceEventId>instance-event-{instance[2:]}</instanceEventId><code>{code}</code>"
                    "<description>The instance is running on degraded hardware</description>"
                    f"<notBefore>{not_before}</notBefore></item>"
                )

    # ---- network interfaces ----

    def create_interface(self, _logical_id: str, properties: Record, _stack: str) -> tuple[str, Record]:
        """Create a network interface with an address from its subnet."""
        subnet = ec2._subnets.get(properties["SubnetId"])
        if subnet is None:
            raise Ec2Error(
                "InvalidSubnetID.NotFound", f"The subnet ID '{properties['SubnetId']}' does not exist"
            )
        address = properties.get("PrivateIpAddress") or self._allocate_address(subnet)
        if address in _get_used_addresses():
            raise Ec2Error("InvalidIPAddress.InUse", f"Address {address} is in use.")
        groups = {
            f"SecurityGroupId.{number}": [group]
            for number, group in enumerate(properties.get("GroupSet") or [], 1)
        }
        existing = set(ec2._network_interfaces)
        ec2._create_network_interface(
            {"SubnetId": [subnet["SubnetId"]], "Description": [properties.get("Description", "")], **groups}
        )
        (interface_id,) = set(ec2._network_interfaces) - existing
        public = properties.get("AssociatePublicIpAddress", subnet["MapPublicIpOnLaunch"])
        ec2._network_interfaces[interface_id] |= {"PrivateIpAddress": address, "_public": _parse_bool(public)}
        # The stack's tags are not propagated, as on AWS
        # (https://github.com/aws-cloudformation/cloudformation-coverage-roadmap/issues/1143).
        ec2._tags[interface_id] = list(properties.get("Tags") or [])
        return interface_id, _build_interface_getatt_values(interface_id)

    def update_interface(
        self, physical: str, _old: Record, properties: Record, _stack: str, _logical_id: str
    ) -> tuple[str, Record]:
        """Update the security groups, the description and the tags of a network interface in place."""
        interface = ec2._network_interfaces.get(physical)
        if interface is None:
            raise Vanished(f"The networkInterface ID '{physical}' does not exist")
        interface["Description"] = properties.get("Description", "")
        if "GroupSet" in properties:
            interface["Groups"] = [_build_security_group_reference(group) for group in properties["GroupSet"]]
        ec2._tags[physical] = list(properties.get("Tags") or [])
        return physical, _build_interface_getatt_values(physical)

    def delete_interface(self, physical: str, _properties: Record) -> None:
        """Delete a network interface, or raise Ec2Error if an instance still uses it."""
        if physical in ec2._network_interfaces:
            _check_interface_unattached(physical)
            del ec2._network_interfaces[physical]
            ec2._tags.pop(physical, None)

    def _allocate_address(self, subnet: Record) -> str:
        """Return the next unused address of a subnet, or raise Ec2Error if the subnet is full."""
        network = self._get_address_range(subnet)
        host_count = network.num_addresses - 1 - FIRST_HOST_OCTET
        used_addresses = _get_used_addresses()
        first = self._next_host.get(subnet["SubnetId"], 0)
        for number in range(first, first + host_count):
            address = str(network[FIRST_HOST_OCTET + number % host_count])
            if address not in used_addresses:
                self._next_host[subnet["SubnetId"]] = number + 1
                return address
        raise Ec2Error(
            "InsufficientFreeAddressesInSubnet", f"The subnet '{subnet['SubnetId']}' has no free address."
        )

    def _get_address_range(self, subnet: Record) -> ipaddress.IPv4Network:
        """Return the range of IP addresses from which the machines in a subnet get their addresses.

        This is the subnet's own range if it lies inside the default VPC. Any other subnet is assigned a /24 range
        inside the default VPC.
        """
        default_range, subnet_range = (
            ipaddress.IPv4Network(network["CidrBlock"])
            for network in (ec2._vpcs[ec2._DEFAULT_VPC_ID], subnet)
        )
        if subnet_range.subnet_of(default_range):
            return subnet_range
        third_octet = self._mapped_subnet_octets.setdefault(
            subnet["SubnetId"], FIRST_MAPPED_SUBNET_OCTET + len(self._mapped_subnet_octets)
        )
        return list(default_range.subnets(new_prefix=24))[third_octet]

    # ---- instances ----

    def create_instance(self, _logical_id: str, properties: Record, stack: str) -> tuple[str, Record]:
        """Create an AWS::EC2::Instance, boot its machine, and return its ID and its attributes for Fn::GetAtt.

        Raise Ec2Error if EC2 would reject the launch. Raise Failed if a test has injected a launch failure.
        """
        user_data = _decode_user_data(properties.get("UserData", ""))
        interface = self._get_or_create_interface(properties)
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
                " Reason: Client.InternalError: Client error on launch",
                physical=instance_id,
            )
        for attribute in PROTECTIONS:
            self._protect(instance, attribute, protected=_parse_bool(properties.get(attribute)))
        return instance_id, _build_instance_getatt_values(instance)

    def _refuse_launch(self, properties: Record, zone: str) -> None:
        """Raise Ec2Error if EC2 would refuse to launch an instance with these properties.

        EC2 refuses if the zone has failed or does not offer the instance type, if the vCPU quota would be exceeded,
        if the account's plan excludes the instance type, or if the image has another architecture or is larger than the
        root volume.
        """
        instance_type, image = properties.get("InstanceType", "m1.small"), properties.get("ImageId", "")
        _check_architecture(instance_type, image)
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
            self._check_not_protected(physical, "stopped")
            if old.get("UserData") != properties.get("UserData"):
                self._set_user_data(instance, properties.get("UserData", ""))
            self._machines.reboot(physical)
        for attribute in PROTECTIONS:
            if old.get(attribute) != properties.get(attribute):
                self._protect(instance, attribute, protected=_parse_bool(properties.get(attribute)))
        instance["InstanceType"] = properties.get("InstanceType", instance["InstanceType"])
        ec2._tags[physical] = list(properties.get("Tags") or [])
        return physical, _build_instance_getatt_values(instance)

    def delete_instance(self, physical: str, _properties: Record) -> None:
        """Terminate an instance and wait until it is gone. Raise Ec2Error if EC2 refuses."""
        if physical in ec2._instances and ec2._instances[physical]["State"]["Name"] != "terminated":
            self._check_not_protected(physical, "terminated")
            self._check_zone_accepts_calls(physical)
            self._complete_termination(physical)
            while any(
                (interface["Attachment"] or {}).get("InstanceId") == physical
                for interface in list(ec2._network_interfaces.values())
            ):
                time.sleep(POLL_INTERVAL_SECONDS)

    def _get_or_create_interface(self, properties: Record) -> Record:
        """Return the network interface for a new instance, and create one if the properties name none.

        Raise Ec2Error if the named interface does not exist or is already attached.
        """
        interfaces = properties.get("NetworkInterfaces") or [{}]
        interface_id = interfaces[0].get("NetworkInterfaceId")
        if interface_id is None:
            definition = {
                "SubnetId": properties.get("SubnetId"),
                "GroupSet": properties.get("SecurityGroupIds"),
                **interfaces[0],
            }
            interface_id, _ = self.create_interface("", definition, "")
            ec2._network_interfaces[interface_id]["_delete_with_instance"] = True
        interface: Record | None = ec2._network_interfaces.get(interface_id)
        if interface is None:
            raise Ec2Error(
                "InvalidNetworkInterfaceID.NotFound",
                f"The networkInterface ID '{interface_id}' does not exist",
            )
        if interface["Attachment"]:
            raise Ec2Error("InvalidNetworkInterface.InUse", f"Interface: [{interface_id}] in use.")
        return interface

    def _end(self, instance_id: str) -> None:
        """Shut down the machine of a terminated instance, and release the instance's network interface.

        The addresses, security groups and volumes are also cleared from the instance's record, as on AWS.
        """
        self._machines.terminate(instance_id)
        instance = ec2._instances[instance_id]
        cleared_fields = (
            "PrivateIpAddress",
            "PrivateDnsName",
            "PublicIpAddress",
            "PublicDnsName",
            "SubnetId",
            "VpcId",
        )
        instance |= {**dict.fromkeys(cleared_fields, ""), "SecurityGroups": [], "BlockDeviceMappings": []}
        visible_seconds = limits.read_control_number(
            self._control_dir, "terminated-seconds", TERMINATED_VISIBILITY_SECONDS
        )
        # ministack drops the instance one minute after this time.
        instance["_terminated_at"] = time.time() + visible_seconds - 60
        for interface_id, interface in list(ec2._network_interfaces.items()):
            if (interface["Attachment"] or {}).get("InstanceId") == instance_id:
                interface["Attachment"] = None
                interface["Status"] = "available"
                if interface.get("_delete_with_instance"):
                    del ec2._network_interfaces[interface_id]

    # ---- protection ----

    def modify_instance_attribute(self, parameters: Parameters) -> Response:
        """Handle ModifyInstanceAttribute for DisableApiStop, DisableApiTermination and UserData.

        Raise Ec2Error for any other attribute.
        """
        instance = _get_instance(parameters)
        _check_instance_state(instance["InstanceId"], "running", "stopped")
        response: Response = ec2._xml(200, "ModifyInstanceAttributeResponse", "<return>true</return>")
        if user_data := _first(parameters, "UserData.Value"):
            _check_instance_state(instance["InstanceId"], "stopped")
            self._set_user_data(instance, user_data)
            return response
        requested = {_capitalize_first_letter(_first(parameters, "Attribute")): _first(parameters, "Value")}
        requested |= {attribute: _first(parameters, f"{attribute}.Value") for attribute in PROTECTIONS}
        changes = {attribute: value for attribute, value in requested.items() if value}
        if len(changes) != 1 or not set(changes) <= set(PROTECTIONS):
            raise Ec2Error(
                "UnsupportedOperation",
                f"The playground can only modify one of {', '.join(PROTECTIONS)}, UserData.",
            )
        for attribute, value in changes.items():
            self._protect(instance, attribute, protected=_parse_bool(value))
        return response

    def _set_user_data(self, instance: Record, user_data: str) -> None:
        """Replace an instance's UserData, both in its EC2 record and on its machine.

        `user_data` must be base64-encoded.
        """
        self._machines.set_user_data(instance["InstanceId"], _decode_user_data(user_data))
        instance["UserData"] = user_data

    def describe_instance_attribute(
        self, parameters: Parameters, original_action: Callable[[Parameters], Response]
    ) -> Response:
        """Handle DescribeInstanceAttribute for DisableApiStop, DisableApiTermination and UserData.

        ministack does not track these attributes. Requests for any other attribute are passed to `original_action`.
        """
        instance = _get_instance(parameters)
        attribute = _first(parameters, "Attribute")
        protected = _get_active_protections(instance)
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

    def get_console_output(self, parameters: Parameters) -> Response:
        """Handle GetConsoleOutput with the console log of the instance's machine."""
        instance = _get_instance(parameters)["InstanceId"]
        output = base64.b64encode(self._machines.read_console(instance)).decode()
        response: Response = ec2._xml(
            200,
            "GetConsoleOutputResponse",
            f"<instanceId>{instance}</instanceId><timestamp>{internals.now_iso()}</timestamp><output>{output}</output>",
        )
        return response

    def _protect(self, instance: Record, attribute: str, *, protected: bool) -> None:
        """Enable or disable the stop protection or the termination protection of an instance.

        Enabling takes effect immediately. Disabling takes effect after PROTECTION_LAG_SECONDS, because EC2 is
        eventually consistent.
        """
        expiry_times = instance.setdefault("_protected", {})
        if protected:
            expiry_times[attribute] = math.inf
        elif expiry_times.get(attribute) == math.inf:
            expiry_times[attribute] = time.monotonic() + PROTECTION_LAG_SECONDS
        self._machines.record_termination_protection(
            instance["InstanceId"], protected=math.inf in expiry_times.values()
        )

    def _check_not_protected(self, instance_id: str, target_state: str) -> None:
        """Raise Ec2Error if a protection prevents the instance from being stopped or terminated.

        Stop protection also prevents termination
        (https://docs.aws.amazon.com/AWSEC2/latest/UserGuide/ec2-stop-protection.html).
        """
        protections = _get_active_protections(ec2._instances.get(instance_id, {}))
        blocking = protections - ({"DisableApiTermination"} if target_state == "stopped" else set())
        if blocking:
            attribute = min(blocking)
            self._machines.record_refused_termination(instance_id)
            raise Ec2Error(
                "OperationNotPermitted",
                f"The instance '{instance_id}' may not be {target_state}. "
                f"Modify its '{attribute[0].lower() + attribute[1:]}' instance attribute and try again.",
            )


def modify_interface_public_ip_attribute(parameters: Parameters) -> Response:
    """Handle ModifyNetworkInterfaceAttribute for AssociatePublicIpAddress, and reject any other attribute.

    The attached instance gains or loses its public IP address immediately.
    """
    interface_id = _first(parameters, "NetworkInterfaceId")
    interface = ec2._network_interfaces.get(interface_id)
    if interface is None:
        raise Ec2Error(
            "InvalidNetworkInterfaceID.NotFound", f"The networkInterface ID '{interface_id}' does not exist"
        )
    public = _first(parameters, "AssociatePublicIpAddress")
    if not public:
        raise Ec2Error("UnsupportedOperation", "The playground can only modify AssociatePublicIpAddress.")
    interface["_public"] = _parse_bool(public)
    instance = ec2._instances.get((interface["Attachment"] or {}).get("InstanceId"))
    if instance:
        instance["PublicIpAddress"] = ec2._random_ip("54.") if interface["_public"] else ""
    response: Response = ec2._xml(200, "ModifyNetworkInterfaceAttributeResponse", "<return>true</return>")
    return response


# ---- security group rules ----


def create_ingress_rule(logical: str, properties: Record, stack: str) -> tuple[str, Record]:
    """Add an ingress rule to a security group."""
    group = ec2._security_groups.get(properties.get("GroupId"))
    if group is None:
        raise Ec2Error(
            "InvalidGroup.NotFound", f"The security group '{properties.get('GroupId')}' does not exist"
        )
    group["IpPermissions"] += internals.provisioners._ec2_sg_permissions([properties])
    rule_id = f"sgr-{stack}-{logical}-{internals.new_uuid()[:8]}"
    return rule_id, {"Id": rule_id}


def update_ingress_rule(
    physical: str, old: Record, properties: Record, _stack: str, _logical_id: str
) -> tuple[str, Record]:
    """Update the description of an ingress rule."""
    delete_ingress_rule(physical, old)
    group = ec2._security_groups[properties["GroupId"]]
    group["IpPermissions"] += internals.provisioners._ec2_sg_permissions([properties])
    return physical, {"Id": physical}


def delete_ingress_rule(_physical_id: str, properties: Record) -> None:
    """Remove an ingress rule from its security group, if the group still exists."""
    group = ec2._security_groups.get(properties.get("GroupId"))
    (rule,) = internals.provisioners._ec2_sg_permissions([properties])
    if group and rule in group["IpPermissions"]:
        group["IpPermissions"].remove(rule)


def delete_security_group(physical: str, properties: Record) -> None:
    """Delete a security group, or raise Ec2Error if a network interface or another group's rule uses it."""
    interface_references = (
        group for interface in ec2._network_interfaces.values() for group in interface["Groups"]
    )
    rule_references = (
        pair
        for group_id, group in ec2._security_groups.items()
        if group_id != physical
        for rule in group["IpPermissions"]
        for pair in rule.get("UserIdGroupPairs", [])
    )
    if any(reference["GroupId"] == physical for reference in (*interface_references, *rule_references)):
        raise Ec2Error("DependencyViolation", f"resource {physical} has a dependent object")
    internals.provisioners._ec2_sg_delete(physical, properties)


# ---- instances, images and volumes ----


def _describe_instances(
    parameters: Parameters, original_action: Callable[[Parameters], Response]
) -> Response:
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
        for instance_id in _list(parameters, "InstanceId") or list(ec2._instances)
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


def _describe_interfaces(
    parameters: Parameters, original_action: Callable[[Parameters], Response]
) -> Response:
    """Handle DescribeNetworkInterfaces with the filter ``network-interface-id``, which ministack ignores."""
    ids = ec2._parse_filters(parameters).get("network-interface-id", ())
    id_parameters = {f"NetworkInterfaceId.{number}": [value] for number, value in enumerate(ids, 1)}
    return original_action({**parameters, **id_parameters})


def check_no_reserved_tags(keys: Iterable[str]) -> None:
    """Raise Ec2Error if one of a user's tag keys has the prefix ``aws:``, which only AWS may set or remove."""
    if any(key.lower().startswith("aws:") for key in keys):
        raise Ec2Error("InvalidParameterValue", "Tag keys starting with 'aws:' are reserved for internal use")


def _refuse_reserved_tags(
    original_action: Callable[[Parameters], Response], parameters: Parameters
) -> Response:
    """Pass a request on to ``original_action``, unless it sets or removes a reserved tag."""
    check_no_reserved_tags(
        values[0] for name, values in parameters.items() if re.search(r"\bTag\.\d+\.Key$", name)
    )
    return original_action(parameters)


def _add_state_reasons(body: bytes) -> bytes:
    """Add the reason why its last start has failed to each instance in a DescribeInstances response."""

    def append_reason(match: re.Match[str]) -> str:
        if not (code := ec2._instances.get(match[1], {}).get("_state_reason")):
            return match[0]
        return f"{match[0]}<stateReason><code>{code}</code><message>{code}</message></stateReason>"

    return re.sub(r"<instanceId>([^<]+)</instanceId>(?=\s*<imageId>)", append_reason, body.decode()).encode()


def _report_current_states(response: Response) -> Response:
    """Correct the states in the response to a start, stop or termination, which ministack reports as complete."""

    def replace_state(match: re.Match[str]) -> str:
        state = ec2._instances[match[2]]["State"]
        return f"{match[1]}<code>{state['Code']}</code><name>{state['Name']}</name>"

    status, headers, body = response
    pattern = r"(?s)(<instanceId>([^<]+)</instanceId>.*?<currentState>).*?(?=</currentState>)"
    return status, headers, re.sub(pattern, replace_state, body.decode()).encode()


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


def _build_placement(properties: Record, zone: str) -> Placement:
    """Return the placement of an AWS::EC2::Instance with these properties."""
    name = next((tag["Value"] for tag in properties.get("Tags") or [] if tag["Key"] == "Name"), "")
    return Placement(zone, properties.get("InstanceType", "m1.small"), name)


def _describe_images(parameters: Parameters, original_action: Callable[[Parameters], Response]) -> Response:
    """Handle DescribeImages for a list of IDs, and treat every ID as an existing image."""
    image_ids = _list(parameters, "ImageId")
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


def _describe_instance_types(parameters: Parameters) -> Response:
    """Handle DescribeInstanceTypes for a list of names, or for the filter `free-tier-eligible`.

    The response contains only the number of vCPUs and the eligibility for the Free Tier.
    """
    only_eligible = ec2._parse_filters(parameters).get("free-tier-eligible") == ["true"]
    names = limits.FREE_PLAN_TYPES if only_eligible else _list(parameters, "InstanceType")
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


def _apply_block_device_mappings(instance: Record, mappings: list[Record]) -> None:
    """Apply an instance's block device mappings: configure the root volume, and create all other volumes."""
    root_device = images.root_device(instance["ImageId"])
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
        volume["Encrypted"] = _parse_bool(mapping["Ebs"].get("Encrypted"))


# ---- helpers ----


def _build_handler_entry(create: object, update: object, delete: object) -> Record:
    """Combine the create, update and delete functions of a resource type into a handler in ministack's format."""
    return {"create": create, "update": update, "update_with_logical_id": True, "delete": delete}


def _translate_ec2_errors(action: Callable[[Parameters], Response]) -> Callable[[Parameters], Response]:
    """Wrap an API action, so that an Ec2Error becomes an HTTP error response."""

    def wrapper(parameters: Parameters) -> Response:
        try:
            return action(parameters)
        except Ec2Error as error:
            error_response: Response = ec2._error(error.code, error.message, error.status)
            return error_response

    return wrapper


def _get_instance(parameters: Parameters) -> Record:
    """Return the record of the instance that a request names, or raise Ec2Error if it does not exist."""
    instance_id = _first(parameters, "InstanceId")
    instance: Record | None = ec2._instances.get(instance_id)
    if instance is None:
        raise Ec2Error("InvalidInstanceID.NotFound", f"The instance ID '{instance_id}' does not exist")
    return instance


def _check_instance_state(instance_id: str, *states: str) -> None:
    """Raise Ec2Error unless the instance is in one of these states."""
    state = _get_instance({"InstanceId": [instance_id]})["State"]["Name"]
    if state not in states:
        raise Ec2Error(
            "IncorrectInstanceState",
            f"The instance '{instance_id}' is not in a valid state for this operation.",
        )


def _get_active_protections(instance: Record) -> set[str]:
    """Return which of DisableApiStop and DisableApiTermination are in effect for an instance.

    A protection stays in effect for PROTECTION_LAG_SECONDS after it was disabled.
    """
    now = time.monotonic()
    return {attribute for attribute, expiry in instance.get("_protected", {}).items() if expiry > now}


def _check_interface_unattached(interface_id: str) -> None:
    if ec2._network_interfaces[interface_id]["Attachment"]:
        raise Ec2Error("InvalidParameterValue", f"Network interface '{interface_id}' is currently in use.")


def _get_used_addresses() -> set[str]:
    return {interface["PrivateIpAddress"] for interface in ec2._network_interfaces.values()}


def _build_security_group_reference(group_id: str) -> Record:
    """Return the ID and the name of a security group, as a network interface's record lists them."""
    return {
        "GroupId": group_id,
        "GroupName": ec2._security_groups.get(group_id, {}).get("GroupName", group_id),
    }


def _build_interface_getatt_values(interface_id: str) -> Record:
    """Return the attributes of a network interface for Fn::GetAtt."""
    interface = ec2._network_interfaces[interface_id]
    return {
        "Id": interface_id,
        "PrimaryPrivateIpAddress": interface["PrivateIpAddress"],
        "SecondaryPrivateIpAddresses": [],
        "VpcId": interface["VpcId"],
    }


def _build_instance_getatt_values(instance: Record) -> Record:
    """Return the attributes of an instance for Fn::GetAtt."""
    return {
        "InstanceId": instance["InstanceId"],
        "PrivateIp": instance["PrivateIpAddress"],
        "PrivateDnsName": instance["PrivateDnsName"],
        "AvailabilityZone": instance["Placement"]["AvailabilityZone"],
        "VpcId": instance["VpcId"],
    }


def _capitalize_first_letter(attribute: str) -> str:
    return attribute[:1].upper() + attribute[1:]


def _parse_bool(value: Any) -> bool:
    return str(value).lower() == "true"


def _first(parameters: Parameters, name: str) -> str:
    """Return the first value of a request parameter, or an empty string if the parameter is missing."""
    return (parameters.get(name) or [""])[0]


def _list(parameters: Parameters, name: str) -> list[str]:
    """Return the values of a numbered request parameter, such as InstanceId.1 and InstanceId.2."""
    values: list[str] = ec2._parse_member_list(parameters, name)
    return values


def install_ec2(ec2: Ec2, control_dir: Path) -> None:
    """Patch ministack with the playground's own EC2 resource handlers and EC2 API actions.

    They cover instances, network interfaces, security groups, subnets, NAT gateways and VPC endpoints.
    """
    for resource_type, handler in ec2.build_resource_handlers().items():
        internals.provisioners._RESOURCE_HANDLERS[resource_type] = handler
        internals.provisioners._REPLACING_PROPERTIES[resource_type] = REPLACING_PROPERTIES[resource_type]
    internals.provisioners._RESOURCE_HANDLERS.update(nat.build_resource_handlers())
    internals.provisioners._RESOURCE_HANDLERS["AWS::EC2::SecurityGroup"]["delete"] = delete_security_group
    for resource_type in ("AWS::EC2::Instance", "AWS::EC2::NetworkInterface", "AWS::EC2::VPCEndpoint"):
        internals.provisioners._STACK_TAG_PROPERTY[resource_type] = ("Tags", "list")
    internals.ec2._az_id_for_zone_name = vpc.get_zone_id
    actions = internals.ec2._ACTION_MAP
    original_actions = dict(actions)
    actions.update(
        ec2.actions(original_actions)
        | vpc.build_api_actions(original_actions, control_dir)
        | nat.build_endpoint_actions_and_patch_delete_vpc(original_actions)
    )
