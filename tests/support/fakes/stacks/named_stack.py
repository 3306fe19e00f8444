"""Simulate a stack whose resource ``Cluster`` publishes the members' DNS records, for unit tests."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from unittest.mock import patch

from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE
from etcd_resize.engine.services import Attributes
from etcd_resize.errors import Refused
from etcd_resize.model.dns import MemberNames
from etcd_resize.resources.network import aws_calls, dns_records
from tests.support.fakes.builders import events
from tests.support.fakes.services.route53 import OWN_ZONE_ID
from tests.support.fakes.stacks.cloudformation import get_entry_address, get_entry_name
from tests.support.fakes.stacks.stack import FakeStack

DOMAIN = "etcd.internal"


@dataclass
class NamedStack(FakeStack):
    """A fake stack that passes the property ``Names``. Each new instance of a member gets the other marker."""

    markers: dict[str, str] = field(default_factory=dict)
    """The replacement marker of each member entry."""
    passes_names: bool = True
    """Whether the template has the property. That of release 0.8 does not."""
    response: Attributes = field(default_factory=dict)
    """The last response of the resource ``Cluster``."""

    def __post_init__(self) -> None:
        self.settings.setdefault("Domain", DOMAIN)
        stack = self.stacks.stack
        self.stacks.stack = replace(stack, parameters={**stack.parameters, "VpcId": "vpc-1"})
        super().__post_init__()

    def can_resolve(self, name: str) -> bool:
        return self.resolves_domain and self.route53.can_resolve(name)

    def send_cluster_event(
        self, members: Iterable[str], event: str = "", action: str = "Update", budget: float = 0
    ) -> Attributes:
        entries = [*members]
        properties = events.build_cluster_properties(entries, SettingsDigest=self.digest)
        zone_id = self.settings.get("HostedZoneId") or OWN_ZONE_ID
        names = [
            f"{zone_id}/{self.settings['Domain']}/{get_entry_name(entry)}-{self._get_marker(entry)}"
            for entry in entries
        ]
        properties |= {"Names": names} if self.passes_names and self.settings["Domain"] else {}
        self.response = self._send_event(
            action, CLUSTER_RESOURCE_TYPE, properties, "etcd/cluster", budget, event
        )
        return self.response

    def delete_names(self, entries: Iterable[str], domain: str = DOMAIN, zone_id: str = OWN_ZONE_ID) -> None:
        """Send the network function the Delete of these members' ``Custom::EtcdNames``, as a cleanup would."""
        for entry in entries:
            name, address = get_entry_name(entry), get_entry_address(entry)
            self.delete_member_names(MemberNames(zone_id, domain, name, self._get_marker(entry), address))

    def delete_member_names(self, names: MemberNames) -> None:
        """Send the network function the Delete of the ``Custom::EtcdNames`` that has these properties."""
        properties = {
            "HostedZoneId": names.zone,
            "Domain": names.domain,
            "Name": names.name,
            "Address": names.address,
            "Marker": names.marker,
            "Tls": "on" if self.tls else "off",
            "PublishWhen": "voting",
        }
        with (
            patch.object(os, "environ", {"BUCKET": "bucket"}),
            patch.object(dns_records, "HostedZone", self.route53.open_zone),
            patch.multiple(aws_calls, StateStore=lambda _: self.bucket.open_store(), RETRY_TIMEOUT_SECONDS=0),
            suppress(Refused),  # The function reports each Delete as successful.
        ):
            dns_records.handle_dns_records_resource(
                {"RequestType": "Delete", "ResourceProperties": properties}
            )

    def _get_marker(self, entry: str) -> str:
        current = (
            self.markers[other]
            for other in self.member_entries
            if get_entry_name(other) == get_entry_name(entry)
        )
        return self.markers.setdefault(entry, "green" if "blue" in current else "blue")

    @property
    def addresses(self) -> set[str]:
        """Return the addresses of the stack's desired members."""
        return {*map(get_entry_address, self.member_entries)}

    @property
    def voter_addresses(self) -> set[str]:
        """Return the addresses of the cluster's voters."""
        return {host for voter in self.etcd.voters for host in voter.hosts}
