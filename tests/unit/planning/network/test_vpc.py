"""Test that stacks share the S3 gateway endpoint of their VPC, because a route table can have only one."""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field, replace
from typing import Any

import pytest

from etcd_resize.planning.network.vpc import (
    ROUTE_TABLES_TAG,
    STACK_TAG_PREFIX,
    CreateEndpoint,
    DeleteEndpoint,
    EndpointStep,
    GatewayEndpoint,
    MoveRouteTables,
    TagEndpoint,
    UntagEndpoint,
    find_subnet_move_problem,
    lacks_route_to_s3,
    plan_acquire_s3_endpoint,
    plan_release_s3_endpoint,
)

STACK_ARN_PREFIX = "arn:aws:cloudformation:eu-west-1:123456789012:stack"
STACK_A, STACK_B = f"{STACK_ARN_PREFIX}/etcd/a1", f"{STACK_ARN_PREFIX}/orders/b1"
FIRST_TABLE, SECOND_TABLE = frozenset({"rtb-1"}), frozenset({"rtb-2"})


@dataclass
class FakeVpc:
    """A fake VPC that enforces EC2's constraints. ``members`` holds the stacks that have instances."""

    endpoints: dict[str, GatewayEndpoint] = field(default_factory=dict)
    members: set[str] = field(default_factory=set)
    _numbers: itertools.count[int] = field(default_factory=lambda: itertools.count(1))

    def deploy(self, stack: str, tables: frozenset[str] = FIRST_TABLE) -> None:
        self._run_plan(lambda: plan_acquire_s3_endpoint(list(self.endpoints.values()), tables, stack))
        self.members.add(stack)
        assert all(self.has_s3_route(table) for table in tables)

    def release(self, stack: str) -> None:
        """Handle the Delete event, which is also sent when an update is rolled back."""
        needed = bool(self.members)
        self._run_plan(lambda: plan_release_s3_endpoint(list(self.endpoints.values()), stack, needed=needed))

    def delete(self, stack: str) -> None:
        self.members.discard(stack)
        self.release(stack)

    def has_s3_route(self, table: str) -> bool:
        return any(table in endpoint.tables for endpoint in self.endpoints.values())

    def create_endpoint(self, tables: frozenset[str] = FIRST_TABLE, stack: str = "", **tags: str) -> str:
        """Create an endpoint. If ``stack`` is given, tag it as a resource of that stack of release 0.4."""
        name = f"vpce-{next(self._numbers)}"
        if stack:
            tags |= {
                "aws:cloudformation:logical-id": "S3Endpoint",
                "aws:cloudformation:stack-name": stack.split("/")[1],
                "aws:cloudformation:stack-id": stack,
            }
        assert not any(table for table in tables if self.has_s3_route(table)), "RouteAlreadyExists"
        self.endpoints[name] = GatewayEndpoint(name, tables, tags)
        return name

    def _run_plan(self, plan: object) -> None:
        for _ in range(20):
            step = plan()  # type: ignore[operator]
            if step is None:
                return
            self._apply_step(step)
        pytest.fail("the plan has no end")

    def _apply_step(self, step: EndpointStep) -> None:
        match step:
            case CreateEndpoint(tables, tags):
                self.create_endpoint(tables, **tags)
            case MoveRouteTables(tables, source, target):
                if source:
                    self._update_endpoint(source, tables=self.endpoints[source].tables - tables)
                if target:
                    assert not any(self.has_s3_route(table) for table in tables), "RouteAlreadyExists"
                    self._update_endpoint(target, tables=self.endpoints[target].tables | tables)
            case TagEndpoint(endpoint, tags):
                self._update_endpoint(endpoint, tags={**self.endpoints[endpoint].tags, **tags})
            case UntagEndpoint(endpoint, keys):
                remaining = {
                    key: value for key, value in self.endpoints[endpoint].tags.items() if key not in keys
                }
                self._update_endpoint(endpoint, tags=remaining)
            case DeleteEndpoint(endpoint):
                del self.endpoints[endpoint]

    def _update_endpoint(self, endpoint: str, **changed: object) -> None:
        self.endpoints[endpoint] = replace(self.endpoints[endpoint], **changed)  # type: ignore[arg-type]


def test_stack_can_be_created_again_with_the_same_route_tables() -> None:
    vpc = FakeVpc()
    for _ in range(2):
        vpc.deploy(STACK_A)
        vpc.delete(STACK_A)
        assert not vpc.endpoints, "or nobody could delete the VPC"


@pytest.mark.parametrize("order", [(STACK_A, STACK_B), (STACK_B, STACK_A)])
def test_two_stacks_share_the_endpoint_until_the_last_one_is_deleted(order: tuple[str, str]) -> None:
    vpc = FakeVpc()
    vpc.deploy(STACK_A)
    vpc.deploy(STACK_B, FIRST_TABLE | SECOND_TABLE)
    assert len(vpc.endpoints) == 1
    first, last = order
    vpc.delete(first)
    assert vpc.has_s3_route("rtb-1")
    assert vpc.has_s3_route("rtb-2")
    vpc.delete(last)
    assert not vpc.endpoints


def test_stack_that_is_being_created_keeps_the_endpoint_before_it_has_members() -> None:
    vpc = FakeVpc()
    vpc.deploy(STACK_A)
    vpc.deploy(STACK_B)
    vpc.members.clear()
    vpc.delete(STACK_A)
    assert vpc.has_s3_route("rtb-1")


