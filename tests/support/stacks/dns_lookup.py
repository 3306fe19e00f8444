"""Query the name server of a playground's VPC."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import dns.resolver

from etcd_resize.model.urls import parse_host
from playground.client.local import Playground

LOOKUP_INTERVAL_SECONDS = 0.2


def resolve_records(playground: Playground, name: str, record_type: str = "A") -> list[str]:
    """Return the sorted values of a name's DNS records, or an empty list if there are none."""
    resolver = dns.resolver.Resolver(configure=False)
    resolver.nameservers = [f"{playground.network}.0.2"]
    try:
        return sorted(
            record.to_text() for record in resolver.resolve(name, record_type, lifetime=5, search=False)
        )
    except (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
        return []


def resolve_endpoint_addresses(playground: Playground, stack: str) -> set[str]:
    """Return the addresses of a stack's ClientEndpoints, resolving their names if the VPC has a name server."""
    hosts = map(parse_host, playground.get_outputs(stack)["ClientEndpoints"].split(","))
    if not playground.in_vpc_prefix:
        return {*hosts}
    return {
        address
        for host in hosts
        for address in ([host] if host[-1].isdigit() else resolve_records(playground, host))
    }


@contextmanager
def assert_names_always_resolve(playground: Playground, *names: str) -> Iterator[None]:
    """Look the names up repeatedly during the block, and assert that each always has an address.

    Nothing is checked if the VPC has no name server.
    """
    done = threading.Event()

    def collect_misses() -> list[str]:
        misses: list[str] = []
        while playground.in_vpc_prefix:
            is_last_round = done.wait(LOOKUP_INTERVAL_SECONDS)
            misses += [name for name in names if not resolve_records(playground, name)]
            if is_last_round:
                break
        return misses

    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(collect_misses)
        try:
            yield
        finally:
            done.set()
    assert future.result() == []
