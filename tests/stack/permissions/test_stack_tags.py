"""Test that the service roles let CloudFormation pass a stack's tags on to its nested stacks."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_resize.aws import format_tags, parse_tags
from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_shell import DocShell

pytestmark = [pytest.mark.long, pytest.mark.stack]


@pytest.fixture(params=["", "tagged"], ids=["shared", "prefix"])
def world(playground: Playground, request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[World]:
    """Create one of the two service roles, and prepare a stack that will use it."""
    world = World(playground, f"{request.param or 'labelled'}-etcd")
    shell = DocShell(world, tmp_path / "administrator")
    role_command = (
        f"etcd-resize role --prefix {request.param}" if request.param else "etcd-resize role --whole-account"
    )
    shell.run_commands([role_command])

    yield world

    world.tear_down()
    shell.run_commands([f"{role_command} --delete"])


def read_tags_of_nested_stacks(world: World) -> list[dict[str, str]]:
    physical_ids = world.playground.get_physical_ids(world.stack)
    return [
        parse_tags(world.playground.describe_stack(physical_ids[name]) or {}) for name in ("Member1", "Watch")
    ]


def test_tag_is_deployed_changed_and_removed(world: World, tmp_path: Path) -> None:
    shell = DocShell(world, tmp_path / "desk")

    shell.deploy(["etcd-resize deploy ClusterSize=1 … --tag team=orders --tag stage=test"])
    assert "role/etcd-resize" in (world.playground.describe_stack(world.stack) or {})["RoleARN"]
    assert read_tags_of_nested_stacks(world) == [{"team": "orders", "stage": "test"}] * 2
    machines = world.fingerprint_machines()

    shell.deploy(["etcd-resize deploy --tag team=billing"])
    assert read_tags_of_nested_stacks(world) == [{"team": "billing", "stage": "test"}] * 2

    world.playground.start_stack_update(world.stack, {}, Tags=format_tags({"stage": "test"}))
    assert world.wait_for_stack_operation() == "UPDATE_COMPLETE"
    assert read_tags_of_nested_stacks(world) == [{"stage": "test"}] * 2
    assert world.fingerprint_machines() == machines