def test_endpoint_stays_for_the_members_of_a_stack_without_route_table_ids() -> None:
    """In release 0.4, ``etcd-resize vpc`` printed no route table IDs for a second stack."""
    vpc = FakeVpc(members={STACK_B})
    vpc.deploy(STACK_A)
    vpc.delete(STACK_A)
    assert vpc.has_s3_route("rtb-1")
    vpc.deploy(STACK_A)
    vpc.members.clear()
    vpc.delete(STACK_A)
    assert not vpc.endpoints


def test_foreign_endpoint_is_used_but_never_changed() -> None:
    vpc = FakeVpc()
    vpc.create_endpoint(Name="mine")
    before = dict(vpc.endpoints)
    vpc.deploy(STACK_A)
    assert vpc.endpoints == before
    vpc.delete(STACK_A)
    assert vpc.endpoints == before


def test_manually_added_route_table_keeps_its_endpoint() -> None:
    vpc = FakeVpc()
    vpc.deploy(STACK_A)
    (name,) = vpc.endpoints
    vpc.endpoints[name] = replace(vpc.endpoints[name], tables=FIRST_TABLE | SECOND_TABLE)
    vpc.delete(STACK_A)
    assert vpc.endpoints == {name: GatewayEndpoint(name, SECOND_TABLE)}


def test_endpoint_of_another_existing_stack_is_not_adopted() -> None:
    vpc = FakeVpc()
    name = vpc.create_endpoint(stack=STACK_B)
    vpc.deploy(STACK_A)
    vpc.delete(STACK_A)
    assert [*vpc.endpoints] == [name]


def test_refused_update_from_release_0_4_does_not_change_the_endpoint_of_the_stack() -> None:
    vpc = FakeVpc(members={STACK_A})
    vpc.create_endpoint(stack=STACK_A)
    before = dict(vpc.endpoints)
    vpc.deploy(STACK_A)
    assert vpc.endpoints == before
    vpc.release(STACK_A)
    assert vpc.endpoints == before


def test_route_tables_beyond_tag_length_limit_are_still_attached() -> None:
    """The endpoint then outlives the stack, as if the remaining route tables had been added manually."""
    vpc = FakeVpc()
    tables = frozenset(f"rtb-{number:017x}" for number in range(20))
    vpc.deploy(STACK_A, tables)
    (endpoint,) = vpc.endpoints.values()
    assert len(endpoint.tags[ROUTE_TABLES_TAG]) <= 256
    assert STACK_TAG_PREFIX + "etcd" in endpoint.tags
    vpc.delete(STACK_A)
    assert len(vpc.endpoints) == 1


S3_GATEWAY = {
    "ServiceName": "com.amazonaws.eu-west-1.s3",
    "VpcEndpointType": "Gateway",
    "RouteTableIds": ["rtb-1"],
}


@pytest.mark.parametrize(
    ("route", "endpoint", "is_cut_off"),
    [
        ({"GatewayId": "local"}, None, True),
        ({"GatewayId": "igw-1"}, None, True),
        ({"NatGatewayId": "nat-1", "State": "blackhole"}, None, True),
        ({"EgressOnlyInternetGatewayId": "eigw-1", "DestinationIpv6CidrBlock": "::/0"}, None, True),
        (
            {"GatewayId": "vpce-1", "DestinationPrefixListId": "pl-1"},
            S3_GATEWAY | {"ServiceName": "a.dynamodb"},
            True,
        ),
        ({"GatewayId": "local"}, S3_GATEWAY | {"RouteTableIds": ["rtb-2"]}, True),
        ({"GatewayId": "local"}, S3_GATEWAY, False),
        ({"GatewayId": "local"}, S3_GATEWAY | {"VpcEndpointType": "Interface", "RouteTableIds": []}, False),
        ({"NatGatewayId": "nat-1", "State": "active"}, None, False),
        ({"TransitGatewayId": "tgw-1"}, None, False),
        ({"GatewayId": "vgw-1"}, None, False),
        ({"GatewayId": "vpce-1", "DestinationCidrBlock": "0.0.0.0/0"}, None, False),
        ({"TargetOfTheFuture": "new-1"}, None, False),
    ],
)
def test_subnet_is_cut_off_from_s3_only_if_no_route_or_endpoint_may_lead_there(
    route: dict[str, str], endpoint: dict[str, Any] | None, *, is_cut_off: bool
) -> None:
    table = {"RouteTableId": "rtb-1", "OwnerId": "1", "Routes": [{"GatewayId": "local"}, route]}
    assert lacks_route_to_s3(table, filter(None, [endpoint]), "1") == is_cut_off


def test_public_address_and_unknown_routes_are_no_obstacle() -> None:
    table = {"RouteTableId": "rtb-1", "OwnerId": "1", "Routes": [{"GatewayId": "igw-1"}]}
    assert not lacks_route_to_s3(table, [], "1", public=True)
    assert not lacks_route_to_s3(table, [], "another account")
    assert not lacks_route_to_s3({"RouteTableId": "rtb-1"}, [], "1")
    assert not lacks_route_to_s3(None, [], "1")


@pytest.mark.parametrize(
    ("before", "after", "remedy"),
    [
        ("a", "x", "add rtb-x to RouteTableIds"),
        ("a", "axy", "add rtb-x,rtb-y to RouteTableIds"),
        ("ax", "axy", "add rtb-y to RouteTableIds"),
        ("ax", "bx", ""),
        ("x", "y", ""),
        ("x", "a", ""),
    ],
)
def test_move_is_refused_only_for_an_obstacle_that_it_introduces(
    before: str, after: str, remedy: str
) -> None:
    problem = find_subnet_move_problem([*before], [*after], {"x": "rtb-x", "y": "rtb-y"})
    assert (problem.remedy.partition(", or")[0] if problem else "") == remedy
