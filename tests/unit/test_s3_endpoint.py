"""Stacks share the gateway endpoint for S3 of their VPC, because a route table takes only one."""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field, replace

import pytest

from etcd_resize.planning.vpc import (
    TABLES,
    USER,
    Create,
    Delete,
    Endpoint,
    Move,
    Step,
    Tag,
    Untag,
    plan_release,
    plan_use,
)

ARN = "arn:aws:cloudformation:eu-west-1:123456789012:stack"
A, B = f"{ARN}/etcd/a1", f"{ARN}/orders/b1"
TABLE, OTHER = frozenset({"rtb-1"}), frozenset({"rtb-2"})


@dataclass
class Vpc:
    """A VPC that refuses what EC2 refuses. ``members``: the stacks that have instances."""

    endpoints: dict[str, Endpoint] = field(default_factory=dict)
    members: set[str] = field(default_factory=set)
    policies: dict[str, str] = field(default_factory=dict)
    _numbers: itertools.count[int] = field(default_factory=lambda: itertools.count(1))

    def deploy(self, stack: str, tables: frozenset[str] = TABLE) -> None:
        self._pursue(lambda: plan_use(list(self.endpoints.values()), tables, stack))
        self.members.add(stack)
        assert all(self.reaches(table) for table in tables)

    def release(self, stack: str) -> None:
        """The Delete event, also of an update that is rolled back."""
        needed = bool(self.members)
        self._pursue(lambda: plan_release(list(self.endpoints.values()), stack, needed=needed))

    def delete(self, stack: str) -> None:
        self.members.discard(stack)
        self.release(stack)

    def reaches(self, table: str) -> bool:
        return any(table in endpoint.tables for endpoint in self.endpoints.values())

    def add(self, tables: frozenset[str] = TABLE, stack: str = "", **tags: str) -> str:
        """Create an endpoint. With ``stack``, that stack of release 0.4 creates it."""
        name = f"vpce-{next(self._numbers)}"
        if stack:
            tags |= {
                "aws:cloudformation:logical-id": "S3Endpoint",
                "aws:cloudformation:stack-name": stack.split("/")[1],
                "aws:cloudformation:stack-id": stack,
            }
        assert not any(table for table in tables if self.reaches(table)), "RouteAlreadyExists"
        self.endpoints[name] = Endpoint(name, tables, tags)
        return name

    def _pursue(self, plan: object) -> None:
        for _ in range(20):
            step = plan()  # type: ignore[operator]
            if step is None:
                return
            self._take(step)
        pytest.fail("the plan has no end")

    def _take(self, step: Step) -> None:
        match step:
            case Create(tables, tags, like):
                name = self.add(tables, **tags)
                self.policies[name] = self.policies.get(like, "")
            case Move(tables, source, target):
                if source:
                    self._change(source, tables=self.endpoints[source].tables - tables)
                if target:
                    assert not any(self.reaches(table) for table in tables), "RouteAlreadyExists"
                    self._change(target, tables=self.endpoints[target].tables | tables)
            case Tag(endpoint, tags):
                self._change(endpoint, tags={**self.endpoints[endpoint].tags, **tags})
            case Untag(endpoint, keys):
                remaining = {
                    key: value for key, value in self.endpoints[endpoint].tags.items() if key not in keys
                }
                self._change(endpoint, tags=remaining)
            case Delete(endpoint):
                del self.endpoints[endpoint]

    def _change(self, endpoint: str, **changed: object) -> None:
        self.endpoints[endpoint] = replace(self.endpoints[endpoint], **changed)  # type: ignore[arg-type]


def test_stack_can_be_created_again_with_the_same_route_tables() -> None:
    vpc = Vpc()
    for _ in range(2):
        vpc.deploy(A)
        vpc.delete(A)
        assert not vpc.endpoints, "or nobody could delete the VPC"


