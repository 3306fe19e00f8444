"""Check what users rely on once a fake stack is at rest, and list the exceptions that the manual states.

The checks compare the fakes with CloudFormation's resources. They never read the stack's stored state.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import lru_cache
from typing import Literal

from cryptography import x509
from cryptography.exceptions import InvalidSignature

from etcd_resize.model.dns import get_record_key
from etcd_resize.model.maintenance.maintenance_operations import ReadHealthReport
from etcd_resize.model.urls import is_ip_address, parse_host
from etcd_resize_cli.diagnosis.findings import Finding
from playground.faults.names import NameCheck, compare_records_with_voters
from tests.support.account import advice
from tests.support.fakes.stacks.cloudformation import get_entry_address, get_entry_name
from tests.support.fakes.stacks.stack import FakeMachine, FakeStack
from tests.support.fakes.updates.cluster import DeployedCluster
from tests.support.fakes.updates.deployment import Deployer, Revision
from tests.support.fakes.updates.schedules import invoke_health_function

Promise = Literal["members", "names", "certificates"]
SETTLE_SECONDS = 120
FINDING_KINDS: dict[Promise, set[str]] = {
    "members": {"ghost", "stray", "foreign", "size", "learner", "quorum"},
    "names": {"missing", "obsolete-dns", "dns", "dns-record", "new-clients", "quorum"},
    "certificates": {"certificate", "new-clients", "quorum"},
}
"""The kinds of findings with which ``status`` reports that a promise is broken."""


@dataclass(frozen=True)
class StatedException:
    """A case in which the manual says that some promises do not hold until somebody follows the advice of status."""

    promises: tuple[Promise, ...]
    reason: str
    page: str
    quote: str
    """The words with which the page states it."""


LATE_ROLLBACK_OF_UPGRADE = StatedException(
    ("members",),
    "etcd admits no member of an older minor version, so the old members cannot rejoin.",
    "docs/incidents/failed-deployment.md",
    "they cannot rejoin, because etcd admits no older version",
)
FAULT_IN_ROLLBACK = StatedException(
    ("members", "names"),
    "A rollback is never refused, so it leaves the members as they are if a member or a service is down.",
    "docs/incidents/failed-deployment.md",
    "A member that cannot rejoin stays out",
)
FAILED_ROLLBACK = StatedException(
    ("members", "names", "certificates"),
    "If only the rollback of Settings fails, that of Cluster has used the settings of the failed update.",
    "docs/incidents/failed-deployment.md",
    "After the rollback, run the command that `why` or `status` suggests",
)
CHANGE_IN_FLIGHT = StatedException(
    ("members", "names"),
    "A change that the function of a cancelled update has already sent to etcd cannot be taken back.",
    "docs/contributing/promises.md",
    "At most one more member is removed",
)
ROUTE_53_OUTAGE = StatedException(
    ("names",),
    "An outage of Route 53 stops neither a growth nor a rollback, so the records are corrected afterwards.",
    "docs/contributing/design-dns.md",
    "Everything else continues, and stores the failure",
)
FAILED_CLEANUP = StatedException(
    ("names",),
    "CloudFormation does not repeat a cleanup, and old records can hide the names, or return with the old zone.",
    "docs/incidents/dns-records.md",
    "If Route 53 fails at the end of a change of `HostedZoneId`, the old records stay in the old zone",
)
UNREACHABLE_AGENT = StatedException(
    ("certificates",),
    "An instance that the function cannot reach gets its new certificate from a later renewal.",
    "docs/incidents/dns-records.md",
    "or wait for the hourly renewal",
)
STATED_EXCEPTIONS = (
    LATE_ROLLBACK_OF_UPGRADE,
    FAULT_IN_ROLLBACK,
    FAILED_ROLLBACK,
    CHANGE_IN_FLIGHT,
    ROUTE_53_OUTAGE,
    FAILED_CLEANUP,
    UNREACHABLE_AGENT,
)


def find_broken_promises(deployer: Deployer) -> dict[Promise, list[str]]:
    """Return a description of each difference between the stack and its cluster, by the promise that it breaks."""
    world, revision = deployer.world, deployer.revision
    problems: dict[Promise, list[str]] = {
        "members": [*_compare_members(world, revision)],
        "names": [*_compare_names(world, revision)],
        "certificates": [*_check_certificates(world, revision)],
    }
    return {promise: texts for promise, texts in problems.items() if texts}


def is_reported(promise: Promise, findings: Iterable[Finding]) -> bool:
    """Return whether one of the findings of ``status`` says that this promise is broken."""
    return any(
        finding.kind in FINDING_KINDS[promise]
        or (promise == "members" and finding.kind == "split" and "no longer lists it" in finding.text)
        or (promise == "certificates" and "certificate of" in finding.text)
        for finding in findings
    )


def _compare_members(world: FakeStack, revision: Revision) -> Iterator[str]:
    desired = {get_entry_address(entry): entry for entry in revision.entries}
    voters = {host for voter in world.etcd.voters for host in voter.hosts}
    yield from (f"{entry} does not vote" for address, entry in desired.items() if address not in voters)
    for member in world.etcd.members:
        if member.hosts.isdisjoint(desired):
            yield f"the stack does not have the member {member.name} at {member.peer_urls[0]}"


def _compare_names(world: FakeStack, revision: Revision) -> Iterator[str]:
    """Compare the voters with the records in the zone that the VPC asks for the stack's domain.

    A zone that the VPC does not use is compared all the same, because it may serve clients elsewhere. So is
    the stack's zone if the update has warned that clients must use addresses.
    """
    if not revision.domain:
        return
    hosts = {*map(parse_host, revision.cluster_attributes["Endpoints"].split(","))}
    zone = world.route53.find_answering_zone(revision.domain)
    has_addresses = all(map(is_ip_address, hosts))
    if has_addresses or not world.route53.zones[revision.zone_id].is_associated:
        zone = world.route53.zones[revision.zone_id]
    if has_addresses:
        assert revision.cluster_attributes["Warnings"] != "none", (
            "ClientEndpoints has addresses, without a warning"
        )
    elif unknown := {host for host in hosts if not host.endswith(revision.domain)}:
        yield f"the output ClientEndpoints has {sorted(unknown)}, which are outside {revision.domain}"
    records = [
        record
        for record in (zone.records.values() if zone else ())
        if f".{get_record_key(record)[0]}".endswith(f".{revision.domain}")
    ]
    declared_names = [*map(get_entry_name, revision.entries)]
    violations = compare_records_with_voters(
        records, world.etcd.voters, declared_names, revision.domain, tls=world.tls
    )
    # After several failed updates, two voters can have the same name and marker, and only one of them is published.
    voter_names = [voter.name for voter in world.etcd.voters]
    published = zone.list_addresses(revision.domain) if zone else set()
    has_twins = len({*voter_names}) < len(voter_names) and any(
        voter.hosts & published for voter in world.etcd.voters
    )
    yield from (text for check, text in violations if not (has_twins and check == NameCheck.VOTERS_PUBLISHED))


def _check_certificates(world: FakeStack, revision: Revision) -> Iterator[str]:
    """Check that a new client and each running voter accept each other's certificates."""
    hosts = {host for voter in world.etcd.running_voters for host in voter.hosts}
    for machine in world.machines.values():
        if world.tls and machine.identity.address in hosts:
            problems = _check_handshake(world, machine, revision.domain)
            yield from (f"{machine.identity.name} at {machine.identity.address} {text}" for text in problems)


