"""Check that clients can find a stack's cluster by its DNS names.

The checks need only a stack on which no operation is in progress, so they can run after any step of a scenario. They
derive the expected records from etcd's member list, and never from the stack's stored state or from
``planning.network.dns``.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum

from etcd_resize.errors import EtcdResizeError
from etcd_resize.model.dns import DnsRecord, get_record_key, get_record_values
from etcd_resize.model.membership import Member
from etcd_resize.model.urls import parse_host
from playground.client.account import PlaygroundError
from playground.faults.world import FaultWorld

NEW_CLIENT_KEY = "/faults/new-client"


class NameCheck(Enum):
    """A condition that the names must meet. The value is its description in ``docs/contributing/promises.md``."""

    VOTERS_PUBLISHED = "the names lead to every voter"
    NO_STALE_RECORDS = "no other record of the stack remains"
    CLIENT_WRITES = "a new client can write"


@dataclass(frozen=True)
class NameExemption:
    """The checks that a fault is allowed to fail until the next resize, and the reason as a sentence."""

    checks: tuple[NameCheck, ...]
    reason: str


Violation = tuple[NameCheck, str]


def find_name_violations(world: FaultWorld, exemption: NameExemption | None = None) -> list[str]:
    """Return a message for each wrong DNS record of the stack, and one if a new client cannot write.

    A stack that is deleted, or whose creation has rolled back, must have no records at all.
    """
    return [
        message for check, message in _run_checks(world) if exemption is None or check not in exemption.checks
    ]


def _run_checks(world: FaultWorld) -> Iterator[Violation]:
    """Yield the violations of all checks."""
    has_cluster = world.status not in {"DELETE_COMPLETE", "ROLLBACK_COMPLETE"}
    outputs = world.playground.get_outputs(world.stack) if has_cluster else {}
    zone, domain = outputs.get("HostedZoneId"), outputs.get("Domain", "")
    current: list[DnsRecord] = []
    abandoned: set[str] = set()
    for record_zone, record in _list_stack_records(world):
        name = get_record_key(record)[0]
        if record_zone == zone and _is_name_in_domain(name, domain):
            current.append(record)
        else:
            abandoned.add(name)
    if abandoned:
        yield NameCheck.NO_STALE_RECORDS, f"records remain outside the stack's domain: {sorted(abandoned)}"
    if domain:
        yield from _check_current_domain(world, domain, current)
    if has_cluster:
        yield from _write_as_new_client(world, outputs.get("ClientEndpoints", ""))


def _is_name_in_domain(name: str, domain: str) -> bool:
    """Return whether a stack with this domain could have written the name, which excludes deeper subdomains."""
    return bool(re.fullmatch(rf"([^.]+\.(_tcp\.)?)?{re.escape(domain)}", name))


def _list_stack_records(world: FaultWorld) -> Iterator[tuple[str, DnsRecord]]:
    """Yield the zone ID and the record for each record of the stack's members, in all hosted zones of the account."""
    route53 = world.playground.client("route53")
    for page in route53.get_paginator("list_hosted_zones").paginate():
        for zone in (entry["Id"].rpartition("/")[2] for entry in page["HostedZones"]):
            pages = route53.get_paginator("list_resource_record_sets").paginate(HostedZoneId=zone)
            with suppress(route53.exceptions.NoSuchHostedZone):  # Another stack has just deleted its zone.
                for record in pages.search("ResourceRecordSets[]"):
                    if _is_member_name(world.stack, record.get("SetIdentifier", "").rpartition("-")[0]):
                        yield zone, record


def _is_member_name(stack: str, name: str) -> bool:
    return bool(re.fullmatch(rf"{re.escape(stack)}-\d+", name))


def _check_current_domain(
    world: FaultWorld, domain: str, records: Iterable[DnsRecord]
) -> Iterator[Violation]:
    """Compare the records in the stack's domain with the voters that etcd lists."""
    try:
        view = world.read_cluster_view()
    except EtcdResizeError as problem:
        yield NameCheck.VOTERS_PUBLISHED, f"the names cannot be compared with the voters: {problem}"
        return
    voters = [voter for voter in view.voters if _is_member_name(world.stack, voter.name)]
    declared_names = [f"{world.stack}-{number}" for number in range(1, world.size + 1)]
    yield from compare_records_with_voters(records, voters, declared_names, domain, tls=world.tls)


def compare_records_with_voters(
    records: Iterable[DnsRecord],
    voters: Collection[Member],
    declared_names: Collection[str],
    domain: str,
    *,
    tls: bool,
) -> Iterator[Violation]:
    """Yield a violation for each name that lacks a voter, and for each name that leads to anything else.

    ``declared_names`` are the members that the stack's parameters ask for. While such a member has no voter, its own
    name may keep the last address, because resolvers would cache a missing name for minutes.
    """
    expected, published = _build_expected_targets(voters, domain, tls=tls), defaultdict[str, set[str]](set)
    for record in records:
        # The target of an SRV record is the last field of its value.
        published[get_record_key(record)[0]] |= {value.split()[-1] for value in get_record_values(record)}
    vacant_names = {f"{name}.{domain}" for name in declared_names} - expected.keys()
    for name in sorted({*expected, *published} - vacant_names):
        targets = expected.get(name, set())
        if missing := targets - published[name]:
            yield NameCheck.VOTERS_PUBLISHED, f"{name} does not lead to the voters {sorted(missing)}"
        if stale := published[name] - targets:
            yield NameCheck.NO_STALE_RECORDS, f"{name} leads to {sorted(stale)}, which are not its voters"


def _build_expected_targets(voters: Iterable[Member], domain: str, *, tls: bool) -> Mapping[str, set[str]]:
    """Map each DNS name to the addresses or host names to which it must lead."""
    targets = defaultdict[str, set[str]](set)
    for voter in voters:
        host_name, addresses = f"{voter.name}.{domain}", {*map(parse_host, voter.peer_urls)}
        targets[domain] |= addresses
        targets[host_name] |= addresses
        for service in ("client", "server"):
            targets[f"_etcd-{service}{'-ssl' if tls else ''}._tcp.{domain}"].add(host_name)
    return dict(targets)


def _write_as_new_client(world: FaultWorld, endpoints: str) -> Iterator[Violation]:
    """Write a key with a new etcdctl process that knows only these endpoints, and yield a violation if that fails."""
    if not endpoints:
        yield NameCheck.CLIENT_WRITES, "the stack has no output ClientEndpoints"
        return
    try:
        world.run_etcdctl("put", NEW_CLIENT_KEY, "written", endpoint=endpoints)
    except PlaygroundError as error:
        yield NameCheck.CLIENT_WRITES, f"a new client cannot write through {endpoints}: {error}"
