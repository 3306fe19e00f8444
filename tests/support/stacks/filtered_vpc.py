"""Provide hosts next to a stack whose security groups filter traffic, and probe the members' ports from them."""

from __future__ import annotations

import json
import shutil
import socket
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

import pytest

from playground.client.local import Playground
from playground.load.world import World
from playground.machines.network import Network

HOST_NAMES = ("Client", "Prometheus", "Existing", "Unrelated")
"""The hosts, each of which has its own security group. The stack has a parameter for all but the last one."""
MEMBER_PORTS = (2378, 2379, 2380, 2381)
CONNECT_TIMEOUT_SECONDS = 2.0


@dataclass(frozen=True)
class FilteredVpc:
    """A stack that has not been created yet, and the hosts around it."""

    world: World
    network: Network
    addresses: Mapping[str, str]
    """The addresses of the hosts, by name."""
    parameters: Mapping[str, str]
    """The stack parameters that give the hosts access."""

    def build_command_prefix(self, host: str) -> list[str]:
        """Return the arguments that make a command use the network of a host."""
        return ["nsenter", f"--net={self.network.get_namespace_path(self.addresses[host])}"]

    def find_open_ports(self) -> dict[str, set[int]]:
        """Return the ports of the first member to which each host, the second member and ``ClientCidr`` can connect."""
        target = self.world.get_machine(1).address
        # Without an address, the probe runs on the bridge, which is in ClientCidr.
        sources = {**self.addresses, "Member": self.world.get_machine(2).address, "ClientCidr": ""}

        def can_connect(source: str, port: int) -> bool:
            with self.network.call_in_namespace(socket.socket, sources[source]) as probe:
                probe.settimeout(CONNECT_TIMEOUT_SECONDS)
                try:
                    probe.connect((target, port))
                except TimeoutError:  # A refusal fails the test, because it shows that nothing listens.
                    return False
                return True

        with ThreadPoolExecutor(len(sources) * len(MEMBER_PORTS)) as pool:
            probes = {
                (source, port): pool.submit(can_connect, source, port)
                for source in sources
                for port in MEMBER_PORTS
            }
        return {
            source: {port for port in MEMBER_PORTS if probes[source, port].result()} for source in sources
        }


@contextmanager
def create_filtered_vpc(playground: Playground, stack: str) -> Iterator[FilteredVpc]:
    """Enforce security groups and create the hosts. The stack and the hosts are deleted when the context exits."""
    if not shutil.which("nft"):
        pytest.skip("Security groups need nft: apt-get install nftables")
    world, hosts = World(playground, stack), World(playground, f"hosts-of-{stack}")
    network = Network(playground.network, playground.directory)
    with ExitStack() as cleanup:
        cleanup.enter_context(world.inject_fault("security-groups"))
        cleanup.callback(hosts.tear_down)
        cleanup.callback(world.tear_down)
        playground.client("cloudformation").create_stack(
            StackName=hosts.stack, TemplateBody=_build_hosts_template(playground)
        )
        assert hosts.wait_for_stack_operation() == "CREATE_COMPLETE", hosts.failure_reason
        addresses, ids = playground.get_outputs(hosts.stack), playground.get_physical_ids(hosts.stack)
        for address in addresses.values():
            namespace, _ = network.attach_machine(address)
            cleanup.callback(network.detach_machine, namespace)
        parameters = {f"{name}SecurityGroupId": ids[f"{name}Group"] for name in HOST_NAMES[:-1]}
        # This range has the test's own address. The whole VPC would make the other rules for port 2379 redundant.
        yield FilteredVpc(
            world, network, addresses, parameters | {"ClientCidr": f"{playground.network}.0.0/24"}
        )


def _build_hosts_template(playground: Playground) -> str:
    """Return a template with a security group and a network interface for each host."""
    resources: dict[str, object] = {}
    for name in HOST_NAMES:
        resources[f"{name}Group"] = {
            "Type": "AWS::EC2::SecurityGroup",
            "Properties": {"GroupDescription": name, "VpcId": playground.vpc_id},
        }
        resources[name] = {
            "Type": "AWS::EC2::NetworkInterface",
            "Properties": {"SubnetId": playground.subnet_ids[0], "GroupSet": [{"Ref": f"{name}Group"}]},
        }
    outputs = {name: {"Value": {"Fn::GetAtt": [name, "PrimaryPrivateIpAddress"]}} for name in HOST_NAMES}
    return json.dumps({"Resources": resources, "Outputs": outputs})
