"""Install the handlers of this package as ministack's EC2 API actions and CloudFormation resource types."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path

from playground.machines.machines import MachineManager
from playground.server import internals
from playground.server.ec2 import nat, vpc
from playground.server.ec2.descriptions import (
    add_root_volume_sizes,
    describe_images,
    describe_instance_status,
    describe_instance_types,
    describe_instances,
    get_console_output,
    mark_impaired_zones,
)
from playground.server.ec2.instances import InstanceHandler
from playground.server.ec2.interfaces import (
    InterfaceHandler,
    choose_public_address,
    delete_unattached_interface,
    describe_interfaces,
    modify_interface_public_ip_attribute,
)
from playground.server.ec2.power import PowerControl
from playground.server.ec2.protection import InstanceProtection
from playground.server.ec2.protocol import Action, Response, translate_ec2_errors
from playground.server.ec2.reserved_tags import refuse_reserved_tags
from playground.server.ec2.security_groups import (
    create_ingress_rule,
    delete_ingress_rule,
    delete_security_group,
    update_ingress_rule,
)
from playground.server.ec2.zone_failures import ZoneFailures
from playground.server.internals import Record, ec2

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


def _build_handler_entry(create: object, update: object, delete: object) -> Record:
    """Combine the create, update and delete functions of a resource type into a handler in ministack's format."""
    return {"create": create, "update": update, "update_with_logical_id": True, "delete": delete}


def install_ec2(machines: MachineManager, control_dir: Path) -> None:
    """Patch ministack with the playground's own EC2 resource handlers and EC2 API actions.

    CloudFormation and the API share the same machines. `control_dir` contains the files that `control_files.py`
    describes.
    """
    zones, protection = ZoneFailures(machines, control_dir), InstanceProtection(machines)
    interfaces, power = InterfaceHandler(), PowerControl(machines, control_dir, zones, protection)
    instances = InstanceHandler(machines, control_dir, zones, interfaces, protection, power)
    _install_resource_handlers(instances, interfaces)
    ec2._az_id_for_zone_name = vpc.get_zone_id
    ec2._random_ip = partial(_choose_address, ec2._random_ip)
    original = dict(ec2._ACTION_MAP)

    def extend(name: str, action: Callable[..., Response]) -> dict[str, Action]:
        return {name: partial(action, original_action=original[name])}

    actions: dict[str, Action] = {
        "StartInstances": power.wrap_power_action(original["StartInstances"], on=True),
        "StopInstances": power.wrap_power_action(original["StopInstances"], on=False),
        "RebootInstances": power.reboot_instances,
        **extend("TerminateInstances", power.terminate_instances),
        **extend("DescribeInstances", describe_instances),
        "DescribeInstanceStatus": partial(describe_instance_status, control_dir),
        "GetConsoleOutput": partial(get_console_output, machines),
        "ModifyInstanceAttribute": instances.modify_instance_attribute,
        **extend("DescribeInstanceAttribute", instances.describe_instance_attribute),
        **extend("DescribeNetworkInterfaces", describe_interfaces),
        **extend("DeleteNetworkInterface", delete_unattached_interface),
        "ModifyNetworkInterfaceAttribute": modify_interface_public_ip_attribute,
        "DescribeImages": lambda parameters: add_root_volume_sizes(
            control_dir, describe_images(parameters, original["DescribeImages"])
        ),
        "DescribeInstanceTypes": describe_instance_types,
        **{
            name: partial(refuse_reserved_tags, original[name])
            for name in ("CreateTags", "DeleteTags", "RunInstances")
        },
        "DescribeAvailabilityZones": lambda parameters: mark_impaired_zones(
            zones, original["DescribeAvailabilityZones"](parameters)
        ),
    }
    ec2._ACTION_MAP.update(
        {name: translate_ec2_errors(action) for name, action in actions.items()}
        | vpc.build_api_actions(original, control_dir)
        | nat.build_endpoint_actions_and_patch_delete_vpc(original)
    )


def _install_resource_handlers(instances: InstanceHandler, interfaces: InterfaceHandler) -> None:
    """Replace ministack's CloudFormation handlers for EC2's resource types."""
    provisioners = internals.provisioners
    provisioners._RESOURCE_HANDLERS.update(
        {
            "AWS::EC2::NetworkInterface": _build_handler_entry(
                interfaces.create_interface, interfaces.update_interface, interfaces.delete_interface
            ),
            "AWS::EC2::Instance": _build_handler_entry(
                instances.create_instance, instances.update_instance, instances.delete_instance
            ),
            "AWS::EC2::SecurityGroupIngress": _build_handler_entry(
                create_ingress_rule, update_ingress_rule, delete_ingress_rule
            ),
            **nat.build_resource_handlers(),
        }
    )
    provisioners._REPLACING_PROPERTIES.update(REPLACING_PROPERTIES)
    provisioners._RESOURCE_HANDLERS["AWS::EC2::SecurityGroup"]["delete"] = delete_security_group
    for resource_type in ("AWS::EC2::Instance", "AWS::EC2::NetworkInterface", "AWS::EC2::VPCEndpoint"):
        provisioners._STACK_TAG_PROPERTY[resource_type] = ("Tags", "list")


def _choose_address(choose_random_address: Callable[[str], str], prefix: str) -> str:
    """Return an address with this prefix if it is private. ministack's public ones belong to real hosts on AWS."""
    return choose_random_address(prefix) if prefix.startswith("10.") else choose_public_address()
