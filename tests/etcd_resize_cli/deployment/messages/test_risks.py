"""Test which changes of a stack's parameters are announced."""

from __future__ import annotations

import pytest

from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize.model.identity import DesiredMember, Identity
from etcd_resize.model.records import ManagedMember, State
from etcd_resize.model.replacement import AutomaticReplacement
from etcd_resize.model.specs import ADVERTISED_NAME
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.deployment.messages.risks import (
    describe_discovery_risk,
    describe_risks,
    describe_type_risk,
    replaces_all_members,
)


@pytest.mark.parametrize(
    ("size", "requested", "risk"),
    [
        ("3", {"ClusterSize": "1"}, "no redundancy"),
        ("5", {"ClusterSize": "2"}, "no redundancy"),
        ("2", {"ClusterSize": "1"}, "no redundancy"),
        ("3", {"EtcdVersion": " v3.7.4#sha256=ab"}, "from etcd 3.6 to 3.7"),
        ("5", {"ClusterSize": "3"}, ""),
        ("1", {"ClusterSize": "2"}, ""),
        ("1", {"ClusterSize": "1", "VolumeSize": "40"}, ""),
        ("3", {"ClusterSize": "one"}, ""),
        ("3", {"EtcdVersion": "3.6.18"}, ""),
        ("3", {"EtcdVersion": "distribution"}, ""),
    ],
)
def test_lost_redundancy_and_a_new_minor_version_are_risks(
    size: str, requested: dict[str, str], risk: str
) -> None:
    stack = Stack("etcd", "", "", {"ClusterSize": size, "EtcdVersion": ""}, {"EtcdVersion": "3.6.17"})
    assert [risk in text for text in describe_risks(stack, requested)] == [True] * bool(risk)


IN_USERS_ZONE = {"Domain": "etcd.internal", "HostedZoneId": "Z1"}


@pytest.mark.parametrize(
    ("before", "requested", "risk"),
    [
        ({}, {"Domain": "other.internal"}, "old names in etcd.internal stop resolving"),
        ({}, {"Domain": "off"}, "old names in etcd.internal stop resolving"),
        (IN_USERS_ZONE, {"Domain": "other.internal", "HostedZoneId": ""}, "old names in etcd.internal"),
        ({}, IN_USERS_ZONE, "etcd.internal will not resolve while"),
        (IN_USERS_ZONE, {"HostedZoneId": ""}, "etcd.internal will not resolve while"),
        (IN_USERS_ZONE, {"HostedZoneId": "Z2"}, ""),
        ({}, {"Domain": "Etcd.Internal."}, ""),
        ({"Domain": "off"}, IN_USERS_ZONE, ""),
    ],
)
def test_ending_or_interrupting_the_names_is_a_risk(
    before: dict[str, str], requested: dict[str, str], risk: str
) -> None:
    stack = Stack("etcd", "", "", {"Domain": "", "HostedZoneId": "", **before}, {})
    assert [risk in text for text in describe_risks(stack, requested)] == [True] * bool(risk)


NAMED_STACK = Stack("etcd", "", "", {"ClusterSize": "2", "Domain": ""}, {"Domain": "etcd.internal"})


def build_state(*advertised_names: str | None, endpoints: str = "") -> State:
    """Build a state with one member for each name. None stands for a stored member without settings."""
    members = tuple(
        ManagedMember(
            DesiredMember(Identity("etcd", f"etcd-{number}", f"10.0.0.{number}"), f"i-{number}"),
            settings=() if name is None else ((ADVERTISED_NAME, name),),
        )
        for number, name in enumerate(advertised_names, 1)
    )
    return State(members=members, response=(("Endpoints", endpoints),))


@pytest.mark.parametrize(
    ("requested", "expected"),
    [
        ({"Members": "green"}, True),
        ({"AutomaticReplacement": str(AutomaticReplacement(1, ()))}, True),
        ({"Replace1": "green", "ClusterSize": "1"}, True),
        ({"Members": "green", "ClusterSize": "5"}, True),
        ({"Replace1": "green"}, False),
        ({"ClusterSize": "1"}, False),
        ({"ClusterSize": "one"}, False),
    ],
)
def test_an_update_replaces_all_members_if_none_stays(requested: dict[str, str], *, expected: bool) -> None:
    assert replaces_all_members(NAMED_STACK, requested) == expected


@pytest.mark.parametrize(
    ("state", "requested", "warning"),
    [
        (build_state(None, None), {}, "members advertise no"),
        (build_state("old.internal", ""), {}, "members advertise no"),
        (build_state("etcd.internal"), {"Domain": "off"}, "members advertise no"),
        (None, {}, "members may advertise no"),
        (build_state(None, "etcd.internal"), {"Domain": ""}, ""),
        (build_state(None, endpoints="http://10.9.0.1:2379"), {}, ""),
    ],
)
def test_a_replacement_of_all_members_is_a_risk_unless_an_advertised_url_stays(
    state: State | None, requested: dict[str, str], warning: str
) -> None:
    descriptions = describe_discovery_risk(NAMED_STACK, requested, state)
    assert [warning in text for text in descriptions] == [True] * bool(warning)


@pytest.mark.parametrize(("host", "is_risk"), [("10.0.0.1", True), ("etcd.internal", False)])
def test_an_advertised_name_that_does_not_resolve_is_no_protection(host: str, *, is_risk: bool) -> None:
    stack = Stack("etcd", "", "", NAMED_STACK.parameters, {"ClientEndpoints": f"https://{host}:2379"})
    descriptions = describe_discovery_risk(stack, {}, build_state("etcd.internal"))
    assert ["like Vault" in text for text in descriptions] == [True] * is_risk


@pytest.mark.parametrize(
    ("launch_type", "requested", "is_announced"),
    [
        ("t4g.small", {"Replace2": "green"}, True),
        ("t4g.small", {"Members": "green", "InstanceType": "t4g.large"}, True),
        (None, {"Replace2": "green"}, True),
        ("t4g.small", {"Replace2": "green", "InstanceType": "r7g.xlarge"}, False),
        ("t4g.small", {"Replace1": "green"}, False),
        ("t4g.small", {"Members": "green", "ClusterSize": "1"}, False),
        ("r7g.xlarge", {"Replace2": "green"}, False),
    ],
    ids=[
        "replaced",
        "third type",
        "unreadable state",
        "kept",
        "other member",
        "removed",
        "earlier parameter",
    ],
)
def test_replacement_announces_that_it_undoes_a_changed_type(
    launch_type: str | None, requested: dict[str, str], *, is_announced: bool
) -> None:
    stack = Stack("etcd", "", "", {"ClusterSize": "2", "InstanceType": "t4g.small"}, {})
    desired = DesiredMember.parse("etcd-2@10.0.0.2/i-2")
    assert desired
    managed = ManagedMember(desired, settings=(("InstanceType", launch_type or ""),))
    instance = MemberInstance("etcd-2", "10.0.0.2", "i-2", "running", instance_type="r7g.xlarge")
    risks = describe_type_risk(
        stack, requested, State(members=(managed,)) if launch_type else None, [instance]
    )
    assert ["InstanceType=r7g.xlarge" in risk for risk in risks] == [True] * is_announced
