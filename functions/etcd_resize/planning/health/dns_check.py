"""Judge whether a new client can connect by the cluster's DNS names.

A name serves a new client if it resolves in the VPC to a member whose certificate is valid for that name. The verdict
follows only from what was observed, so it is the same for every cause. It says nothing about the health of a member.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from etcd_resize.errors import REPAIR_COMMAND, Problem
from etcd_resize.model.aws.stack_description import StackDescription
from etcd_resize.model.certificates.certificate_fields import find_uncovered_names, parse_certificate_expiry
from etcd_resize.model.dns import DnsRecord, get_record_key, get_record_values
from etcd_resize.model.health.dns_check import ListedName, NameHistory, NameLookup
from etcd_resize.model.identity import Identity
from etcd_resize.model.records import State
from etcd_resize.model.replacement import OPPOSITE_MARKER
from etcd_resize.model.urls import is_ip_address, parse_host
from etcd_resize.planning.changes import is_change_running
from etcd_resize.planning.network.dns import DNS_TTL_SECONDS, PROPAGATION_SECONDS

SETTLING_SECONDS = PROPAGATION_SECONDS + DNS_TTL_SECONDS
"""How long it takes until the VPC's resolver returns a changed record."""
NAMES_HELP = "docs/incidents/dns-records.md"


@dataclass(frozen=True)
class NameEvidence:
    """What a health check has found out about the names. Whatever it could not observe is absent."""

    domain: str
    endpoint_names: tuple[str, ...] = ()
    """The names that ``ClientEndpoints`` has or should have. There are none if it lists members of other stacks."""
    offers_addresses: bool = False
    """Whether ``ClientEndpoints`` has addresses instead, because an update has found the names unusable. If the names
    have ever resolved, clients may still be configured with them."""
    history: NameHistory = field(default_factory=NameHistory)
    """The history, including this check. Its listed names are the current ones only if ``is_listed`` is true."""
    is_listed: bool = False
    """Whether Route 53 has listed the records."""
    is_zone_deleted: bool = False
    foreign_names: frozenset[str] = frozenset()
    """The names with a record that the stack has not created, and that ``repair`` therefore leaves alone."""
    lookups: Mapping[str, NameLookup] = field(default_factory=dict)

    @property
    def names(self) -> tuple[str, ...]:
        """Return the names in ``ClientEndpoints``, and the cluster's name, which the members advertise."""
        return tuple(dict.fromkeys((*self.endpoint_names, self.domain)))

    @property
    def is_applicable(self) -> bool:
        """Return whether the clients use names, and the functions are known to use the same name servers."""
        return bool(self.endpoint_names) and self.history.has_resolved(self.domain)


@dataclass(frozen=True)
class NameVerdict:
    """What a new client sees."""

    serves_new_clients: bool | None = None
    """Whether any name in ``ClientEndpoints`` serves a new client, or None if that is unknown."""
    misnamed_members: tuple[str, ...] = ()
    """The members whose certificates are not valid for their own name and the cluster's."""
    warnings: tuple[Problem, ...] = ()
    problems: tuple[Problem, ...] = ()
    """The problem that no name serves a new client. The warnings have its causes."""


# --- What to observe ---


def select_names_to_check(
    state: State, deployed: StackDescription | None, domain: str, derived_endpoints: str, now: float
) -> NameEvidence | None:
    """Return the names to check, still without evidence, or None if the stack has none, or may be changing them.

    ``derived_endpoints`` stands in for ``ClientEndpoints`` if the stack has no outputs, as after a failed rollback.
    """
    if not deployed or deployed.status.is_changing or state.recovery.unfinished or state.deleting:
        return None
    if is_change_running(state, now, deployed.status):
        return None
    if {member.domain for member in state.dns_names} != {domain}:
        return None

    hosts = [parse_host(url) for url in deployed.outputs.get("ClientEndpoints", derived_endpoints).split(",")]
    if set(hosts) <= state.addresses:
        member_names = sorted(f"{managed.name}.{domain}".lower() for managed in state.members)
        # A single member is offered under the cluster's name.
        return NameEvidence(
            domain, tuple(member_names) if len(hosts) > 1 else (domain,), offers_addresses=True
        )
    if any(map(is_ip_address, hosts)):
        return NameEvidence(domain)

    # After a failed rollback, the output can have the names of another domain, or of members that have left.
    own_names = list_expected_addresses(state, domain)
    return NameEvidence(domain, tuple(host for host in hosts if host in own_names))


def list_expected_addresses(state: State, domain: str) -> dict[str, tuple[str, ...]]:
    """Return the sorted addresses to which the cluster's name and each member's name should lead."""
    addresses: dict[str, tuple[str, ...]] = {}
    for identity in sorted(
        (managed.identity for managed in state.members), key=lambda member: member.address
    ):
        for name in map(str.lower, identity.build_dns_names(domain)):
            addresses[name] = (*addresses.get(name, ()), identity.address)
    return addresses


