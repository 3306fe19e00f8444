"""Asks the name server of a playground's VPC."""

from __future__ import annotations

import dns.resolver

from etcd_resize.model.membership import host_of
from playground.client.local import Playground


def look_up(playground: Playground, name: str, kind: str = "A") -> list[str]:
    """The values of a name's records, sorted; empty if there are none."""
    resolver = dns.resolver.Resolver(configure=False)
    resolver.nameservers = [f"{playground.network}.0.2"]
    try:
        return sorted(record.to_text() for record in resolver.resolve(name, kind, lifetime=5, search=False))
    except (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
        return []


def endpoint_addresses(playground: Playground, stack: str) -> set[str]:
    """The addresses of a stack's ClientEndpoints. With a name server, the endpoints have names instead."""
    hosts = map(host_of, playground.outputs(stack)["ClientEndpoints"].split(","))
    if not playground.in_vpc:
        return {*hosts}
    return {
        address for host in hosts for address in ([host] if host[-1].isdigit() else look_up(playground, host))
    }
