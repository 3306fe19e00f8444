"""Test a cluster in the VPC that network.yaml creates, using the parameters that the network stack outputs."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from playground.client.local import Playground
from playground.host.tools import ROOT
from playground.load.world import World

pytestmark = [pytest.mark.long, pytest.mark.stack, pytest.mark.timeout(300)]


def assert_another_vpc_is_refused(world: World, vpc: str) -> None:
    """Deploy the default VPC with sam, and check that nothing was replaced or moved before the refusal."""
    playground, seen = world.playground, len(world.journal_records)
    default = {name: playground.get_required_parameters()[name] for name in ("VpcId", "SubnetIds")}
    refused = world.deploy(1, **default)
    assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
    assert refused.reason.startswith("VpcId cannot be changed")
    assert f"set VpcId={vpc} " in refused.reason
    touched = {record["logical"] for record in world.journal_records[seen:] if record["kind"] == "resource"}
    assert not touched & {"ProviderSecurityGroup", "MemberSecurityGroup", "Inside", "Member1"}


def test_a_cluster_runs_in_a_vpc_of_network_yaml(
    playground: Playground, new_world: Callable[[Playground, str], World]
) -> None:
    deployment = playground.deploy("network", {}, template=ROOT / "network.yaml")
    assert deployment.ok, deployment.reason
    printed = dict(
        assignment.split("=") for assignment in playground.get_outputs("network")["Parameters"].split()
    )
    world = new_world(playground, "apart")
    world.resize(1, **printed)
    assert_another_vpc_is_refused(world, printed["VpcId"])
    world.resize(2)
    world.delete()
    assert playground.delete_stack("network").ok
