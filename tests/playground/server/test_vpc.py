"""Test the account's default VPC, and the networking actions of the EC2 API."""

from __future__ import annotations

import ipaddress
from typing import Any

import pytest
from botocore.exceptions import ClientError

from tests.playground.stack_client import StackClient

pytestmark = [pytest.mark.long, pytest.mark.stack]


def test_default_vpc_matches_that_of_a_new_aws_account(cloud: StackClient) -> None:
    playground, ec2 = cloud.playground, cloud.ec2
    (vpc,) = ec2.describe_vpcs(Filters=[{"Name": "is-default", "Values": ["true"]}])["Vpcs"]
    assert (vpc["VpcId"], vpc["CidrBlock"]) == (playground.vpc_id, f"{playground.network}.0.0/16")
    for attribute in ("enableDnsSupport", "enableDnsHostnames"):
        response = ec2.describe_vpc_attribute(VpcId=vpc["VpcId"], Attribute=attribute)
        assert response[attribute[0].upper() + attribute[1:]] == {"Value": True}
    subnets = ec2.describe_subnets(SubnetIds=playground.subnet_ids)["Subnets"]
    assert [subnet["AvailabilityZone"][-1] for subnet in subnets] == ["a", "b", "c"]
    assert all(subnet["MapPublicIpOnLaunch"] and subnet["DefaultForAz"] for subnet in subnets)
    main = [{"Name": "vpc-id", "Values": [vpc["VpcId"]]}, {"Name": "association.main", "Values": ["true"]}]
    (table,) = ec2.describe_route_tables(Filters=main)["RouteTables"]
    assert [association.get("Main") for association in table["Associations"]] == [True]
    assert [route["GatewayId"][:3] for route in table["Routes"]] == ["loc", "igw"]


def test_stack_creates_the_s3_endpoint_only_if_there_is_none(cloud: StackClient) -> None:
    playground = cloud.playground
    assert "RouteTableIds" not in playground.get_required_parameters()
    playground.delete_s3_endpoint()
    assert playground.get_required_parameters()["RouteTableIds"] == playground.route_table_id
    endpoint_id = cloud.ec2.create_vpc_endpoint(
        VpcId=playground.vpc_id, ServiceName="com.amazonaws.us-east-1.s3", RouteTableIds=[]
    )["VpcEndpoint"]["VpcEndpointId"]
    assert "RouteTableIds" in playground.get_required_parameters(), "the endpoint does not serve the subnets"
    cloud.ec2.modify_vpc_endpoint(VpcEndpointId=endpoint_id, AddRouteTableIds=[playground.route_table_id])
    assert "RouteTableIds" not in playground.get_required_parameters()


def test_zone_ids_sort_differently_from_zone_names(cloud: StackClient) -> None:
    zones = cloud.ec2.describe_availability_zones()["AvailabilityZones"]
    by_id = {zone["ZoneId"]: zone["ZoneName"] for zone in zones}
    assert [by_id[zone_id][-1] for zone_id in sorted(by_id)] == ["c", "a", "b"]
    subnets = cloud.ec2.describe_subnets(SubnetIds=cloud.playground.subnet_ids)["Subnets"]
    assert all(by_id[subnet["AvailabilityZoneId"]] == subnet["AvailabilityZone"] for subnet in subnets)


def test_instance_type_offerings_omit_zones_that_lack_the_type(cloud: StackClient) -> None:
    control_file = cloud.playground.control_dir / "not-offered"
    control_file.write_text("t4g.small us-east-1b\n")
    try:
        response = cloud.ec2.describe_instance_type_offerings(
            LocationType="availability-zone", Filters=[{"Name": "instance-type", "Values": ["t4g.small"]}]
        )
    finally:
        control_file.unlink()
    assert [offering["Location"][-1] for offering in response["InstanceTypeOfferings"]] == ["a", "c"]


