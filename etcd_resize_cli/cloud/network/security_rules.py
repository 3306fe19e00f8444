"""Compare the rules of a stack's security groups with those in its template. This module does no I/O.

The comparison is about traffic, so a rule is not missing if other rules allow the same connections. A rule whose
addresses are unknown, such as one with a prefix list, may allow them, and is therefore accepted.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Network, collapse_addresses
from typing import Any, Literal

from etcd_resize.model.urls import CLIENT_PORT
from etcd_resize_cli.templates import TemplateEvaluator

SECURITY_GROUP_TYPE = "AWS::EC2::SecurityGroup"
INGRESS_RULE_TYPE = "AWS::EC2::SecurityGroupIngress"
MEMBER_GROUP = "MemberSecurityGroup"
"""The logical ID of the members' security group, which is the same in all releases."""
FUNCTION_GROUP = "ProviderSecurityGroup"
"""The logical ID of the function's security group, which is the same in all releases."""
ALL_PORTS = range(65536)
ALL_ADDRESSES = IPv4Network("0.0.0.0/0")
HTTPS_PORTS = range(443, 444)
S3_PEER = "S3"

Direction = Literal["ingress", "egress"]
AddressRanges = Mapping[str, Collection[IPv4Network]]
"""The ranges in which the network interfaces of a security group can be, by the group's ID."""


@dataclass(frozen=True)
class Rule:
    """The TCP connections that a security group allows from or to one peer."""

    group: str
    direction: Direction
    ports: range
    peer: IPv4Network | str
    """An address range, the ID of a security group or of a prefix list, or ``S3_PEER``."""
    peer_name: str = ""
    """The logical ID of the peer, if it is one of the stack's own security groups."""


@dataclass(frozen=True)
class RuleAudit:
    """What is known to be wrong with the rules of a stack's security groups."""

    missing: tuple[Rule, ...] = ()
    """The required rules that the groups lack."""
    group_without_clients: str = ""
    """The ID of the members' group, if neither the template nor the user has given it a rule for clients."""
    client_ranges: tuple[IPv4Network, ...] | None = None
    """The address ranges that the members' group admits to etcd's client port, or None if they are unknown."""


def list_client_ranges(inbound: Iterable[Rule]) -> tuple[IPv4Network, ...]:
    """Return the address ranges that these rules admit to etcd's client port. Adjacent ranges are merged."""
    peers = (rule.peer for rule in inbound if CLIENT_PORT in rule.ports)
    return tuple(collapse_addresses(peer for peer in peers if isinstance(peer, IPv4Network)))


def may_admit_clients(rules: Iterable[Rule], own_groups: Collection[str]) -> bool:
    """Return whether any of these rules opens etcd's client port to a peer outside the stack's ``own_groups``."""
    return any(
        rule.direction == "ingress" and CLIENT_PORT in rule.ports and rule.peer not in own_groups
        for rule in rules
    )


def list_required_rules(template: TemplateEvaluator, groups: Mapping[str, str]) -> list[Rule]:
    """Return the template's inbound rules, and the outbound connections that the stack needs.

    ``groups`` maps the IDs of the stack's security groups to their logical IDs. These groups allow all outbound traffic
    by default, but an account may restrict that without harm. They only have to reach each other and S3.
    """
    inbound = []
    for definition in _list_ingress_definitions(template):
        rule = {name: template.evaluate(value) for name, value in definition.items()}
        source = rule.get("SourceSecurityGroupId", "")
        cidr = rule.get("CidrIp")
        if rule["GroupId"] in groups and rule["IpProtocol"] == "tcp" and (source or cidr):
            peer = source or IPv4Network(cidr, strict=False)
            inbound.append(
                Rule(rule["GroupId"], "ingress", _parse_tcp_ports(rule), peer, groups.get(source, ""))
            )

    return [
        *inbound,
        *(
            Rule(str(rule.peer), "egress", rule.ports, rule.group, groups[rule.group])
            for rule in inbound
            if rule.peer in groups
        ),
        *(Rule(group, "egress", HTTPS_PORTS, S3_PEER) for group in groups),
    ]


def _list_ingress_definitions(template: TemplateEvaluator) -> Iterator[Mapping[str, Any]]:
    """Yield the properties of each inbound rule that the stack has created, whether inline or as a resource."""
    for logical_id, resource in template.body["Resources"].items():
        if logical_id not in template.values:
            continue
        if resource["Type"] == INGRESS_RULE_TYPE:
            yield resource["Properties"]
        elif resource["Type"] == SECURITY_GROUP_TYPE:
            for rule in filter(
                None, template.evaluate(resource["Properties"].get("SecurityGroupIngress", []))
            ):
                yield {**rule, "GroupId": template.values[logical_id]}


def parse_permission(group: str, direction: Direction, permission: Mapping[str, Any]) -> list[Rule]:
    """Convert one of EC2's ``IpPermission`` structures to rules. IPv6 is ignored, because the members use IPv4."""
    peers = (
        *(IPv4Network(entry["CidrIp"], strict=False) for entry in permission.get("IpRanges", ())),
        *(entry["GroupId"] for entry in permission.get("UserIdGroupPairs", ())),
        *(entry["PrefixListId"] for entry in permission.get("PrefixListIds", ())),
    )
    return [Rule(group, direction, _parse_tcp_ports(permission), peer) for peer in peers]


def _parse_tcp_ports(rule: Mapping[str, Any]) -> range:
    """Return the TCP ports that a rule opens. The protocol can be a name or a number, and -1 stands for all."""
    if rule["IpProtocol"] in {"tcp", "6"}:
        return range(int(rule["FromPort"]), int(rule["ToPort"]) + 1)
    return ALL_PORTS if rule["IpProtocol"] == "-1" else range(0)


def is_rule_missing(required: Rule, actual: Collection[Rule], ranges: AddressRanges) -> bool:
    """Return whether the actual rules are known to block some of the connections that a required rule allows.

    ``actual`` has the rules of the same group and direction.
    """
    return not all(
        _may_include_peer([rule.peer for rule in actual if port in rule.ports], required.peer, ranges)
        for port in required.ports
    )


def _may_include_peer(
    allowed: Collection[IPv4Network | str], peer: IPv4Network | str, ranges: AddressRanges
) -> bool:
    """Return whether the allowed peers include this one, or may include it because some addresses are unknown."""
    if peer == S3_PEER:  # An interface endpoint gives S3 private addresses and a security group.
        return bool(allowed)
    if peer in allowed or any(str(entry).startswith("pl-") for entry in allowed):
        return True
    networks = list(collapse_addresses(entry for entry in allowed if isinstance(entry, IPv4Network)))
    needed = [peer] if isinstance(peer, IPv4Network) else ranges.get(peer, ())
    return bool(networks) and all(any(map(subnet.subnet_of, networks)) for subnet in needed)
