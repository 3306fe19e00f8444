"""Plans for the network: the names of members in DNS, and the S3 gateway endpoint that stacks of a VPC share. PURE."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeAlias

from etcd_resize.errors import Problem
from etcd_resize.model.records import stack_name

CLOUDFORMATION, FUNCTION = "CloudFormation", "function"
"""Who writes the records of a member."""
GROUPS = {"blue": "Names", "green": "GreenNames"}
"""By marker: the resource with the records of a member that release 0.4 or earlier has created."""
SECONDS = 10
"""The TTL of each record. A client knows a new address long before the old member leaves."""


def check_vpc_unchanged(current: str, requested: str) -> Problem | None:
    """Return the reason to refuse an update that moves the stack to another VPC, or None if the VPC stays."""
    if requested == current:
        return None
    return Problem(
        "refused",
        f"VpcId cannot be changed, because members in {requested} could not reach those in {current}",
        f"set VpcId={current} and its subnets again, or restore a snapshot into a new stack in the other VPC",
    )


def records(domain: str, name: str, address: str, marker: str, *, tls: bool) -> list[dict[str, Any]]:
    """The records of a member, in the form of Route 53.

    While a member is replaced, its name has the records of both markers. Each record has a value of its own: AWS does
    not say whether two of them may have the same one. So the weight of the SRV records depends on the marker.
    """
    ssl, weight = "-ssl" if tls else "", 2 if marker == "green" else 1
    values = {
        (f"{name}.{domain}", "A"): address,
        (domain, "A"): address,
        (f"_etcd-client{ssl}._tcp.{domain}", "SRV"): f"0 {weight} 2379 {name}.{domain}",
        (f"_etcd-server{ssl}._tcp.{domain}", "SRV"): f"0 {weight} 2380 {name}.{domain}",
    }
    return [
        {
            "Name": owner,
            "Type": kind,
            "TTL": SECONDS,
            "MultiValueAnswer": True,
            "SetIdentifier": f"{name}-{marker}",
            "ResourceRecords": [{"Value": value}],
        }
        for (owner, kind), value in values.items()
    ]


def writers(markers: Sequence[str], existing: Mapping[int, Collection[str]]) -> dict[str, str]:
    """Who writes the records of each member, by the names of the attributes that the members' stacks get.

    ``existing``: the resources of each member's nested stack, by the member's number. CloudFormation keeps a record set
    group that exists, because it would delete its records in the same update in which the function writes them. It
    never creates one: Route 53 takes one change of a zone at a time, and all members are created at the same time.
    """
    return {
        f"Names{number}": CLOUDFORMATION if GROUPS[marker] in existing.get(number, ()) else FUNCTION
        for number, marker in enumerate(markers, 1)
    }


TABLES = "etcd-resize:route-tables"
"""Tag of each endpoint that stacks manage: the route tables that they have added."""
USER = "etcd-resize:stack:"
"""Prefix of a tag for each stack that uses the endpoint. The name of the stack follows, and the value is its ID."""
PREDECESSOR = "etcd-resize:instead-of"
"""Tag with the endpoint of an earlier release that this one replaces."""
LONGEST_VALUE = 256
"""Characters of a tag's value (https://docs.aws.amazon.com/AWSEC2/latest/UserGuide/Using_Tags.html)."""


@dataclass(frozen=True)
class Endpoint:
    """A gateway endpoint for S3."""

    id: str
    tables: frozenset[str] = frozenset()
    """IDs of the endpoint's route tables."""
    tags: Mapping[str, str] = field(default_factory=dict)

    @property
    def users(self) -> set[str]:
        """The tags of the stacks that use it."""
        return {key for key in self.tags if key.startswith(USER)}

    @property
    def added(self) -> frozenset[str]:
        """The route tables that stacks have added. Somebody else may have added others."""
        return self.tables.intersection(self.tags.get(TABLES, "").split())


@dataclass(frozen=True)
class Create:
    """Create an endpoint."""

    tables: frozenset[str]
    tags: Mapping[str, str]
    like: str = ""
    """ID of the endpoint whose policy is copied; empty for the default policy."""


@dataclass(frozen=True)
class Move:
    """Move route tables to another endpoint."""

    tables: frozenset[str]
    source: str
    """ID of the current endpoint; empty if the route tables have none."""
    target: str
    """ID of the new endpoint; empty to leave the route tables without one."""