def add_records(
    evidence: NameEvidence, state: State, records: Iterable[DnsRecord], now: float
) -> NameEvidence:
    """Return a copy of the evidence with the records that Route 53 has just listed."""
    own_names = list_expected_addresses(state, evidence.domain)
    own_identifiers = {f"{member.name}-{marker}" for member in state.dns_names for marker in OPPOSITE_MARKER}
    addresses: dict[str, tuple[str, ...]] = {}
    foreign_names = set()

    for record in records:
        name, record_type, identifier = get_record_key(record)
        if name in own_names and record_type in {"A", "CNAME"}:
            values = get_record_values(record) if record_type == "A" else ()
            addresses[name] = tuple(sorted({*addresses.get(name, ()), *values}))
            if identifier not in own_identifiers:
                foreign_names.add(name)

    history = update_listed_names(evidence.history, state.dns_names[0].zone, addresses, now)
    return replace(evidence, history=history, is_listed=True, foreign_names=frozenset(foreign_names))


def update_listed_names(
    history: NameHistory,
    zone: str,
    addresses: Mapping[str, tuple[str, ...]],
    now: float,
    served: Collection[str] = (),
) -> NameHistory:
    """Return the history for a hosted zone that has these ``addresses``, by name.

    Route 53 does not tell how old a record is. A name that the history lacks may therefore have been created a moment
    ago, unless it is known to be ``served``.
    """
    known = history.listed if history.zone == zone else {}
    listed = {}
    for name, current in addresses.items():
        entry = known.get(name) or ListedName(current, now if name in served else now + SETTLING_SECONDS)
        if withdrawn := set(entry.addresses) - set(current):
            former = tuple(sorted({*withdrawn, *entry.list_stale_addresses(now)}))
            entry = replace(entry, former_addresses=former, former_addresses_expire_at=now + SETTLING_SECONDS)
        listed[name] = replace(entry, addresses=current)
    return replace(history, zone=zone, listed=listed)


def select_names_to_look_up(evidence: NameEvidence, now: float) -> list[str]:
    """Return the names that Route 53 has just listed, and has had the time to serve."""
    listed = evidence.history.listed if evidence.is_listed else {}
    return [name for name in evidence.names if name in listed and listed[name].served_at <= now]


def add_lookups(evidence: NameEvidence, lookups: Mapping[str, NameLookup]) -> NameEvidence:
    """Return a copy of the evidence with the results of the lookups."""
    history = evidence.history
    if any(lookup.addresses for lookup in lookups.values()):
        history = history.with_resolved_domain(evidence.domain)
    return replace(evidence, history=history, lookups=lookups)


# --- The verdict ---


def judge_names(
    evidence: NameEvidence,
    members: Mapping[str, str],
    certificates: Mapping[Identity, str],
    now: float,
    *,
    has_member_list: bool,
) -> NameVerdict:
    """Return what a new client sees.

    ``members`` has the name of each member, by address. It lacks the members of other stacks unless etcd has returned
    its member list. ``certificates`` has an entry for each of the stack's members if they use TLS. It is the
    certificate in PEM, or empty if that is unknown.
    """
    uncovered = {
        identity.name: names
        for identity, pem in certificates.items()
        if (names := find_uncovered_names(pem, identity.build_dns_names(evidence.domain)))
    }
    misnamed = tuple(sorted(uncovered))
    certificate_text = "; ".join(
        f"the certificate of {member} is not valid for {', '.join(uncovered[member])}" for member in misnamed
    )

    if not evidence.is_applicable:
        notice = Problem(
            "automatic", certificate_text, f"the hourly renewal or {REPAIR_COMMAND} corrects that"
        )
        return NameVerdict(None, misnamed, (notice,) if misnamed else ())

    addresses = {name: _find_addresses(evidence, name, members, now) for name in evidence.names}
    warnings = list(_describe_missing_names(evidence))
    for name, current in addresses.items():
        # Other stacks add their members to the cluster's name.
        if current and (has_member_list or name not in evidence.foreign_names):
            warnings += _describe_misdirected_name(evidence, name, current, members)
    if misnamed:
        warnings.append(Problem("certificate", certificate_text, "renew the certificates", REPAIR_COMMAND))

    pem_by_address = {identity.address: pem for identity, pem in certificates.items()}
    # The expiry has a finding of its own in the health report.
    expired = {
        address for address, pem in pem_by_address.items() if (parse_certificate_expiry(pem) or now) < now
    }
    unexpired = members.keys() - expired
    outcomes = {
        _judge_name(name, addresses[name], unexpired, pem_by_address, is_looked_up=name in evidence.lookups)
        for name in evidence.endpoint_names
    }

    serves_new_clients = True if True in outcomes else None if None in outcomes else False
    problems = (_describe_lockout(evidence),) if serves_new_clients is False else ()
    return NameVerdict(serves_new_clients, misnamed, tuple(warnings), problems)


def _describe_lockout(evidence: NameEvidence) -> Problem:
    """Return the problem that no name serves a new client."""
    if evidence.offers_addresses:
        return Problem(
            "dns",
            f"no name in {evidence.domain} serves a new client. An update has put addresses into ClientEndpoints, but"
            " clients may still have the names",
            "make the names work again. If all clients use addresses on purpose, deploy with Domain=off and an empty"
            " HostedZoneId, which also ends DnsAlarm",
        )
    text = "no name in ClientEndpoints serves a new client, although open connections keep working"
    return Problem("new-clients", text, "until that is fixed, clients can use the members' addresses")


