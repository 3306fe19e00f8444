"""Test that the advice for a launch which EC2 has refused leads to a successful update."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_resize.aws import parse_tags
from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell

pytestmark = [pytest.mark.long, pytest.mark.stack]


def find_advised_command(shell: DocShell, pattern: str) -> str:
    output = shell.run_commands(["etcd-resize why"])
    match = re.search(pattern, output)
    assert match, output
    return match[0]


def test_growth_succeeds_in_the_subnets_that_have_the_instance_type(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "unoffered")
    world.resize(1)
    shell = DocShell(world, tmp_path)

    with world.inject_fault("not-offered", "m7g.large us-east-1b"):
        assert world.deploy(3, InstanceType="m7g.large").status == "UPDATE_ROLLBACK_COMPLETE"

        command = find_advised_command(shell, r"etcd-resize --stack \S+ vpc --instance-type TYPE")
        printed = shell.run_commands([f"{command} 2>/dev/null"], {"TYPE": "m7g.large"})
        world.resize(3, **dict(word.split("=", 1) for word in printed.split()))

    world.wait_for_healthy_voters(3)


def test_growth_succeeds_without_the_tag_that_the_instance_metadata_forbids(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    world = new_world(playground, "metadata")
    shell = DocShell(world, tmp_path)
    world.resize(1)

    samconfig = shell.folder / "samconfig.toml"
    vpc = playground.get_required_parameters()["VpcId"]
    with samconfig.open("a", encoding="utf-8") as file:
        file.write(f'parameter_overrides = ["ClusterSize=1", "VpcId={vpc}"]\n')
    shell.deploy(["etcd-resize deploy --tag 'Cost Center=42'"])
    assert "Cost Center" in samconfig.read_text(encoding="utf-8")

    with world.inject_fault("metadata-tags", "enabled"):
        assert world.deploy(2).status == "UPDATE_ROLLBACK_COMPLETE"

        command = find_advised_command(shell, r"etcd-resize --stack \S+ deploy --tag \S+")
        shell.deploy([command], {"KEY": "Cost Center"})
        assert parse_tags(playground.describe_stack(world.stack) or {}) == {}

        shell.deploy(["sed -i s/ClusterSize=1/ClusterSize=2/ samconfig.toml", "sam deploy"])

    assert parse_tags(playground.describe_stack(world.stack) or {}) == {}
    world.wait_for_healthy_voters(2)