def test_ec2_api_accepts_only_one_endpoint_per_service_and_route_table(cloud: StackClient) -> None:
    playground, ec2 = cloud.playground, cloud.ec2
    endpoint_arguments = {"VpcId": playground.vpc_id, "ServiceName": "com.amazonaws.us-east-1.s3"}
    tables = [playground.route_table_id]
    with pytest.raises(ClientError, match=r"RouteAlreadyExists.* already has a route with destination-pref"):
        ec2.create_vpc_endpoint(**endpoint_arguments, RouteTableIds=tables)
    other = ec2.create_vpc_endpoint(**endpoint_arguments)["VpcEndpoint"]["VpcEndpointId"]
    with pytest.raises(ClientError, match="RouteAlreadyExists"):
        ec2.modify_vpc_endpoint(VpcEndpointId=other, AddRouteTableIds=tables)
    ec2.delete_vpc_endpoints(VpcEndpointIds=[other])


def test_a_vpc_with_an_endpoint_cannot_be_deleted(cloud: StackClient) -> None:
    vpc = cloud.ec2.create_vpc(CidrBlock="10.9.0.0/16")["Vpc"]["VpcId"]
    created = cloud.ec2.create_vpc_endpoint(VpcId=vpc, ServiceName="com.amazonaws.us-east-1.s3")
    with pytest.raises(ClientError, match=r"DependencyViolation.* has dependencies and cannot be deleted"):
        cloud.ec2.delete_vpc(VpcId=vpc)
    cloud.ec2.delete_vpc_endpoints(VpcEndpointIds=[created["VpcEndpoint"]["VpcEndpointId"]])
    cloud.ec2.delete_vpc(VpcId=vpc)


def launch_instance_stack(cloud: StackClient, stack: str) -> dict[str, str]:
    """Create a stack with one instance, and return its physical IDs by logical ID."""
    template = f"""Resources:
  Interface:
    Type: AWS::EC2::NetworkInterface
    Properties: {{SubnetId: {cloud.playground.subnet_ids[0]}}}
  Instance:
    Type: AWS::EC2::Instance
    Properties:
      ImageId: ami-0123456789abcdef0
      NetworkInterfaces: [{{DeviceIndex: '0', NetworkInterfaceId: !Ref Interface}}]
"""
    assert cloud.create(stack, template) == "CREATE_COMPLETE"
    return cloud.playground.get_physical_ids(stack)


def test_an_instance_has_a_public_address_if_its_subnet_or_its_interface_says_so(cloud: StackClient) -> None:
    created = launch_instance_stack(cloud, "public")

    def get_public_address() -> str:
        response = cloud.ec2.describe_instances(InstanceIds=[created["Instance"]])["Reservations"][0]
        return str(response["Instances"][0].get("PublicIpAddress", ""))

    assert not ipaddress.ip_address(get_public_address()).is_global, "the guide copies a key to this address"
    for public in (False, True):
        cloud.ec2.modify_network_interface_attribute(
            NetworkInterfaceId=created["Interface"], AssociatePublicIpAddress=public
        )
        assert bool(get_public_address()) == public
    assert not ipaddress.ip_address(get_public_address()).is_global
    cloud.delete("public")


def test_describe_instances_accepts_only_real_ec2_filters(cloud: StackClient) -> None:
    instance = launch_instance_stack(cloud, "filtered")["Instance"]

    def describe_instances(**filters: str) -> list[Any]:
        ec2_filters = [{"Name": name.replace("_", "-"), "Values": [value]} for name, value in filters.items()]
        reservations = cloud.ec2.describe_instances(Filters=ec2_filters)["Reservations"]
        return [instance for reservation in reservations for instance in reservation["Instances"]]

    (description,) = describe_instances(instance_id=instance)
    address, vpc = description["PrivateIpAddress"], description["VpcId"]
    assert describe_instances(private_ip_address=address, vpc_id=vpc, instance_state_name="running") == [
        description
    ]
    assert (
        describe_instances(instance_id="i-0123456789abcdef0")
        == describe_instances(vpc_id="vpc-1", instance_id=instance)
        == []
    )
    with pytest.raises(ClientError, match=r"InvalidParameterValue.*: The filter 'address' is invalid"):
        describe_instances(address=address)
    cloud.delete("filtered")
