"""What ministack's EC2 lacks: machines for instances, addresses for network interfaces, and protection of instances.

The records remain ministack's, so DescribeInstances and similar calls still work. This module knows nothing of stacks.
"""

from __future__ import annotations

import base64
import ipaddress
import math
import re
import time
from collections.abc import Callable, Iterator
from http import HTTPStatus
from pathlib import Path
from typing import Any

from playground.machines import images
from playground.machines.machines import Launch, Machines
from playground.server import limits, parts, ways
from playground.server.kinds import Failed
from playground.server.stack import Record

ec2 = parts.ec2
Parameters = dict[str, list[str]]
Answer = tuple[int, dict[str, str], bytes]

FIRST_HOST = 11
"""Last byte of the first address for a network interface. The network itself uses the lower ones."""
FIRST_PLACE = 200
"""Third byte of the addresses for the first subnet outside the default VPC."""
REPLACING_PROPERTIES = {
    "AWS::EC2::Instance": (
        "ImageId",
        "NetworkInterfaces",
        "SubnetId",
        "PrivateIpAddress",
        "AvailabilityZone",
        "KeyName",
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
"""If one of these properties changes, CloudFormation replaces the resource, as its reference says."""


FIELDS = {"instance-id": "InstanceId", "private-ip-address": "PrivateIpAddress", "vpc-id": "VpcId"}
"""Filters of DescribeInstances that ministack ignores, and the fields that they compare."""
FILTERS = {*FIELDS, "image-id", "instance-state-name", "instance-type", "tag", "tag-key", "tag-value"}
PROTECTIONS = ("DisableApiStop", "DisableApiTermination")
LIFTED_SECONDS = 1.0
"""How long a protection remains effective after it is turned off. On AWS, this once took 25 seconds."""
SHOWN_SECONDS = 3600.0
"""How long EC2 shows a terminated instance."""
OF_LIVING = re.compile(rb"<(privateIpAddress|ipAddress|subnetId|vpcId)></\1>")
"""Fields that a terminated instance does not have."""


class Ec2Error(Exception):
    """EC2 refuses a request. CloudFormation shows this message."""

    def __init__(self, code: str, sentence: str) -> None:
        super().__init__(f"{sentence} (Service: Ec2, Status Code: 400, Error Code: {code})")
        self.code = code
        self.sentence = sentence


class Ec2:
    """The handlers for CloudFormation and for EC2's API. Both use the same machines."""

    def __init__(self, machines: Machines, control: Path) -> None:
        """`control` is the folder of the orders, see `orders.py`."""
        self._machines = machines
        self._control = control
        self._next_host: dict[str, int] = {}
        """By subnet: where to look for a free address. It only increases, so a freed address is not reused at once."""
        self._places: dict[str, int] = {}
        """By subnet outside the default VPC: the third byte of the addresses that its machines get."""

    def handlers(self) -> dict[str, Record]:
        """The handlers of each resource type, in ministack's format."""
        return {
            "AWS::EC2::NetworkInterface": _handler(
                self.create_interface, self.update_interface, self.delete_interface
            ),
            "AWS::EC2::Instance": _handler(self.create_instance, self.update_instance, self.delete_instance),
            "AWS::EC2::SecurityGroupIngress": _handler(create_rule, update_rule, delete_rule),
        }

    def actions(
        self, before: dict[str, Callable[[Parameters], Answer]]
    ) -> dict[str, Callable[[Parameters], Answer]]:
        """The API actions that replace ministack's own, which are in `before`."""

        def terminate(parameters: Parameters) -> Answer:
            identities = _list(parameters, "InstanceId")
            for identity in identities:
                if identity in ec2._instances:
                    self._refuse_if_protected(identity, "terminated")
            answer = before["TerminateInstances"](parameters)
            if answer[0] == HTTPStatus.OK:
                for identity in identities:
                    self._end(identity)
            return answer

        def describe(parameters: Parameters) -> Answer:
            status, headers, body = _describe_instances(parameters, before["DescribeInstances"])
            return status, headers, OF_LIVING.sub(b"", body)

        def delete_interface(parameters: Parameters) -> Answer:
            identity = _first(parameters, "NetworkInterfaceId")
            if identity in ec2._network_interfaces:
                _refuse_if_in_use(identity)
            return before["DeleteNetworkInterface"](parameters)

        return {
            "TerminateInstances": _refusing(terminate),
            "StartInstances": _refusing(self._power(before["StartInstances"], on=True)),
            "RebootInstances": _refusing(self.reboot),
            "DescribeInstances": _refusing(describe),
            "DescribeInstanceStatus": _refusing(self.describe_status),
            "StopInstances": _refusing(self._power(before["StopInstances"], on=False)),
            "ModifyInstanceAttribute": _refusing(self.modify_attribute),
            "DescribeInstanceAttribute": _refusing(
                lambda parameters: self.describe_attribute(parameters, before["DescribeInstanceAttribute"])
            ),
            "DeleteNetworkInterface": _refusing(delete_interface),
            "ModifyNetworkInterfaceAttribute": _refusing(modify_interface),
            "GetConsoleOutput": _refusing(self.console_output),
            "DescribeImages": lambda parameters: self._sized(
                _describe_images(parameters, before["DescribeImages"])
            ),
            "DescribeInstanceTypes": _describe_types,
        }

    def _sized(self, answer: Answer) -> Answer:
        """An answer to DescribeImages, with the size of the root volume in each image that has no devices yet."""

        def sized(match: re.Match[str]) -> str:
            size = limits.image_size(self._control, match[1])
            return (
                f"{match[0]}<blockDeviceMapping><item><deviceName>{images.root_device(match[1])}</deviceName><ebs>"
                f"<volumeSize>{size}</volumeSize></ebs></item></blockDeviceMapping>"
            )

        status, headers, body = answer
        return (
            status,
            headers,
            re.sub("<imageId>([^<]+)</imageId>(?=<imageOwnerId>)", sized, body.decode()).encode(),
        )

    def _power(
        self, otherwise: Callable[[Parameters], Answer], *, on: bool
    ) -> Callable[[Parameters], Answer]:
        """StartInstances or StopInstances, which also start or stop the machines."""

        def switch(parameters: Parameters) -> Answer:
            for identity in _list(parameters, "InstanceId"):
                _refuse_unless(identity, "stopped", "running")
                if not on:
                    self._refuse_if_protected(identity, "stopped")
            answer = otherwise(parameters)
            if answer[0] == HTTPStatus.OK:
                for identity in _list(parameters, "InstanceId"):
                    self._machines.power(identity, on=on)
                    if on:
                        ec2._instances[identity]["LaunchTime"] = parts.now_iso()
            return answer

        return switch

    def reboot(self, parameters: Parameters) -> Answer:
        """RebootInstances. It also works if an instance is protected or hangs."""
        identities = _list(parameters, "InstanceId")
        for identity in identities:
            _refuse_unless(identity, "running")
        for identity in identities:
            self._machines.restart(identity)
        answer: Answer = ec2._xml(200, "RebootInstancesResponse", "<return>true</return>")
        return answer

    def describe_status(self, parameters: Parameters) -> Answer:
        """DescribeInstanceStatus: the states, and the scheduled events."""
        everyone = _true(_first(parameters, "IncludeAllInstances"))
        status_items = []
        for identity in _list(parameters, "InstanceId") or list(ec2._instances):
            if identity not in ec2._instances:
                raise Ec2Error("InvalidInstanceID.NotFound", f"The instance ID '{identity}' does not exist")
            state = ec2._instances[identity]["State"]
            if everyone or state["Name"] == "running":
                events = "".join(self._events(identity))
                status_items.append(
                    f"<item><instanceId>{identity}</instanceId><eventsSet>{events}</eventsSet><instanceState>"
                    f"<code>{state['Code']}</code><name>{state['Name']}</name></instanceState></item>"
                )
        statuses = f"<instanceStatusSet>{''.join(status_items)}</instanceStatusSet>"
        answer: Answer = ec2._xml(200, "DescribeInstanceStatusResponse", statuses)
        return answer

    def _events(self, instance: str) -> Iterator[str]:
        files = self._control.rglob("scheduled-events")
        for line in (line for file in files for line in file.read_text(encoding="utf-8").splitlines()):
            identity, code, time_of_day = line.split()
            if identity == instance:
                yield (
                    f"<item><instanceEventId>instance-event-{instance[2:]}</instanceEventId><code>{code}</code>"
                    "<description>The instance is running on degraded hardware</description>"
                    f"<notBefore>{time_of_day}</notBefore></item>"
                )

    # ---- network interfaces ----

    def create_interface(self, _logical: str, properties: Record, _stack: str) -> tuple[str, Record]:
        """Create a network interface with an address of its subnet."""
        subnet = ec2._subnets.get(properties["SubnetId"])
        if subnet is None:
            raise Ec2Error(
                "InvalidSubnetID.NotFound", f"The subnet ID '{properties['SubnetId']}' does not exist"
            )
        address = properties.get("PrivateIpAddress") or self._free_address(subnet)
        if address in _addresses():
            raise Ec2Error("InvalidIPAddress.InUse", f"Address {address} is in use.")
        groups = {
            f"SecurityGroupId.{number}": [group]
            for number, group in enumerate(properties.get("GroupSet") or [], 1)
        }
        existing = set(ec2._network_interfaces)
        ec2._create_network_interface(
            {"SubnetId": [subnet["SubnetId"]], "Description": [properties.get("Description", "")], **groups}
        )
        (identity,) = set(ec2._network_interfaces) - existing
        public = properties.get("AssociatePublicIpAddress", subnet["MapPublicIpOnLaunch"])
        ec2._network_interfaces[identity] |= {"PrivateIpAddress": address, "_public": _true(public)}
        # without tags of the stack (https://github.com/aws-cloudformation/cloudformation-coverage-roadmap/issues/1143)
        ec2._tags[identity] = list(properties.get("Tags") or [])
        return identity, _interface_attributes(identity)

    def update_interface(
        self, physical: str, _old: Record, properties: Record, _stack: str, _logical: str
    ) -> tuple[str, Record]:
        """Change the groups, the description and the tags in place."""
        interface = ec2._network_interfaces[physical]
        interface["Description"] = properties.get("Description", "")
        if "GroupSet" in properties:
            interface["Groups"] = [_group(group) for group in properties["GroupSet"]]
        ec2._tags[physical] = list(properties.get("Tags") or [])
        return physical, _interface_attributes(physical)

    def delete_interface(self, physical: str, _properties: Record) -> None:
        """Delete a network interface that no instance uses."""
        if physical in ec2._network_interfaces:
            _refuse_if_in_use(physical)
            del ec2._network_interfaces[physical]
            ec2._tags.pop(physical, None)

    def _free_address(self, subnet: Record) -> str:
        network = self._range(subnet)
        hosts = network.num_addresses - 1 - FIRST_HOST
        used = _addresses()
        first = self._next_host.get(subnet["SubnetId"], 0)
        for number in range(first, first + hosts):
            address = str(network[FIRST_HOST + number % hosts])
            if address not in used:
                self._next_host[subnet["SubnetId"]] = number + 1
                return address
        raise Ec2Error(
            "InsufficientFreeAddressesInSubnet", f"The subnet '{subnet['SubnetId']}' has no free address."
        )

    def _range(self, subnet: Record) -> ipaddress.IPv4Network:
        """The addresses for a subnet's machines. They are in the default VPC's range, even if the subnet is not."""
        own, range_of_subnet = (
            ipaddress.IPv4Network(network["CidrBlock"])
            for network in (ec2._vpcs[ec2._DEFAULT_VPC_ID], subnet)
        )
        if range_of_subnet.subnet_of(own):
            return range_of_subnet
        place = self._places.setdefault(subnet["SubnetId"], FIRST_PLACE + len(self._places))
        return list(own.subnets(new_prefix=24))[place]

    # ---- instances ----

    def create_instance(self, _logical: str, properties: Record, stack: str) -> tuple[str, Record]:
        """Launch an instance, and boot its machine."""
        interface = self._interface_for(properties)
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
        identity: str = instance["InstanceId"]
        if not interface["_public"]:
            instance["PublicIpAddress"] = instance["PublicDnsName"] = ""
        interface["Status"] = "in-use"
        interface["Attachment"] = {
            "AttachmentId": "eni-attach-" + identity[2:],
            "InstanceId": identity,
            "DeviceIndex": 0,
            "Status": "attached",
            "AttachTime": instance["LaunchTime"],
        }
        _make_volumes(instance, properties.get("BlockDeviceMappings") or [])
        own = {"Key": "aws:cloudformation:stack-name", "Value": stack}
        ec2._tags[identity] = [*(properties.get("Tags") or []), own]
        instance["Placement"]["AvailabilityZone"] = interface["AvailabilityZone"]
        self._machines.start(
            Launch(
                instance=identity,
                address=instance["PrivateIpAddress"],
                image=instance["ImageId"],
                user_data=base64.b64decode(properties.get("UserData", "")),
                name=next((tag["Value"] for tag in ec2._tags[identity] if tag["Key"] == "Name"), ""),
                ways=ways.of([interface["SubnetId"]], public=interface["_public"]),
            )
        )
        if any(line and f"-{line}-" in f"{stack}-" for line in limits.lines(self._control, "launch-fails")):
            self.delete_instance(identity, properties)
            raise Failed(
                f"Instance {identity} failed to stabilize. Current state: shutting-down."
                " Reason: Client.InternalError: Client error on launch",
                physical=identity,
            )
        for attribute in PROTECTIONS:
            self._protect(instance, attribute, protected=_true(properties.get(attribute)))
        return identity, _instance_attributes(instance)

    def _refuse_launch(self, properties: Record, zone: str) -> None:
        """Raise Ec2Error if the zone, the quota or the image does not allow the instance."""
        kind, image = properties.get("InstanceType", "m1.small"), properties.get("ImageId", "")
        if f"{kind} {zone}" in limits.lines(self._control, "not-offered"):
            raise Ec2Error(
                "Unsupported",
                f"Your requested instance type ({kind}) is not supported in your requested Availability Zone ({zone}).",
            )
        if limits.used() + limits.vcpus(kind) > (quota := limits.quota(self._control)):
            raise Ec2Error(
                "VcpuLimitExceeded",
                f"You have requested more vCPU capacity than your current vCPU limit of {quota} allows for the"
                " instance bucket that the specified instance type belongs to.",
            )
        least = limits.image_size(self._control, image)
        for mapping in properties.get("BlockDeviceMappings") or []:
            size = int(mapping["Ebs"].get("VolumeSize", least))
            if mapping["DeviceName"] == images.root_device(image) and size < least:
                raise Ec2Error(
                    "InvalidBlockDeviceMapping",
                    f"Volume of size {size}GB is smaller than snapshot 'snap-0{image[4:]}', expect size >= {least}GB",
                )

    def update_instance(
        self, physical: str, old: Record, properties: Record, _stack: str, _logical: str
    ) -> tuple[str, Record]:
        """Change an instance in place. If its UserData changes, stop and start it."""
        instance = ec2._instances[physical]
        if old.get("UserData") != properties.get("UserData"):
            self._refuse_if_protected(physical, "stopped")
            self._give(instance, properties.get("UserData", ""))
            self._machines.reboot(physical)
        for attribute in PROTECTIONS:
            if old.get(attribute) != properties.get(attribute):
                self._protect(instance, attribute, protected=_true(properties.get(attribute)))
        instance["InstanceType"] = properties.get("InstanceType", instance["InstanceType"])
        own = [tag for tag in ec2._tags[physical] if tag["Key"].startswith("aws:")]
        ec2._tags[physical] = [*(properties.get("Tags") or []), *own]
        return physical, _instance_attributes(instance)

    def delete_instance(self, physical: str, _properties: Record) -> None:
        """Terminate an instance, unless it is protected."""
        if physical in ec2._instances and ec2._instances[physical]["State"]["Name"] != "terminated":
            self._refuse_if_protected(physical, "terminated")
            ec2._terminate_instances({"InstanceId.1": [physical]})
            self._end(physical)

    def _interface_for(self, properties: Record) -> Record:
        """The network interface that the properties name, or a new one."""
        interfaces = properties.get("NetworkInterfaces") or [{}]
        identity = interfaces[0].get("NetworkInterfaceId")
        if identity is None:
            definition = {
                "SubnetId": properties.get("SubnetId"),
                "GroupSet": properties.get("SecurityGroupIds"),
                **interfaces[0],
            }
            identity, _ = self.create_interface("", definition, "")
            ec2._network_interfaces[identity]["_delete_with_instance"] = True
        interface: Record | None = ec2._network_interfaces.get(identity)
        if interface is None:
            raise Ec2Error(
                "InvalidNetworkInterfaceID.NotFound", f"The networkInterface ID '{identity}' does not exist"
            )
        if interface["Attachment"]:
            raise Ec2Error("InvalidNetworkInterface.InUse", f"Interface: [{identity}] in use.")
        return interface

    def _end(self, identity: str) -> None:
        """Stop the machine of a terminated instance, and free its network interface."""
        self._machines.stop(identity)
        instance = ec2._instances[identity]
        lost = ("PrivateIpAddress", "PrivateDnsName", "PublicIpAddress", "PublicDnsName", "SubnetId", "VpcId")
        instance |= {**dict.fromkeys(lost, ""), "SecurityGroups": [], "BlockDeviceMappings": []}
        instance["_terminated_at"] = (
            time.time() + SHOWN_SECONDS - 60
        )  # ministack forgets it a minute after this
        for name, interface in list(ec2._network_interfaces.items()):
            if (interface["Attachment"] or {}).get("InstanceId") == identity:
                interface["Attachment"] = None
                interface["Status"] = "available"
                if interface.get("_delete_with_instance"):
                    del ec2._network_interfaces[name]

    # ---- protection ----

    def modify_attribute(self, parameters: Parameters) -> Answer:
        """ModifyInstanceAttribute for the protections and UserData. It refuses all other attributes."""
        instance = _instance(parameters)
        _refuse_unless(instance["InstanceId"], "running", "stopped")
        answer: Answer = ec2._xml(200, "ModifyInstanceAttributeResponse", "<return>true</return>")
        if user_data := _first(parameters, "UserData.Value"):
            _refuse_unless(instance["InstanceId"], "stopped")
            self._give(instance, user_data)
            return answer
        named = {_camel(_first(parameters, "Attribute")): _first(parameters, "Value")}
        named |= {attribute: _first(parameters, f"{attribute}.Value") for attribute in PROTECTIONS}
        changes = {attribute: value for attribute, value in named.items() if value}
        if len(changes) != 1 or not set(changes) <= set(PROTECTIONS):
            raise Ec2Error(
                "UnsupportedOperation", f"The playground modifies one of {', '.join(PROTECTIONS)}, UserData."
            )
        for attribute, value in changes.items():
            self._protect(instance, attribute, protected=_true(value))
        return answer

    def _give(self, instance: Record, user_data: str) -> None:
        """Replace the UserData, which is in base64."""
        instance["UserData"] = user_data
        self._machines.give(instance["InstanceId"], base64.b64decode(user_data))

    def describe_attribute(self, parameters: Parameters, otherwise: Callable[[Parameters], Answer]) -> Answer:
        """DescribeInstanceAttribute for the protections and UserData. ministack does not know their real values."""
        instance = _instance(parameters)
        attribute = _first(parameters, "Attribute")
        protected = _protections(instance)
        values = {name[0].lower() + name[1:]: str(name in protected).lower() for name in PROTECTIONS}
        values["userData"] = instance.get("UserData", "")
        if attribute not in values:
            return otherwise(parameters)
        answer: Answer = ec2._xml(
            200,
            "DescribeInstanceAttributeResponse",
            f"<instanceId>{instance['InstanceId']}</instanceId>"
            f"<{attribute}><value>{values[attribute]}</value></{attribute}>",
        )
        return answer

    def console_output(self, parameters: Parameters) -> Answer:
        """GetConsoleOutput: the output of the machine's console."""
        instance = _instance(parameters)["InstanceId"]
        output = base64.b64encode(self._machines.console(instance)).decode()
        answer: Answer = ec2._xml(
            200,
            "GetConsoleOutputResponse",
            f"<instanceId>{instance}</instanceId><timestamp>{parts.now_iso()}</timestamp><output>{output}</output>",
        )
        return answer

    def _protect(self, instance: Record, attribute: str, *, protected: bool) -> None:
        until = instance.setdefault("_protected", {})
        if protected:
            until[attribute] = math.inf
        elif until.get(attribute) == math.inf:
            until[attribute] = time.monotonic() + LIFTED_SECONDS
        self._machines.protect(instance["InstanceId"], protected=math.inf in until.values())

    def _refuse_if_protected(self, identity: str, change: str) -> None:
        """Raise Ec2Error if the instance is protected.

        Stop protection also prevents termination
        (https://docs.aws.amazon.com/AWSEC2/latest/UserGuide/ec2-stop-protection.html).
        """
        protections = _protections(ec2._instances.get(identity, {}))
        refusing = protections - ({"DisableApiTermination"} if change == "stopped" else set())
        if refusing:
            attribute = min(refusing)
            self._machines.refuse(identity)
            raise Ec2Error(
                "OperationNotPermitted",
                f"The instance '{identity}' may not be {change}. "
                f"Modify its '{attribute[0].lower() + attribute[1:]}' instance attribute and try again.",
            )


def modify_interface(parameters: Parameters) -> Answer:
    """ModifyNetworkInterfaceAttribute for the public address. The instance gets or loses it at once."""
    identity = _first(parameters, "NetworkInterfaceId")
    interface = ec2._network_interfaces.get(identity)
    if interface is None:
        raise Ec2Error(
            "InvalidNetworkInterfaceID.NotFound", f"The networkInterface ID '{identity}' does not exist"
        )
    public = _first(parameters, "AssociatePublicIpAddress")
    if not public:
        raise Ec2Error("UnsupportedOperation", "The playground modifies AssociatePublicIpAddress.")
    interface["_public"] = _true(public)
    instance = ec2._instances.get((interface["Attachment"] or {}).get("InstanceId"))
    if instance:
        instance["PublicIpAddress"] = ec2._random_ip("54.") if interface["_public"] else ""
    answer: Answer = ec2._xml(200, "ModifyNetworkInterfaceAttributeResponse", "<return>true</return>")
    return answer


# ---- rules of security groups ----


def create_rule(logical: str, properties: Record, stack: str) -> tuple[str, Record]:
    """Add a rule to a security group."""
    group = ec2._security_groups.get(properties.get("GroupId"))
    if group is None:
        raise Ec2Error(
            "InvalidGroup.NotFound", f"The security group '{properties.get('GroupId')}' does not exist"
        )
    group["IpPermissions"] += parts.provisioners._ec2_sg_permissions([properties])
    identity = f"sgr-{stack}-{logical}-{parts.new_uuid()[:8]}"
    return identity, {"Id": identity}


def update_rule(
    physical: str, old: Record, properties: Record, _stack: str, _logical: str
) -> tuple[str, Record]:
    """Change a rule's description."""
    delete_rule(physical, old)
    group = ec2._security_groups[properties["GroupId"]]
    group["IpPermissions"] += parts.provisioners._ec2_sg_permissions([properties])
    return physical, {"Id": physical}


def delete_rule(_physical: str, properties: Record) -> None:
    """Remove a rule from its security group, if the group still exists."""
    group = ec2._security_groups.get(properties.get("GroupId"))
    (rule,) = parts.provisioners._ec2_sg_permissions([properties])
    if group and rule in group["IpPermissions"]:
        group["IpPermissions"].remove(rule)


def delete_group(physical: str, properties: Record) -> None:
    """Delete a security group. Raises Ec2Error if a network interface or a rule of another group uses it."""
    having = (group for interface in ec2._network_interfaces.values() for group in interface["Groups"])
    naming = (
        pair
        for identity, group in ec2._security_groups.items()
        if identity != physical
        for rule in group["IpPermissions"]
        for pair in rule.get("UserIdGroupPairs", [])
    )
    if any(reference["GroupId"] == physical for reference in (*having, *naming)):
        raise Ec2Error("DependencyViolation", f"resource {physical} has a dependent object")
    parts.provisioners._ec2_sg_delete(physical, properties)


# ---- instances, images and volumes ----


def _describe_instances(parameters: Parameters, otherwise: Callable[[Parameters], Answer]) -> Answer:
    """DescribeInstances with all filters in FILTERS. EC2 refuses a filter that it does not know."""
    filters = ec2._parse_filters(parameters)
    if unknown := [name for name in filters if name.partition(":")[0] not in FILTERS]:
        raise Ec2Error("InvalidParameterValue", f"The filter '{unknown[0]}' is invalid")
    compared = {FIELDS[name]: values for name, values in filters.items() if name in FIELDS}
    if not compared:
        return otherwise(parameters)
    matching = [
        identity
        for identity in _list(parameters, "InstanceId") or list(ec2._instances)
        if all(ec2._instances.get(identity, {}).get(field) in values for field, values in compared.items())
    ]
    if not matching:
        nothing: Answer = ec2._xml(200, "DescribeInstancesResponse", "<reservationSet/>")
        return nothing
    named = {f"InstanceId.{number}": [identity] for number, identity in enumerate(matching, 1)}
    return otherwise(
        {name: value for name, value in parameters.items() if not name.startswith("InstanceId")} | named
    )


def _describe_images(parameters: Parameters, otherwise: Callable[[Parameters], Answer]) -> Answer:
    """DescribeImages by ID. Every ID counts as an existing image."""
    identities = _list(parameters, "ImageId")
    if not identities:
        return otherwise(parameters)
    image_items = "".join(
        f"<item><imageId>{image}</imageId><imageOwnerId>{images.owner(image)}</imageOwnerId>"
        f"<architecture>{images.ARCHITECTURE}</architecture>"
        f"<rootDeviceName>{images.root_device(image)}</rootDeviceName>"
        f"<creationDate>{images.made_at(image)}</creationDate></item>"
        for image in identities
    )
    answer: Answer = ec2._xml(200, "DescribeImagesResponse", f"<imagesSet>{image_items}</imagesSet>")
    return answer


def _describe_types(parameters: Parameters) -> Answer:
    """DescribeInstanceTypes by name, with the vCPUs only."""
    types = "".join(
        f"<item><instanceType>{kind}</instanceType>"
        f"<vCpuInfo><defaultVCpus>{limits.vcpus(kind)}</defaultVCpus></vCpuInfo></item>"
        for kind in _list(parameters, "InstanceType")
    )
    answer: Answer = ec2._xml(
        200, "DescribeInstanceTypesResponse", f"<instanceTypeSet>{types}</instanceTypeSet>"
    )
    return answer


def _make_volumes(instance: Record, mappings: list[Record]) -> None:
    """Change the root volume if a mapping names the root device. Each other mapping creates a volume."""
    root = images.root_device(instance["ImageId"])
    (attached,) = (
        volume
        for volume in ec2._volumes.values()
        if any(attachment["InstanceId"] == instance["InstanceId"] for attachment in volume["Attachments"])
    )
    attached["Attachments"][0]["Device"] = root
    for mapping in mappings:
        volume = attached
        if mapping["DeviceName"] != root:
            attachment = {**attached["Attachments"][0], "Device": mapping["DeviceName"]}
            identity = ec2._new_volume_id()
            volume = ec2._volumes[identity] = {**attached, "VolumeId": identity, "Attachments": [attachment]}
        volume["Size"] = int(mapping["Ebs"].get("VolumeSize", volume["Size"]))
        volume["Encrypted"] = _true(mapping["Ebs"].get("Encrypted"))


# ---- small things ----


def _handler(create: object, update: object, delete: object) -> Record:
    return {"create": create, "update": update, "update_with_logical_id": True, "delete": delete}


def _refusing(action: Callable[[Parameters], Answer]) -> Callable[[Parameters], Answer]:
    """Make an API action answer with the Ec2Error that it raises."""

    def answer(parameters: Parameters) -> Answer:
        try:
            return action(parameters)
        except Ec2Error as error:
            refusal: Answer = ec2._error(error.code, error.sentence, 400)
            return refusal

    return answer


def _instance(parameters: Parameters) -> Record:
    identity = _first(parameters, "InstanceId")
    instance: Record | None = ec2._instances.get(identity)
    if instance is None:
        raise Ec2Error("InvalidInstanceID.NotFound", f"The instance ID '{identity}' does not exist")
    return instance


def _refuse_unless(identity: str, *states: str) -> None:
    """Raise Ec2Error unless the instance is in one of these states."""
    state = _instance({"InstanceId": [identity]})["State"]["Name"]
    if state not in states:
        raise Ec2Error(
            "IncorrectInstanceState", f"The instance '{identity}' is not in a valid state for this operation."
        )


def _protections(instance: Record) -> set[str]:
    """The protections that work now, even if they were just turned off."""
    now = time.monotonic()
    return {attribute for attribute, until in instance.get("_protected", {}).items() if until > now}


def _refuse_if_in_use(identity: str) -> None:
    if ec2._network_interfaces[identity]["Attachment"]:
        raise Ec2Error("InvalidParameterValue", f"Network interface '{identity}' is currently in use.")


def _addresses() -> set[str]:
    return {interface["PrivateIpAddress"] for interface in ec2._network_interfaces.values()}


def _group(identity: str) -> Record:
    return {
        "GroupId": identity,
        "GroupName": ec2._security_groups.get(identity, {}).get("GroupName", identity),
    }


def _interface_attributes(identity: str) -> Record:
    interface = ec2._network_interfaces[identity]
    return {
        "Id": identity,
        "PrimaryPrivateIpAddress": interface["PrivateIpAddress"],
        "SecondaryPrivateIpAddresses": [],
        "VpcId": interface["VpcId"],
    }


def _instance_attributes(instance: Record) -> Record:
    return {
        "InstanceId": instance["InstanceId"],
        "PrivateIp": instance["PrivateIpAddress"],
        "PrivateDnsName": instance["PrivateDnsName"],
        "AvailabilityZone": instance["Placement"]["AvailabilityZone"],
        "VpcId": instance["VpcId"],
    }


def _camel(attribute: str) -> str:
    return attribute[:1].upper() + attribute[1:]


def _true(value: Any) -> bool:
    return str(value).lower() == "true"


def _first(parameters: Parameters, name: str) -> str:
    return (parameters.get(name) or [""])[0]


def _list(parameters: Parameters, name: str) -> list[str]:
    identities: list[str] = ec2._parse_member_list(parameters, name)
    return identities
