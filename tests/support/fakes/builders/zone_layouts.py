"""Build the layouts of members in a VPC with one private subnet in each of the zones ``a``, ``b`` and ``c``."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from etcd_resize_cli.diagnosis.zones.placement import Layout, Network, Subnet
from etcd_resize_cli.stack_parameters import StackParameters


def build_layout(
    subnet_ids: str,
    size: int = 3,
    *,
    zones: str = "abc",
    extra: Iterable[Subnet] = (),
    impaired: str = "",
    parameters: Mapping[str, str] | None = None,
) -> Layout:
    """Build a layout. Each of ``zones`` has a subnet that is named like it, unless ``extra`` replaces that subnet."""
    subnets = [*(Subnet(zone, zone, route_table="main", needs_s3_endpoint=True) for zone in zones), *extra]
    network = Network(
        {subnet.id: subnet for subnet in subnets},
        {f"az{number}": zone for number, zone in enumerate("abcd", 1)},
        "abcd",
        dict.fromkeys(impaired, "impaired"),
    )
    values = {"SubnetIds": subnet_ids, "ClusterSize": str(size), "InstanceType": "t4g.small"}
    return Layout(StackParameters(values) | (parameters or {}), network)
