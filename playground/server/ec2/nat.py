"""Implement Elastic IP addresses, NAT gateways and VPC endpoints.

These resources route no traffic here. `routing.py` reads them to decide what functions and machines can reach.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from playground.server import internals
from playground.server.ec2.protocol import Parameters, Response
from playground.server.internals import Record

ec2 = internals.ec2

ENDPOINT_FIELD_BY_FILTER = {
    "vpc-endpoint-id": "VpcEndpointId",
    "vpc-id": "VpcId",
    "service-name": "ServiceName",
    "vpc-endpoint-type": "VpcEndpointType",
}
"""The field of a VPC endpoint that each filter compares."""


def build_resource_handlers() -> dict[str, Record]:
    """Return the CloudFormation handlers for Elastic IPs, NAT gateways and VPC endpoints, keyed by resource type."""
    return {
        "AWS::EC2::EIP": {"create": allocate_elastic_ip, "delete": release_elastic_ip},
        "AWS::EC2::NatGateway": {"create": create_nat_gateway, "delete": delete_nat_gateway},
        "AWS::EC2::VPCEndpoint": {
            **internals.provisioners._RESOURCE_HANDLERS["AWS::EC2::VPCEndpoint"],
            "create": create_vpc_endpoint,
        },
    }


def allocate_elastic_ip(_logical_id: str, _properties: Record, _stack: str) -> tuple[str, Record]:
    """Allocate an Elastic IP address, and return its physical ID and its attributes for Fn::GetAtt.

    The physical ID is the address itself.
    """
    existing = set(ec2._addresses)
    ec2._allocate_address({})
    (allocation,) = set(ec2._addresses) - existing
    address = ec2._addresses[allocation]["PublicIp"]
    return address, {"PublicIp": address, "AllocationId": allocation}


def release_elastic_ip(physical: str, _properties: Record) -> None:
    """Release an Elastic IP address if it still exists."""
    for allocation in [name for name, address in ec2._addresses.items() if address["PublicIp"] == physical]:
        ec2._release_address({"AllocationId": [allocation]})


def create_nat_gateway(_logical_id: str, properties: Record, _stack: str) -> tuple[str, Record]:
    """Create a NAT gateway, or raise ValueError if its subnet or its address does not exist."""
    subnet, allocation = properties.get("SubnetId"), properties.get("AllocationId")
    if subnet not in ec2._subnets:
        raise ValueError(f"The subnet ID '{subnet}' does not exist")
    if allocation not in ec2._addresses:
        raise ValueError(f"The allocation ID '{allocation}' does not exist")
    existing = set(ec2._nat_gateways)
    ec2._create_nat_gateway({"SubnetId": [subnet], "AllocationId": [allocation]})
    (gateway,) = set(ec2._nat_gateways) - existing
    return gateway, {"NatGatewayId": gateway}


def delete_nat_gateway(physical: str, _properties: Record) -> None:
    """Delete a NAT gateway if it still exists."""
    ec2._delete_nat_gateway({"NatGatewayId": [physical]})


def create_vpc_endpoint(logical: str, properties: Record, stack: str) -> tuple[str, Record]:
    """Create a VPC endpoint.

    Raise ValueError if another endpoint for the same service already uses one of the route tables.
    """
    if conflict := _find_route_conflict("", properties["ServiceName"], properties.get("RouteTableIds") or []):
        raise ValueError(conflict)
    endpoint: tuple[str, Record] = internals.provisioners._ec2_vpc_endpoint_create(logical, properties, stack)
    return endpoint


def build_endpoint_actions_and_patch_delete_vpc(
    original_actions: dict[str, Callable[[Parameters], Response]],
) -> dict[str, Callable[[Parameters], Response]]:
    """Return the handlers that replace ministack's EC2 API actions for VPC endpoints and for DeleteVpc.

    `original_actions` contains ministack's own handlers. This function also patches ministack, so that
    CloudFormation uses the new handler for DeleteVpc.
    """

    def create_endpoint(parameters: Parameters) -> Response:
        tables = ec2._parse_member_list(parameters, "RouteTableId")
        conflict = _find_route_conflict("", parameters["ServiceName"][0], tables)
        return (
            _build_error_response("RouteAlreadyExists", conflict)
            if conflict
            else original_actions["CreateVpcEndpoint"](parameters)
        )

    def modify_endpoint(parameters: Parameters) -> Response:
        (endpoint,) = parameters["VpcEndpointId"]
        service = ec2._vpc_endpoints.get(endpoint, {}).get("ServiceName", "")
        conflict = _find_route_conflict(
            endpoint, service, ec2._parse_member_list(parameters, "AddRouteTableId")
        )
        return (
            _build_error_response("RouteAlreadyExists", conflict)
            if conflict
            else original_actions["ModifyVpcEndpoint"](parameters)
        )

    def delete_vpc(parameters: Parameters) -> Response:
        """Handle DeleteVpc and, unlike ministack, reject it if the VPC still has an endpoint."""
        (vpc,) = parameters["VpcId"]
        if any(endpoint["VpcId"] == vpc for endpoint in ec2._vpc_endpoints.values()):
            return _build_error_response(
                "DependencyViolation", f"The vpc '{vpc}' has dependencies and cannot be deleted."
            )
        return original_actions["DeleteVpc"](parameters)

    ec2._delete_vpc = delete_vpc  # CloudFormation's handler calls the action by this name.
    return {
        "CreateVpcEndpoint": create_endpoint,
        "ModifyVpcEndpoint": modify_endpoint,
        "DescribeVpcEndpoints": _describe_endpoints,
        "DeleteVpc": delete_vpc,
    }


def _describe_endpoints(parameters: Parameters) -> Response:
    """Handle DescribeVpcEndpoints, with support for filters."""
    filters = ec2._parse_filters(parameters)
    endpoint_ids = ec2._parse_member_list(parameters, "VpcEndpointId")
    endpoint_items = "".join(
        ec2._vpce_fields_xml(endpoint)
        for endpoint in ec2._vpc_endpoints.values()
        if endpoint["VpcEndpointId"] in (endpoint_ids or [endpoint["VpcEndpointId"]])
        and all(endpoint[ENDPOINT_FIELD_BY_FILTER[name]] in values for name, values in filters.items())
    )
    response: Response = ec2._xml(
        200, "DescribeVpcEndpointsResponse", f"<vpcEndpointSet>{endpoint_items}</vpcEndpointSet>"
    )
    return response


def _find_route_conflict(endpoint_id: str, service: str, route_table_ids: Iterable[str]) -> str:
    """Return EC2's error message if another endpoint for the service uses one of these route tables.

    Return an empty string if there is no conflict.
    """
    other_endpoints = [
        candidate
        for candidate in ec2._vpc_endpoints.values()
        if candidate["VpcEndpointId"] != endpoint_id and candidate["ServiceName"] == service
    ]
    for table in route_table_ids:
        if any(table in candidate["RouteTableIds"] for candidate in other_endpoints):
            return f"route table {table} already has a route with destination-prefix-list-id pl-63a5400a"
    return ""


def _build_error_response(code: str, message: str) -> Response:
    response: Response = ec2._error(code, message, 400)
    return response
