"""Implement security groups and their ingress rules. `traffic_filter.py` enforces them."""

from __future__ import annotations

from playground.server import internals
from playground.server.ec2.protocol import Ec2Error
from playground.server.internals import Record, ec2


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


def build_security_group_reference(group_id: str) -> Record:
    """Return the ID and the name of a security group, as a network interface's record lists them."""
    return {
        "GroupId": group_id,
        "GroupName": ec2._security_groups.get(group_id, {}).get("GroupName", group_id),
    }