def _check_handshake(world: FakeStack, machine: FakeMachine, domain: str) -> Iterator[str]:
    authorities, client_certificate = (
        world.bucket.key_store[f"etcd/client/{name}"].decode() for name in ("ca.pem", "client.pem")
    )
    certificate = x509.load_pem_x509_certificate(machine.certificate.encode())
    extension = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    names = extension.value.get_values_for_type(x509.DNSName)
    if domain and not {domain, f"{machine.identity.name}.{domain}"} <= {*names}:
        yield f"has a certificate for {names}, and not for {domain}"
    if certificate.not_valid_after_utc.timestamp() < world.clock.now:
        yield "has an expired certificate"
    if not _is_issued_by(machine.certificate, authorities):
        yield "has a certificate that a new client does not trust"
    if not _is_issued_by(client_certificate, machine.authorities):
        yield "does not trust the certificate of a new client"


@lru_cache(1000)
def _is_issued_by(certificate_pem: str, authorities_pem: str) -> bool:
    certificate = x509.load_pem_x509_certificate(certificate_pem.encode())
    for authority in x509.load_pem_x509_certificates(authorities_pem.encode()):
        try:
            certificate.verify_directly_issued_by(authority)
        except (ValueError, InvalidSignature):
            continue
        return True
    return False


def run_status(deployer: Deployer) -> list[Finding]:
    """Run ``etcd-resize status``, and return its findings in their order."""
    wait_for_name_check(deployer)
    return [*advice.run_status(DeployedCluster(deployer).account)[1].findings]


def wait_for_name_check(deployer: Deployer) -> None:
    """Show the names to the health function, which looks them up only after Route 53 has had the time to serve them."""
    invoke_health_function(deployer.world, deployer.revision.parameters, ReadHealthReport().build_event())
    deployer.world.clock.sleep(SETTLE_SECONDS)
