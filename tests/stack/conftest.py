"""Provide playgrounds for the stack tests, and stacks that the real `sam` deploys into them."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from playground.client.local import Playground
from playground.load.world import World
from playground.machines import network
from tests.support.checkout.shared_build import install_shared_build
from tests.support.machines import containers
from tests.support.processes.addresses import (
    COMMAND_NETWORK,
    STACKS_CONTAINERS_NETWORK,
    STACKS_NETWORK,
    find_free_port,
)
from tests.support.processes.etcd import require_etcd


@pytest.fixture(scope="session")
def playground(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Playground]:
    """Start one playground with one etcd version for all tests. Each test uses its own stack names.

    With MACHINES=container, the playground's machines boot Debian 13.
    """
    if os.environ.get("MACHINES") == "container":
        yield request.getfixturevalue("playground_containers")
        return
    folder = tmp_path_factory.mktemp("playground")
    with Playground(folder, network=STACKS_NETWORK, port=find_free_port(), etcd=require_etcd()) as running:
        install_shared_build(running, tmp_path_factory)
        running.package()
        yield running


@pytest.fixture(scope="session")
def playground_containers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Playground]:
    """Start a playground whose machines boot Debian 13, or Debian 12 if their image says so."""
    containers.require_containers()
    folder = tmp_path_factory.mktemp("containers")
    with Playground(
        folder, kind="container", network=STACKS_CONTAINERS_NETWORK, port=find_free_port(), by_image=True
    ) as playground:
        install_shared_build(playground, tmp_path_factory)
        playground.package()
        yield playground
    assert containers.find_leftovers(network.derive_network_name(folder)) == []


@pytest.fixture(scope="module")
def empty_account(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Playground]:
    """Start a playground for one module, without the roles and stacks that other tests leave."""
    folder = tmp_path_factory.mktemp("account")
    with Playground(folder, network=COMMAND_NETWORK, port=find_free_port(), etcd=require_etcd()) as running:
        install_shared_build(running, tmp_path_factory)
        running.package()
        yield running


@pytest.fixture
def new_world() -> Iterator[Callable[[Playground, str], World]]:
    """Yield a function that prepares a named stack. The stack is deleted after the test, even if it fails."""
    with ExitStack() as cleanup:

        def make(playground: Playground, stack: str) -> World:
            world = World(playground, stack)
            cleanup.callback(world.tear_down)
            return world

        yield make


@pytest.fixture
def without_endpoint(playground: Playground) -> Iterator[None]:
    """Remove the VPC's S3 endpoint, as in a new account, and recreate it after the test."""
    playground.delete_s3_endpoint()
    yield
    _recreate_s3_endpoint(playground)


@pytest.fixture
def with_endpoint(playground: Playground) -> None:
    """Give the VPC an S3 endpoint, which an earlier test may have removed. A stack then creates none."""
    _recreate_s3_endpoint(playground)


def _recreate_s3_endpoint(playground: Playground) -> None:
    playground.delete_s3_endpoint()
    playground.client("ec2").create_vpc_endpoint(
        VpcId=playground.vpc_id,
        ServiceName="com.amazonaws.us-east-1.s3",
        RouteTableIds=[playground.route_table_id],
    )