@dataclass(frozen=True)
class Tag:
    """Set tags."""

    endpoint: str
    tags: Mapping[str, str]


@dataclass(frozen=True)
class Untag:
    """Remove tags."""

    endpoint: str
    keys: frozenset[str]


@dataclass(frozen=True)
class Delete:
    """Delete an endpoint."""

    endpoint: str


Step: TypeAlias = Create | Move | Tag | Untag | Delete


def plan_use(endpoints: Sequence[Endpoint], tables: frozenset[str], stack: str) -> Step | None:
    """The next step until each of the ``tables`` route tables has an endpoint that stays as long as ``stack``."""
    managed = [endpoint for endpoint in endpoints if TABLES in endpoint.tags]
    user = {USER + stack_name(stack): stack}
    for old in endpoints:
        if old.tables and _is_resource_of(old, stack):
            # Until 0.4, the endpoint was a resource of the stack. The update to this release may delete it.
            successor = next(
                (endpoint for endpoint in managed if endpoint.tags.get(PREDECESSOR) == old.id), None
            )
            if successor:
                return Move(old.tables, old.id, successor.id)
            tags = {TABLES: _joined(old.tables & tables), PREDECESSOR: old.id, **user}
            return Create(frozenset(), tags, like=old.id)
    if lacking := tables.difference(*(endpoint.tables for endpoint in endpoints)):
        if managed:
            return Move(lacking, "", managed[0].id)
        return Create(lacking, {TABLES: _joined(lacking), **user})
    for endpoint in endpoints:
        used = endpoint.tables & tables
        if used and (TABLES in endpoint.tags or _is_left_by(endpoint, stack)):
            tags = {TABLES: _joined(endpoint.added | used), **user}
            if tags.items() - endpoint.tags.items():
                return Tag(endpoint.id, tags)
    return None


def plan_release(endpoints: Sequence[Endpoint], stack: str, *, needed: bool) -> Step | None:
    """The next step until ``stack`` uses no endpoint, and none is left that nobody uses.

    ``needed``: whether the VPC has members. They may be of a stack that has no tag here, or of this stack, if an update
    is rolled back.
    """
    user = USER + stack_name(stack)
    used = next((endpoint for endpoint in endpoints if user in endpoint.tags), None)
    if not used:
        return None
    old = next((endpoint for endpoint in endpoints if endpoint.id == used.tags.get(PREDECESSOR)), None)
    if used.users - {user} or (needed and not old):
        return Untag(used.id, frozenset({user}))
    if needed and old and used.tables:
        return Move(used.tables, used.id, old.id)
    if old and not old.tables and not needed:
        return Delete(old.id)
    return _delete(used)


def _delete(endpoint: Endpoint) -> Step:
    """Delete an endpoint that no stack uses. If somebody else has added route tables to it, it stays for them."""
    if endpoint.tables == endpoint.added:
        return Delete(endpoint.id)
    if endpoint.added:
        return Move(endpoint.added, endpoint.id, "")
    managed = (key for key in endpoint.tags if key in {TABLES, PREDECESSOR} or key.startswith(USER))
    return Untag(endpoint.id, frozenset(managed))


def _is_resource_of(endpoint: Endpoint, stack: str) -> bool:
    return _is_from_template(endpoint) and endpoint.tags.get("aws:cloudformation:stack-id") == stack


def _is_left_by(endpoint: Endpoint, stack: str) -> bool:
    """Whether an earlier stack of the same name has left it: release 0.4 did not delete it."""
    name = endpoint.tags.get("aws:cloudformation:stack-name")
    return _is_from_template(endpoint) and name == stack_name(stack) and not _is_resource_of(endpoint, stack)


def _is_from_template(endpoint: Endpoint) -> bool:
    return endpoint.tags.get("aws:cloudformation:logical-id") == "S3Endpoint"


def _joined(tables: Iterable[str]) -> str:
    """The value of a tag. Tables that do not fit are left out, so the endpoint is not deleted with the last stack."""
    value = ""
    for table in sorted(tables):
        longer = f"{value} {table}".strip()
        value = longer if len(longer) <= LONGEST_VALUE else value
    return value
