"""Choose the subnet and the stack parameters that move members to another availability zone. This module does no I/O.

The parameter ``SubnetIds`` is positional: member N runs in entry N, and a list that is too short is repeated.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from etcd_resize.model.replacement import MEMBER_NUMBERS
from etcd_resize.planning.network.zones import count_tolerated_failures, find_critical_zone
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.stack_parameters import StackParameters

MIN_FREE_ADDRESSES = 2
"""The free addresses that a subnet needs for one new member and for the proxy function."""
USUAL_SUBNET_COUNT = 3
"""A rewritten ``SubnetIds`` is not shortened to fewer entries than this."""


@dataclass(frozen=True)
class Subnet:
    """A subnet of the stack's VPC."""

    id: str
    zone: str
    is_public: bool | None = False
    """Whether the subnet has a route to an internet gateway, or None if its routes are unknown."""
    route_table: str = ""
    """The ID of the subnet's route table, or empty if it is unknown."""
    free_addresses: int = MIN_FREE_ADDRESSES
    """The number of IPv4 addresses that new members can get."""
    needs_s3_endpoint: bool = False
    """Whether the stack may manage the S3 gateway endpoint of the route table, because it has no foreign one."""
    has_nat_route: bool = False
    """Whether the subnet has a default route that works without a public address."""
    lacks_s3_route: bool = False
    """Whether it is certain that the proxy function, which has no public address, cannot reach S3 from the subnet."""


@dataclass(frozen=True)
class Network:
    """The subnets of a VPC, and what EC2 reports about the zones of its region."""

    subnets: Mapping[str, Subnet]
    """The subnets by their ID."""
    zone_names: Mapping[str, str] = field(default_factory=dict)
    """The name of each zone by its ID, such as ``us-east-1a`` for ``use1-az2``."""
    offering_zones: Collection[str] = ()
    """The names of the zones that offer the instance type of new members."""
    impaired_zones: Mapping[str, str] = field(default_factory=dict)
    """The state of each zone that EC2 reports as impaired or unavailable, by its name."""


def parse_member_number(name: str) -> int:
    """Return the number of one of the stack's members, such as 2 for ``etcd-2``."""
    return int(name.rpartition("-")[2])


def suggest_safer_size(zones: Sequence[str], next_zone: str) -> str:
    """Name the neighbouring sizes that survive the loss of any zone, or return an empty string if none is safer.

    ``zones`` has the zone of each member, in the order of their numbers. ``next_zone`` is the zone that a further
    member would get. A size that needs an unknown zone, which is empty, is not suggested.
    """
    if not (all(zones) and find_critical_zone(zones)):
        return ""
    sizes = " or ".join(
        str(len(candidate))
        for candidate in (zones[:-1], [*zones, next_zone])
        if len(candidate) in MEMBER_NUMBERS and all(candidate) and not find_critical_zone(candidate)
    )
    return f"a ClusterSize of {sizes} would survive the loss of any zone" if sizes else ""