def _find_addresses(
    evidence: NameEvidence, name: str, members: Mapping[str, str], now: float
) -> Sequence[str] | None:
    """Return the addresses that a client gets for a name once its records have settled, or None if that is unknown.

    A name that was not looked up is assumed to lead where its records do, or else to the members. Such an assumption
    can only prove that the name does not serve.
    """
    if not evidence.is_listed:
        return [address for address, member in members.items() if _belongs_to(name, member, evidence.domain)]
    if (listed := evidence.history.listed.get(name)) is None:
        return ()

    if (lookup := evidence.lookups.get(name)) is None:
        # The VPC does not use the zone at all if not even the domain resolves.
        is_zone_unused = evidence.domain in evidence.lookups and not any(
            other.addresses for other in evidence.lookups.values()
        )
        return () if is_zone_unused else listed.addresses or None

    if stale := set(lookup.addresses) & set(listed.list_stale_addresses(now)):
        return sorted(set(lookup.addresses) - stale | set(listed.addresses)) or None
    return lookup.addresses


def _belongs_to(name: str, member: str, domain: str) -> bool:
    """Return whether a DNS name is the member's own name or the cluster's."""
    return name in {domain, f"{member}.{domain}".lower()}


def _judge_name(
    name: str,
    addresses: Sequence[str] | None,
    member_addresses: Collection[str],
    certificates: Mapping[str, str],
    *,
    is_looked_up: bool,
) -> bool | None:
    """Return whether a name serves a new client, or None if that is unknown. A client tries each of its addresses."""
    if addresses is None:
        return None
    usable = [
        address
        for address in addresses
        if address in member_addresses and not find_uncovered_names(certificates.get(address, ""), [name])
    ]
    if not usable:
        return False
    return (is_looked_up and any(certificates.get(address) != "" for address in usable)) or None


def _describe_missing_names(evidence: NameEvidence) -> Iterator[Problem]:
    """Yield a problem for the names that have no record, and one for those that do not resolve in spite of it."""
    zone = evidence.history.zone
    missing = [name for name in evidence.names if evidence.is_listed and name not in evidence.history.listed]
    if evidence.is_zone_deleted:
        yield Problem(
            "dns-record",
            f"the hosted zone {zone} no longer exists",
            "see docs/incidents/deleted-resources.md",
        )
    elif missing:
        text = f"the hosted zone {zone} has no address for {', '.join(missing)}"
        yield Problem("dns-record", text, "write the records again", REPAIR_COMMAND)

    errors = {name: lookup.error for name, lookup in evidence.lookups.items() if not lookup.addresses}
    for name in list(errors):
        if not evidence.history.listed[
            name
        ].addresses:  # An alias or a CNAME record has replaced the stack's.
            yield _describe_foreign_record(f"the VPC does not resolve {name} ({errors.pop(name)})", zone)
    if errors:
        yield Problem(
            "dns",
            f"the VPC does not resolve {', '.join(errors)} ({'; '.join(dict.fromkeys(errors.values()))}), although the"
            f" hosted zone {zone} has the records",
            "check that the zone is private and associated with the VPC, that the VPC has DNS support and DNS hostnames"
            f" turned on, and that no more specific zone or resolver rule hides the names. A resolver can remember"
            f" a miss for up to 15 minutes after that ({NAMES_HELP})",
        )


def _describe_foreign_record(symptom: str, zone: str) -> Problem:
    """Return the problem of a name with a record that ``repair`` leaves alone, and that can block the stack's own."""
    return Problem(
        "dns",
        f"{symptom}, and the name has a record in the hosted zone {zone} that the stack has not created",
        f"delete that record unless another stack is adding this member, then run {REPAIR_COMMAND} ({NAMES_HELP})",
    )


def _describe_misdirected_name(
    evidence: NameEvidence, name: str, addresses: Iterable[str], members: Mapping[str, str]
) -> Iterator[Problem]:
    """Yield a problem if a name leads to an address that belongs to no member, or to the wrong one."""
    wrong = [
        address
        for address in addresses
        if address not in members or not _belongs_to(name, members[address], evidence.domain)
    ]
    if not wrong:
        return

    owners = (f"{address} ({members.get(address, 'no member of this cluster')})" for address in wrong)
    text = f"{name} leads to {', '.join(owners)}"

    zone = evidence.history.zone
    listed = evidence.history.listed[name].addresses
    if listed and not set(wrong) <= set(listed):
        remedy = f"check whether the VPC asks another zone or a resolver rule for this name ({NAMES_HELP})"
        yield Problem("dns", f"{text} in the VPC, but not in the hosted zone {zone}", remedy)
    elif name in evidence.foreign_names:
        yield _describe_foreign_record(text, zone)
    else:
        yield Problem(
            "dns-record", f"{text} in the hosted zone {zone}", "correct the records", REPAIR_COMMAND
        )