@pytest.mark.parametrize("order", [(A, B), (B, A)])
def test_two_stacks_share_the_endpoint_until_the_last_one_is_deleted(order: tuple[str, str]) -> None:
    vpc = Vpc()
    vpc.deploy(A)
    vpc.deploy(B, TABLE | OTHER)
    assert len(vpc.endpoints) == 1
    first, last = order
    vpc.delete(first)
    assert vpc.reaches("rtb-1")
    assert vpc.reaches("rtb-2")
    vpc.delete(last)
    assert not vpc.endpoints


def test_stack_that_is_being_created_keeps_the_endpoint_before_it_has_members() -> None:
    vpc = Vpc()
    vpc.deploy(A)
    vpc.deploy(B)
    vpc.members.clear()
    vpc.delete(A)
    assert vpc.reaches("rtb-1")


def test_endpoint_stays_for_the_members_of_a_stack_without_route_table_ids() -> None:
    """``etcd-resize vpc`` of release 0.4 printed none for a second stack."""
    vpc = Vpc(members={B})
    vpc.deploy(A)
    vpc.delete(A)
    assert vpc.reaches("rtb-1")
    vpc.deploy(A)
    vpc.members.clear()
    vpc.delete(A)
    assert not vpc.endpoints


def test_endpoint_that_somebody_else_created_is_used_and_never_changed() -> None:
    vpc = Vpc()
    vpc.add(Name="mine")
    before = dict(vpc.endpoints)
    vpc.deploy(A)
    assert vpc.endpoints == before
    vpc.delete(A)
    assert vpc.endpoints == before


def test_route_table_that_somebody_added_by_hand_keeps_its_endpoint() -> None:
    vpc = Vpc()
    vpc.deploy(A)
    (name,) = vpc.endpoints
    vpc.endpoints[name] = replace(vpc.endpoints[name], tables=TABLE | OTHER)
    vpc.delete(A)
    assert vpc.endpoints == {name: Endpoint(name, OTHER)}


def test_endpoint_that_release_0_4_left_is_adopted_by_the_next_stack_of_that_name() -> None:
    vpc = Vpc()
    name = vpc.add(stack=f"{ARN}/etcd/earlier")
    vpc.deploy(A)
    assert [*vpc.endpoints] == [name]
    vpc.delete(A)
    assert not vpc.endpoints


def test_endpoint_of_another_living_stack_is_not_adopted() -> None:
    vpc = Vpc()
    name = vpc.add(stack=B)
    vpc.deploy(A)
    vpc.delete(A)
    assert [*vpc.endpoints] == [name]


@pytest.mark.parametrize("retained", [False, True])
def test_update_from_an_earlier_release_replaces_the_endpoint_that_cloudformation_may_delete(
    *, retained: bool
) -> None:
    vpc = Vpc(members={A})
    old = vpc.add(TABLE | OTHER, stack=A)
    vpc.policies[old] = "only our buckets"
    vpc.deploy(A)
    if not retained:  # releases 0.2 and 0.3 have no DeletionPolicy
        del vpc.endpoints[old]
    assert vpc.reaches("rtb-1")
    assert vpc.reaches("rtb-2"), "which somebody has added by hand"
    assert vpc.policies["vpce-2"] == "only our buckets"
    vpc.endpoints["vpce-2"] = replace(vpc.endpoints["vpce-2"], tables=TABLE)
    vpc.delete(A)
    assert not vpc.endpoints


def test_rollback_to_an_earlier_release_gives_its_endpoint_the_route_tables_back() -> None:
    vpc = Vpc(members={A})
    old = vpc.add(stack=A)
    before = dict(vpc.endpoints)
    vpc.deploy(A)
    vpc.release(A)
    assert vpc.endpoints == before
    vpc.deploy(A)
    assert vpc.endpoints[old].tables == frozenset()


def test_more_route_tables_than_a_tag_can_name_are_served() -> None:
    """The endpoint then stays, as if somebody had added the others by hand."""
    vpc = Vpc()
    tables = frozenset(f"rtb-{number:017x}" for number in range(20))
    vpc.deploy(A, tables)
    (endpoint,) = vpc.endpoints.values()
    assert len(endpoint.tags[TABLES]) <= 256
    assert USER + "etcd" in endpoint.tags
    vpc.delete(A)
    assert len(vpc.endpoints) == 1
