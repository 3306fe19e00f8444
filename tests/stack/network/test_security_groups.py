"""Test a cluster on container machines while the stack's security groups filter its traffic."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

import pytest

from playground.client.account import CAPABILITIES, PACKAGES_BUCKET
from playground.client.local import Playground
from playground.host import tools
from playground.load.world import World
from playground.load.writer import WriterTiming
from tests.support.checkout.doc_shell import DocShell
from tests.support.processes.etcd import require_etcd
from tests.support.processes.prometheus import build_instance_labels, run_prometheus
from tests.support.stacks.filtered_vpc import FilteredVpc, create_filtered_vpc
from tests.support.stacks.resize_steps import (
    create_and_verify,
    delete_and_verify,
    grow_and_verify,
    shrink_and_verify,
)
from tests.support.stacks.security_groups import follow_advice, revoke_rules

pytestmark = pytest.mark.stack

OPEN_PORTS: dict[str, set[int]] = {
    "ClientCidr": {2379},
    "Client": {2379},
    "Prometheus": {2381},
    "Existing": {2379, 2380},
    "Member": {2379, 2380},
    "Unrelated": set(),
}
"""The ports of a member that each source can reach. None of them reaches the agent, at port 2378."""
INLINE_RULE_SOURCES = ("Function", "ClientCidr", "Client", "Prometheus", "Existing")
"""The sources of the inline rules of the members' security group, in the template's order."""
GROUP_BY_SOURCE = {"Function": "ProviderSecurityGroup", "Member": "MemberSecurityGroup"}


@pytest.mark.ci
def test_cluster_is_created_resized_restored_and_monitored_behind_its_security_groups(
    playground_containers: Playground, tmp_path: Path
) -> None:
    require_etcd(version := tools.SUPPORTED_ETCD_VERSIONS[-1])
    with create_filtered_vpc(playground_containers, "main") as vpc:
        world, desk = vpc.world, DocShell(vpc.world, tmp_path / "desk")
        create_and_verify(world, version, **vpc.parameters)
        first = world.fingerprint_machines()
        etcdctl = shlex.join([*vpc.build_command_prefix("Client"), "etcdctl"])
        desk.run_and_keep_environment(['eval "$(etcd-resize connect)"', f"{etcdctl} put key saved"])
        snapshot = desk.run_commands(["etcd-resize snapshot"]).strip()
        with world.write_in_background_and_verify(timing=WriterTiming()) as growth:
            grow_and_verify(world, desk, version, first)

        with run_prometheus(
            world,
            tmp_path / "prometheus",
            vpc.addresses["Prometheus"],
            f"https://{playground_containers.gateway_address}:{playground_containers.port}",
            vpc.build_command_prefix("Prometheus"),
        ) as prometheus:
            assert vpc.find_open_ports() == OPEN_PORTS
            assert "ready to serve client requests" in desk.run_commands(["etcd-resize logs main-2"])
            delete_function_rule_and_follow_advice(
                world, DocShell(world, tmp_path / "on-call").use_policy("on-call")
            )
            prometheus.wait_for_instances("etcd_server_has_leader == 1", build_instance_labels(world))

        desk.run_commands([f"{etcdctl} put key changed", f"etcd-resize restore {snapshot} --yes"])
        assert desk.run_commands([f"{etcdctl} get key --print-value-only"]) == "saved\n"
        world.wait_for_healthy_voters(3)
        with world.write_in_background_and_verify(timing=WriterTiming()) as shrinking:
            shrink_and_verify(world, first)
        assert len(growth.ledger.acked_numbers) + len(shrinking.ledger.acked_numbers) > 1000
        delete_and_verify(world, desk)


def force_new_connections(world: World) -> AbstractContextManager[None]:
    """Give the proxy function a cold start for each call, because its open connections outlive their rule."""
    return world.inject_fault("cold", f"{world.stack}-etcd-inside")


def delete_function_rule_and_follow_advice(world: World, desk: DocShell) -> None:
    revoke_rules(world, "MemberSecurityGroup", "ingress", port=2378)
    with force_new_connections(world):
        printed = desk.run_commands(["! etcd-resize status"])
    assert printed.startswith("It is unknown whether"), printed
    assert "has no rule for inbound TCP 2378-2379 from sg-" in printed
    assert "has no rule" not in follow_advice(desk, printed)


@pytest.fixture(scope="module")
def pair(playground_containers: Playground) -> Iterator[FilteredVpc]:
    """Yield a cluster of two members that has every rule of the template."""
    with create_filtered_vpc(playground_containers, "filtered") as vpc:
        vpc.world.resize(2, **vpc.parameters)
        update_template(vpc.world, read_reversible_template(playground_containers))
        yield vpc


def read_reversible_template(playground: Playground) -> Any:
    """Return the packaged template with explicit outbound rules, because no update brings the default ones back."""
    template = json.loads((playground.directory / "packaged.json").read_text(encoding="utf-8"))
    for group in GROUP_BY_SOURCE.values():
        default_rule = {"IpProtocol": "-1", "CidrIp": "0.0.0.0/0"}
        template["Resources"][group]["Properties"].setdefault("SecurityGroupEgress", [default_rule])
    return template


def update_template(world: World, template: object) -> None:
    """Update the stack with another template, and keep its parameters."""
    playground = world.playground
    playground.client("s3").put_object(Bucket=PACKAGES_BUCKET, Key="changed.json", Body=json.dumps(template))
    playground.client("cloudformation").update_stack(
        StackName=world.stack,
        TemplateURL=f"{playground.endpoint}/{PACKAGES_BUCKET}/changed.json",
        Capabilities=list(CAPABILITIES),
        Parameters=[
            {"ParameterKey": name, "UsePreviousValue": True}
            for name in playground.get_stack_parameters(world.stack)
        ],
    )
    assert world.wait_for_stack_operation() == "UPDATE_COMPLETE", world.failure_reason


@pytest.mark.long
@pytest.mark.parametrize(
    ("direction", "source"),
    [
        *(("ingress", source) for source in (*INLINE_RULE_SOURCES, "Member")),
        *(("egress", source) for source in GROUP_BY_SOURCE),
    ],
)
def test_removing_a_rule_from_the_template_blocks_exactly_its_source(
    pair: FilteredVpc, direction: str, source: str
) -> None:
    """The first test makes the same observations, so it fails without any one of these rules."""
    world, template = pair.world, read_reversible_template(pair.world.playground)
    resources = template["Resources"]
    inline_rules = resources["MemberSecurityGroup"]["Properties"]["SecurityGroupIngress"]
    assert len(inline_rules) == len(INLINE_RULE_SOURCES)
    if (
        direction == "egress"
    ):  # A template can only replace the default rule, so it needs one that matches nothing.
        resources[GROUP_BY_SOURCE[source]]["Properties"]["SecurityGroupEgress"][0]["CidrIp"] = "127.0.0.1/32"
    elif source == "Member":  # Other resources depend on this logical ID.
        resources["MembersReachMembers"]["Properties"] |= {"FromPort": 1, "ToPort": 1}
    else:
        del inline_rules[INLINE_RULE_SOURCES.index(source)]
    update_template(world, template)
    try:
        assert pair.find_open_ports() == {
            name: set() if name == source else ports for name, ports in OPEN_PORTS.items()
        }
        with force_new_connections(world):
            report = world.playground.invoke_function(world.stack, "Watch/ClusterHealth", {"action": "look"})
        assert bool(report["members"]) == (source != "Function")
    finally:
        update_template(world, read_reversible_template(world.playground))


@pytest.mark.long
def test_advice_of_status_restores_every_deleted_rule(pair: FilteredVpc, tmp_path: Path) -> None:
    world, desk = pair.world, DocShell(pair.world, tmp_path).use_policy("on-call")
    machines = world.fingerprint_machines()
    revoke_rules(world, "MemberSecurityGroup", "ingress")
    for group in GROUP_BY_SOURCE.values():
        revoke_rules(world, group, "egress")
    assert not any(pair.find_open_ports().values())
    printed = follow_advice(
        desk, desk.run_commands([f"! etcd-resize status --region {world.playground.region}"])
    )
    assert "works, but needs attention" in printed
    assert "(PrometheusSecurityGroupId)" in printed
    printed = follow_advice(desk, printed)
    assert "filtered works, but needs attention: 2 of 2" in printed, (
        "two members do not survive the loss of a zone"
    )
    assert ("has no rule" in printed, "Next:" in printed) == (False, False)
    assert (pair.find_open_ports(), world.fingerprint_machines()) == (OPEN_PORTS, machines)
