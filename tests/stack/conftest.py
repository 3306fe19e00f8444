"""Fixtures of the stack tests: playgrounds, and stacks that the real `sam` deploys there."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from playground.client.local import Playground
from playground.load.world import World
from playground.machines import network
from tests.support import containers
from tests.support.addresses import STACKS, STACKS_CONTAINERS, free_port
from tests.support.etcd import program


@pytest.fixture(scope="session")
def playground(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Playground]:
    """One playground for all tests, with one etcd. Each test gives its stacks other names.

    With MACHINES=container, its machines boot Debian 13.
    """
    if os.environ.get("MACHINES") == "container":
        yield request.getfixturevalue("playground_containers")
        return
    folder = tmp_path_factory.mktemp("playground")
    with Playground(folder, network=STACKS, port=free_port(), etcd=program()) as running:
        running.build()
        running.package()
        yield running


@pytest.fixture(scope="session")
def playground_containers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Playground]:
    """A playground whose machines boot Debian 13, or Debian 12 if this is their image."""
    containers.require()
    folder = tmp_path_factory.mktemp("containers")
    with Playground(
        folder, kind="container", network=STACKS_CONTAINERS, port=free_port(), by_image=True
    ) as playground:
        playground.build()
        playground.package()
        yield playground
    assert containers.remains(network.name_of(folder)) == []


@pytest.fixture
def new_world() -> Iterator[Callable[[Playground, str], World]]:
    """Prepare a stack of this name. It is deleted after the test, even if the test fails."""
    with ExitStack() as ending:

        def make(playground: Playground, stack: str) -> World:
            world = World(playground, stack)
            ending.callback(world.end)
            return world

        yield make


@pytest.fixture
def without_endpoint(playground: Playground) -> Iterator[None]:
    """The VPC of a new account. Later tests get their S3 endpoint back."""
    playground.remove_endpoint()
    yield
    playground.remove_endpoint()
    playground.client("ec2").create_vpc_endpoint(
        VpcId=playground.vpc_id,
        ServiceName="com.amazonaws.us-east-1.s3",
        RouteTableIds=[playground.route_table],
    )
