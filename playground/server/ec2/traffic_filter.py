"""Enforce security groups on container machines and on the Lambda functions in the VPC, with nftables.

A test turns this on with the control file ``security-groups``, before it creates a stack. Each network interface is
filtered inside its own network namespace, so the host's firewall is never changed. As on AWS, packets that no rule
allows are dropped, open connections outlive the removal of their rule, and the VPC's name server is always reachable.

A filtered function cannot reach the host's loopback address, so S3 is the only service that it can call.
"""

from __future__ import annotations

import functools
import os
import threading
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

from playground.machines.network import Network
from playground.server import internals
from playground.server.aws_lambda import function_environment
from playground.server.internals import Record

RESOURCE_TYPES = ("AWS::EC2::SecurityGroup", "AWS::EC2::SecurityGroupIngress", "AWS::EC2::NetworkInterface")
"""The resource types that change the rules of a security group, or the addresses that belong to one."""
RULE_ACTION_PREFIXES = ("AuthorizeSecurityGroup", "RevokeSecurityGroup", "ModifySecurityGroupRules")
LAST_HOST_OCTET = 254
"""The last octet of the first function's address. Functions count down from here, and machines count up."""
HTTPS_PORT = 443
RULESET_TEMPLATE = """
table ip security_groups
flush table ip security_groups
table ip security_groups {{
    chain inbound {{
        type filter hook input priority 0; policy drop;
        iifname lo accept
        ct state established,related accept
        {inbound}
    }}
    chain outbound {{
        type filter hook output priority 0; policy drop;
        oifname lo accept
        ct state established,related accept
        ip daddr {name_server} accept
        {outbound}
    }}
}}
"""


class TrafficFilter:
    """A filter that keeps the rulesets of a network's namespaces in line with EC2's security groups."""

    def __init__(self, network: Network, control_dir: Path) -> None:
        self._network, self._control_file = network, control_dir / "security-groups"
        self._function_addresses: dict[frozenset[str], str] = {}
        """The address that the functions with the same security groups share."""
        self._lock = threading.RLock()

    def install(self) -> None:
        """Patch ministack to reconcile the rulesets after each change, and to run the VPC's functions behind them."""
        for resource_type in RESOURCE_TYPES:
            handler = internals.provisioners._RESOURCE_HANDLERS[resource_type]
            handler |= {verb: self._reconcile_after(handler[verb]) for verb in ("create", "update", "delete")}
        for name, action in list(internals.ec2._ACTION_MAP.items()):
            if name.startswith(RULE_ACTION_PREFIXES):
                internals.ec2._ACTION_MAP[name] = self._reconcile_after(action)
        build_variables = function_environment.build_network_restriction_variables
        function_environment.build_network_restriction_variables = lambda function: (
            build_variables(function) | self._attach_function(function)
        )

    def reconcile_rulesets(self) -> None:
        """Load the current rules into the namespace of each network interface that has one."""
        if not self._control_file.exists():
            return
        with self._lock:
            groups_by_address = {address: groups for groups, address in self._function_addresses.items()} | {
                interface["PrivateIpAddress"]: frozenset(group["GroupId"] for group in interface["Groups"])
                for interface in list(internals.ec2._network_interfaces.values())
            }
            for address in groups_by_address:
                self._network.load_ruleset(address, self._render_ruleset(address, groups_by_address))

    def _reconcile_after(self, change: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(change)
        def change_and_reconcile(*arguments: Any, **keywords: Any) -> Any:
            result = change(*arguments, **keywords)
            self.reconcile_rulesets()
            return result

        return change_and_reconcile

    def _attach_function(self, function: Record) -> dict[str, str]:
        """Give a function in the VPC a network namespace, and return the environment variable that names it."""
        config = function.get("VpcConfig") or {}
        if not (config.get("SubnetIds") and self._control_file.exists()):
            return {}
        groups = frozenset(config["SecurityGroupIds"])
        with self._lock:
            if groups not in self._function_addresses:
                subnet_prefix = internals.ec2._subnets[config["SubnetIds"][0]]["CidrBlock"].rpartition(".")[0]
                self._function_addresses[groups] = (
                    f"{subnet_prefix}.{LAST_HOST_OCTET - len(self._function_addresses)}"
                )
                self._network.attach_machine(self._function_addresses[groups])
                self.reconcile_rulesets()
        # The functions have a mount namespace of their own, which lacks the later mounts in /run/netns.
        path = self._network.get_namespace_path(self._function_addresses[groups])
        return {"NETWORK_NAMESPACE": f"/proc/{os.getpid()}/root{path}"}

    def _render_ruleset(self, address: str, groups_by_address: Mapping[str, Collection[str]]) -> str:
        """Return the nftables ruleset for the network interface with this address."""
        groups = [*filter(None, map(internals.ec2._security_groups.get, groups_by_address[address]))]
        inbound, outbound = (
            "\n".join(
                line
                for group in groups
                for permission in group[key]
                for line in _render_permission(permission, field, groups_by_address)
            )
            for key, field in (("IpPermissions", "saddr"), ("IpPermissionsEgress", "daddr"))
        )
        return RULESET_TEMPLATE.format(
            inbound=inbound, outbound=outbound, name_server=self._network.bridge_address
        )


def _render_permission(
    permission: Record, field: str, groups_by_address: Mapping[str, Collection[str]]
) -> Iterator[str]:
    """Yield the nftables rules for one of EC2's permissions. ``field`` selects the peer's address."""
    peer_groups = {pair.get("GroupId") for pair in permission["UserIdGroupPairs"]}
    peers = [entry["CidrIp"] for entry in permission["IpRanges"]]
    peers += [address for address, groups in groups_by_address.items() if peer_groups.intersection(groups)]
    protocol = str(permission["IpProtocol"])
    match = "" if protocol == "-1" else f"ip protocol {protocol}"
    if protocol in {"tcp", "udp", "6", "17"}:
        first, last = permission["FromPort"], permission["ToPort"]
        ports = f"{first}-{last}" if first < last else str(first)
        # The local S3 listens on another port than the real one.
        if field == "daddr" and first <= HTTPS_PORT <= last:
            ports += f", {os.environ['GATEWAY_PORT']}"
        match += f" th dport {{ {ports} }}"
    for peer in peers:
        yield f"ip {field} {peer} {match} accept"