@dataclass(frozen=True)
class Layout:
    """The placement of a stack's members in the subnets of its VPC."""

    parameters: StackParameters
    """The parameters of the stack."""
    network: Network

    @property
    def member_names(self) -> list[str]:
        """Return the names of the stack's members, in the order of their numbers."""
        return self.parameters.member_names

    def get_subnet(self, member: str) -> Subnet:
        """Return the subnet that ``SubnetIds`` assigns to a member. An unknown subnet has no zone."""
        subnet_id = self.parameters.subnets[(parse_member_number(member) - 1) % len(self.parameters.subnets)]
        return self.network.subnets.get(subnet_id, Subnet(subnet_id, "", is_public=None))

    def resolve_zone(self, name_or_id: str) -> str:
        """Return the name of the zone with this name or ID. Raise CommandError if members cannot move there."""
        names = self.network.zone_names
        requested = name_or_id.strip().lower()
        zone = names.get(requested, requested)

        if zone not in names.values():
            known = ", ".join(
                f"{name} ({zone_id})" for name, zone_id in sorted(zip(names.values(), names, strict=True))
            )
            raise CommandError(f"there is no availability zone {name_or_id!r}: choose one of {known}")
        if state := self.network.impaired_zones.get(zone):
            raise CommandError(
                f"AWS reports that {zone} is {state}: choose another zone, or wait until it works"
            )
        if zone not in self.network.offering_zones:
            raise CommandError(
                f"AWS has no {self.parameters.instance_type} in {zone}: choose another zone, or add another"
                " InstanceType=TYPE"
            )

        return zone

    def list_candidate_subnets(self, member: str, zone: str) -> list[Subnet]:
        """Return the subnets of a zone that suit a member best. More than one means that the choice is ambiguous.

        The member's own subnet is preferred unless it is full. Next is a subnet that the stack already uses, and
        then one that is as public as the member's own.
        """
        current = self.get_subnet(member)
        if current.zone == zone and current.free_addresses >= MIN_FREE_ADDRESSES:
            return [current]

        suitable = [
            subnet
            for _, subnet in sorted(self.network.subnets.items())
            if subnet.zone == zone
            and subnet.free_addresses >= MIN_FREE_ADDRESSES
            and self._can_substitute(current, subnet)
        ]
        if not suitable and current.zone == zone and current.free_addresses:
            return [current]  # The proxy function already has its address there.

        listed = [subnet for subnet in suitable if subnet.id in self.parameters.subnets] or suitable
        return [subnet for subnet in listed if subnet.is_public == current.is_public] or listed

    def _can_substitute(self, current: Subnet, candidate: Subnet) -> bool:
        """Return whether a member can move to ``candidate`` without becoming exposed, or losing its internet access."""
        if candidate.is_public is None:
            return candidate.id in self.parameters.subnets and current.is_public is not False
        if candidate.is_public:
            return bool(current.is_public)
        needs_gateway = current.is_public and self.parameters.public_addresses == "on"
        return candidate.has_nat_route or not (needs_gateway or current.has_nat_route)

    def choose_subnets(self, members: Sequence[str], zone: str) -> dict[str, Subnet]:
        """Return the subnet in ``zone`` for each member. Raise CommandError if there is none, or no clear choice."""
        candidates = {member: self.list_candidate_subnets(member, zone) for member in members}
        for member, subnets in candidates.items():
            if not subnets:
                raise CommandError(self._explain_missing_subnet(member, zone))
            if len(subnets) > 1:
                options = (
                    " ".join(self.format_assignments(dict.fromkeys(members, subnet))) for subnet in subnets
                )
                raise CommandError(
                    f"{zone} has several subnets that suit {member}. Instead of --zone, give the SubnetIds of your"
                    " choice:\n" + "\n".join(f"  {option}" for option in options)
                )
        return {member: subnets[0] for member, subnets in candidates.items()}

    def _explain_missing_subnet(self, member: str, zone: str) -> str:
        """Return the error message for a zone in which no subnet suits a member."""
        current = self.get_subnet(member)
        if not any(subnet.zone == zone for subnet in self.network.subnets.values()):
            return f"the VPC has no subnet in {zone}: create one, or choose another zone"
        private_kind = "private with a NAT route" if current.has_nat_route else "private"
        kind = "public" if current.is_public else private_kind
        return (
            f"the VPC has no subnet in {zone} that has free addresses, and is known to be {kind}. Create one, or"
            f" choose another zone. To use any other subnet for {member}, give SubnetIds instead of --zone"
        )

    def build_parameters(self, targets: Mapping[str, Subnet]) -> dict[str, str]:
        """Return the changed ``SubnetIds`` and ``RouteTableIds`` that move these members, and no others."""
        old = self.parameters.subnets
        positions = [old[index % len(old)] for index in range(max(len(old), len(self.member_names)))]
        for member, subnet in targets.items():
            positions[parse_member_number(member) - 1] = subnet.id
        length = next(
            length
            for length in range(min(len(old), USUAL_SUBNET_COUNT), len(positions) + 1)
            if all(subnet_id == positions[index % length] for index, subnet_id in enumerate(positions))
        )
        values = {"SubnetIds": positions[:length], "RouteTableIds": self._choose_route_tables(positions)}
        current = {"SubnetIds": old, "RouteTableIds": self.parameters.route_tables}
        return {name: ",".join(value) for name, value in values.items() if value != current[name]}

    def format_assignments(self, targets: Mapping[str, Subnet]) -> list[str]:
        """Return the result of ``build_parameters`` as ``NAME=VALUE`` arguments."""
        return [f"{name}={value}" for name, value in self.build_parameters(targets).items()]

    def _choose_route_tables(self, subnet_ids: Iterable[str]) -> list[str]:
        """Return the ``RouteTableIds`` for a new list of subnets.

        A route table that is new to the stack is added, unless it reaches S3 without the stack's endpoint. The table
        of a subnet that the stack leaves is dropped. Tables that the user has listed for other reasons stay.
        """
        listed = self.parameters.route_tables
        before, after = (
            {subnet.route_table: subnet for name in ids if (subnet := self.network.subnets.get(name))}
            for ids in (self.parameters.subnets, subnet_ids)
        )
        added = [
            table
            for table, subnet in after.items()
            if table not in {*before, *listed}
            and subnet.needs_s3_endpoint
            and (listed or not subnet.has_nat_route)
        ]
        return [*(table for table in listed if table in after or table not in before), *added]

    def choose_refuge_zone(self, members: Sequence[str], failed_zones: Collection[str]) -> str:
        """Return the working zone with the fewest members that can take all of ``members``, or an empty string."""
        counts = Counter(self.get_subnet(member).zone for member in self.member_names)

        def count_choices(zone: str) -> list[int]:
            return [len(self.list_candidate_subnets(member, zone)) for member in members]

        zones = [
            zone
            for zone in self.network.offering_zones
            if zone not in failed_zones and all(count_choices(zone))
        ]
        return min(zones, key=lambda zone: (max(count_choices(zone)) > 1, counts[zone], zone), default="")

    def plan_growth(
        self, size: int, failed_members: Collection[str], failed_zones: Collection[str]
    ) -> Layout | None:
        """Return the layout of a growth that avoids the failed zones and moves no current member, or else None.

        The ``failed_members`` also avoid their default zones, from which an earlier attempt may have moved them.
        """
        grown = replace(self, parameters=self.parameters | {"ClusterSize": str(size)})
        avoided = {*failed_zones, *(grown.get_subnet(member).zone for member in failed_members)}

        for member in grown.member_names[len(self.member_names) :]:
            if grown.get_subnet(member).zone not in avoided:
                continue
            zone = grown.choose_refuge_zone([member], avoided)
            if not zone:
                return None
            subnet = grown.list_candidate_subnets(member, zone)[0]
            grown = replace(grown, parameters=grown.parameters | grown.build_parameters({member: subnet}))

        return grown

    def plan_subnets_for_instance_type(self) -> Layout:
        """Return the layout in which each entry of ``SubnetIds`` offers the instance type. Suitable entries stay.

        Raise CommandError if no other subnet can take the place of an entry.
        """
        size = max(len(self.member_names), len(self.parameters.subnets))
        layout = replace(self, parameters=self.parameters | {"ClusterSize": str(size)})

        for member in layout.member_names:
            current = layout.get_subnet(member)
            if not current.zone or current.zone in self.network.offering_zones:
                continue

            zone = layout.choose_refuge_zone([member], self.network.impaired_zones)
            if not zone:
                raise CommandError(
                    f"AWS has no {self.parameters.instance_type} in {current.zone}, and no subnet in another zone can"
                    f" take the place of {current.id}: choose another InstanceType"
                )
            subnet = layout.list_candidate_subnets(member, zone)[0]
            layout = replace(layout, parameters=layout.parameters | layout.build_parameters({member: subnet}))

        return layout

    def plan_rebalancing(self, members_by_preference: Sequence[str]) -> dict[str, str]:
        """Return the fewest moves after which the cluster survives the loss of any zone, as a zone for each member.

        The result is empty if no move is needed, or if the VPC allows no such layout. ``members_by_preference``
        contains all members, beginning with those that should move first.
        """
        limit = count_tolerated_failures(len(members_by_preference))
        counts = Counter(self.get_subnet(member).zone for member in members_by_preference)
        moves = {}

        for member in members_by_preference:
            if counts[source := self.get_subnet(member).zone] <= limit:
                continue

            zones = [
                zone
                for zone in self.network.offering_zones
                if counts[zone] < limit and self.list_candidate_subnets(member, zone)
            ]
            if zones:
                moves[member] = min(
                    zones, key=lambda zone: (zone in self.network.impaired_zones, counts[zone], zone)
                )
                counts.update({source: -1, moves[member]: 1})

        return moves if max(counts.values()) <= limit else {}
