"""Decide whether the VPC would still resolve the cluster's names after they have moved to a zone of the user.

A VPC asks only the most specific of its private zones that contains a name. It can also use a zone that it is not
associated with, through a resolver rule, a Route 53 profile or the public DNS. See
https://docs.aws.amazon.com/Route53/latest/DeveloperGuide/hosted-zone-private-considerations.html. This module does no
I/O.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from etcd_resize.errors import Problem
from etcd_resize.model.dns import DnsRecord, MemberNames, ZoneSummary, get_record_key
from etcd_resize.model.replacement import OPPOSITE_MARKER
from etcd_resize.planning.network.dns import build_dns_records

MAX_LABEL_LENGTH = 63


@dataclass(frozen=True)
class ZoneMove:
    """A change of ``HostedZoneId`` that keeps ``Domain``, and the zones that decide whether it can work."""

    domain: str
    target: ZoneSummary
    vpc_zones: tuple[ZoneSummary, ...]
    """The private zones that are associated with the VPC before the update."""
    old_zone_id: str = ""
    """The zone that has the names before the update, or empty if it has been deleted."""
    own_zone_id: str = ""
    """The zone that the stack has created and will try to delete, or empty if the names are in a zone of the user."""
    foreign_names: tuple[str, ...] = ()
    """The names in that zone whose records the stack does not delete. They keep the zone from being deleted."""

    @property
    def answering_zone(self) -> ZoneSummary | None:
        """Return the most specific zone that contains the domain and is associated with the VPC after the update."""
        zones = (
            zone
            for zone in self.vpc_zones
            if zone.contains(self.domain) and (zone.id != self.own_zone_id or self.foreign_names)
        )
        return max(zones, key=lambda zone: len(zone.name), default=None)

    @property
    def is_proven_by_association(self) -> bool:
        """Return whether the VPC's zones show that it will use the target.

        If the VPC reaches the old zone without an association, it may do so through a resolver rule, which takes
        precedence over its own zones.
        """
        return self.answering_zone == self.target and self.old_zone_id in {
            "",
            *(zone.id for zone in self.vpc_zones),
        }


def find_competing_zone_problem(move: ZoneMove) -> Problem | None:
    """Return a problem if the VPC would ask another of its zones, which is at least as specific as the target."""
    answering = move.answering_zone
    target = move.target
    if not answering or answering.id == target.id or len(answering.name) < len(target.name):
        return None

    if answering.name == target.name:
        text = f"the VPC uses its private zone {answering}, and not the zone {target.id} of the same name"
        return Problem(
            "refused", text, f"set HostedZoneId={answering.id}, or associate {target.id} with the VPC instead"
        )

    text = f"the VPC's zone {answering} would hide {move.domain} in the zone {target}"
    if answering.id == move.own_zone_id:
        return Problem(
            "refused",
            f"{text}, because the record {move.foreign_names[0]} keeps the stack from deleting it",
            "delete that record, or set another Domain",
        )
    return Problem("refused", text, f"set HostedZoneId={answering.id}, or set another Domain")


def build_unused_zone_problem(move: ZoneMove) -> Problem:
    """Describe a target zone whose probe record did not resolve in the VPC."""
    if move.target in move.vpc_zones:
        return Problem(
            "refused",
            f"the VPC did not resolve a new record in the zone {move.target}, although it is associated with it",
            f"check whether a resolver rule or your own DNS servers forward {move.domain} elsewhere",
        )
    text = f"the VPC is not associated with the zone {move.target}, and did not resolve a new record in it"
    return Problem(
        "refused", text, "associate that zone with the VPC, or set HostedZoneId to the ID of the private zone"
    )


def format_association_warning(move: ZoneMove) -> str:
    """Return a warning if the VPC is not associated with the target zone, or otherwise an empty string."""
    if move.target in move.vpc_zones:
        return ""
    return (
        f"the VPC is not associated with the zone {move.target}, so associate it, unless a resolver rule, a Route 53"
        " profile or the public DNS is meant to serve the names"
    )


def choose_probe_name(move: ZoneMove, label: str) -> str | None:
    """Return a name that resolves now if the cluster's names will resolve after the update, or None if there is none.

    The stack's own zone hides all names in the domain until it is deleted, so the name then lies beside the domain.
    Its second label begins like the domain, because a role with a prefix allows the names that begin with the prefix.
    """
    first_label, _, parent = move.domain.partition(".")
    sibling = f"{first_label[: MAX_LABEL_LENGTH - len(label) - 1]}-{label}.{parent}"
    name = f"{label}.{sibling if move.own_zone_id else move.domain}"
    return name if move.target.contains(name) else None


def list_foreign_names(
    records: Iterable[DnsRecord], members: Iterable[MemberNames], *, tls: bool
) -> list[str]:
    """Return the names of the records that belong neither to one of the members, nor to the zone of their domain."""
    own_keys = {
        key
        for member in members
        for marker in OPPOSITE_MARKER
        for key in (
            *map(get_record_key, build_dns_records(replace(member, marker=marker), tls=tls)),
            (member.domain, "NS", ""),
            (member.domain, "SOA", ""),
        )
    }
    return [key[0] for key in map(get_record_key, records) if key not in own_keys]
