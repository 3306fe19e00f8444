"""Test that a cluster cannot be renamed, and that functions can be invoked by their names from release 0.2."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from playground.client.account import PlaygroundError
from playground.client.local import Playground
from playground.load.world import World

pytestmark = [pytest.mark.ci, pytest.mark.stack, pytest.mark.timeout(400)]


@pytest.fixture(scope="module")
def world(playground: Playground) -> Iterator[World]:
    """Create one cluster for all tests in this module, because none of them changes it."""
    world = World(playground, "named")
    world.resize(1)
    yield world
    world.tear_down()


def test_renaming_the_cluster_is_refused_and_rolled_back(world: World) -> None:
    """The KMS key's policy must let CloudFormation change the key's description, including during the rollback."""
    before = world.fingerprint_machines()
    refused = world.deploy(1, ClusterName="other")
    assert refused.reason == "ClusterName cannot be changed: set it to named again"
    assert refused.status == "UPDATE_ROLLBACK_COMPLETE"
    assert world.fingerprint_machines() == before


def test_functions_can_be_invoked_by_their_names_from_release_0_2(
    playground: Playground, world: World
) -> None:
    invoke = ("sam", "remote", "invoke", "ClusterHealth", "--stack-name", world.stack)
    output = playground.run_command(*invoke, timeout=120).stdout
    now = playground.invoke_function(world.stack, "Watch/ClusterHealth")
    assert json.loads(output[output.index("{") :]).keys() == now.keys()
    assert playground.get_physical_ids(world.stack)["ClusterMaintenance"] == "named-maintenance"
    assert playground.invoke_function(world.stack, "ClusterMaintenance", {"action": "snapshot"})
    failures = []
    for function in ("ClusterMaintenance", "Watch/ClusterMaintenance"):
        with pytest.raises(PlaygroundError) as caught:
            playground.invoke_function(world.stack, function, {"action": "dance"})
        failures.append(str(caught.value).partition("failed: ")[2])
    assert failures[0] == failures[1] != ""
