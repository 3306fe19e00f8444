"""Implement network interfaces and their addresses."""

from __future__ import annotations

import ipaddress
import itertools

from playground.server.cloudformation.resource_handlers import Vanished
from playground.server.ec2.protocol import Action, Ec2Error, Parameters, Response, get_parameter, parse_bool
from playground.server.ec2.security_groups import build_security_group_reference
from playground.server.internals import Record, ec2

FIRST_HOST_OCTET = 11
"""The last octet of the first address that a network interface can get. Lower addresses are reserved for the
network itself."""
FIRST_MAPPED_SUBNET_OCTET = 200
"""The third octet of the addresses that are assigned to the first subnet outside the default VPC."""
PUBLIC_NETWORKS = ("198.51.100.0/24", "192.0.2.0/24")
"""The networks of all public addresses. They are reserved for documentation, so a command that the user runs with
such an address, like ``scp``, reaches nobody's host."""

_public_addresses = itertools.cycle(
    [str(address) for network in PUBLIC_NETWORKS for address in ipaddress.ip_network(network).hosts()]
)


def choose_public_address() -> str:
    """Return the next public address for an instance or an Elastic IP."""
    return next(_public_addresses)


class InterfaceHandler:
    """The handler for network interfaces, which gives each of them an address from its subnet."""

    def __init__(self) -> None:
        self._next_host: dict[str, int] = {}
        """The index at which the search for a free address starts, by subnet. It only increases, so a released
        address is not reused immediately."""
        self._mapped_subnet_octets: dict[str, int] = {}
        """The third octet of the machines' addresses, for each subnet outside the default VPC."""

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
        ec2._network_interfaces[interface_id] |= {"PrivateIpAddress": address, "_public": parse_bool(public)}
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
            interface["Groups"] = [build_security_group_reference(group) for group in properties["GroupSet"]]
        ec2._tags[physical] = list(properties.get("Tags") or [])
        return physical, _build_interface_getatt_values(physical)

    def delete_interface(self, physical: str, _properties: Record) -> None:
        """Delete a network interface, or raise Ec2Error if an instance still uses it."""
        if physical in ec2._network_interfaces:
            _check_interface_unattached(physical)
            del ec2._network_interfaces[physical]
            ec2._tags.pop(physical, None)

    def get_or_create_interface(self, properties: Record) -> Record:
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


def delete_unattached_interface(parameters: Parameters, original_action: Action) -> Response:
    """Handle DeleteNetworkInterface, and refuse it while an instance uses the interface."""
    interface_id = get_parameter(parameters, "NetworkInterfaceId")
    if interface_id in ec2._network_interfaces:
        _check_interface_unattached(interface_id)
    return original_action(parameters)


def modify_interface_public_ip_attribute(parameters: Parameters) -> Response:
    """Handle ModifyNetworkInterfaceAttribute for AssociatePublicIpAddress, and reject any other attribute.

    The attached instance gains or loses its public IP address immediately.
    """
    interface_id = get_parameter(parameters, "NetworkInterfaceId")
    interface = ec2._network_interfaces.get(interface_id)
    if interface is None:
        raise Ec2Error(
            "InvalidNetworkInterfaceID.NotFound", f"The networkInterface ID '{interface_id}' does not exist"
        )
    public = get_parameter(parameters, "AssociatePublicIpAddress")
    if not public:
        raise Ec2Error("UnsupportedOperation", "The playground can only modify AssociatePublicIpAddress.")
    interface["_public"] = parse_bool(public)
    instance = ec2._instances.get((interface["Attachment"] or {}).get("InstanceId"))
    if instance:
        instance["PublicIpAddress"] = choose_public_address() if interface["_public"] else ""
    response: Response = ec2._xml(200, "ModifyNetworkInterfaceAttributeResponse", "<return>true</return>")
    return response


def describe_interfaces(parameters: Parameters, original_action: Action) -> Response:
    """Handle DescribeNetworkInterfaces with the filter ``network-interface-id``, which ministack ignores."""
    ids = ec2._parse_filters(parameters).get("network-interface-id", ())
    id_parameters = {f"NetworkInterfaceId.{number}": [value] for number, value in enumerate(ids, 1)}
    return original_action({**parameters, **id_parameters})


def _check_interface_unattached(interface_id: str) -> None:
    if ec2._network_interfaces[interface_id]["Attachment"]:
        raise Ec2Error("InvalidParameterValue", f"Network interface '{interface_id}' is currently in use.")


def _get_used_addresses() -> set[str]:
    return {interface["PrivateIpAddress"] for interface in ec2._network_interfaces.values()}


def _build_interface_getatt_values(interface_id: str) -> Record:
    """Return the attributes of a network interface for Fn::GetAtt."""
    interface = ec2._network_interfaces[interface_id]
    return {
        "Id": interface_id,
        "PrimaryPrivateIpAddress": interface["PrivateIpAddress"],
        "SecondaryPrivateIpAddresses": [],
        "VpcId": interface["VpcId"],
    }
