"""Clients with the configuration of docs/clients.md find the cluster, also after each change of its members."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Protocol

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.clients import (
    BUNDLE,
    BY_NAME,
    BY_SRV,
    ETCDCTL,
    GO,
    PYTHON,
    PYTHON_WRITES,
    Program,
    in_go,
    program,
)
from tests.support.desk import Desk
from tests.support.patroni import Primary, Settings

pytestmark = [pytest.mark.stack, pytest.mark.timeout(600)]


class Client(Protocol):
    """A program that needs the cluster all the time."""

    def start(self) -> None:
        """Start it, and wait until it has found the cluster."""

    def restart(self) -> None:
        """Kill it, and start it again with the same configuration."""

    def assert_unharmed(self) -> None:
        """Nothing has failed since its first start, and it goes on."""

    def end(self) -> None:
        """End it."""


@pytest.mark.ci
def test_clients_that_were_told_once_go_on_while_the_cluster_grows_is_replaced_and_shrinks(
    playground: Playground,
    new_world: Callable[[Playground, str], World],
    addresses: list[str],
    tmp_path: Path,
) -> None:
    if not playground.in_vpc:
        pytest.skip("a name server needs port 53, and so root")
    bundle = str(tmp_path / "etcd-client")

    def put_in(text: str) -> str:
        return text.replace(BUNDLE, bundle)

    by_srv, by_name = (
        Primary(Settings(name, put_in(etcd), in_vpc=playground.in_vpc), tmp_path / name, address)
        for name, etcd, address in (("by-srv", BY_SRV, addresses[0]), ("by-name", BY_NAME, addresses[1]))
    )
    go, python = in_go(tmp_path / "go", put_in(GO)), tmp_path / "client.py"
    python.write_text(put_in(PYTHON) + PYTHON_WRITES, encoding="utf-8")
    world = new_world(playground, "etcd")  # as on the page
    world.resize(1)
    desk = Desk(world, tmp_path)
    desk.type([playground.outputs("etcd")["ClientBundleCommand"]])
    clients: Sequence[Client] = (
        by_srv,
        by_name,
        Program(tmp_path / "go.log", [*playground.in_vpc, go]),
        Program(tmp_path / "python.log", [*playground.in_vpc, program("python"), python]),
    )
    with ExitStack() as ending:
        for client in clients:
            ending.callback(client.end)
            client.start()

        def look(*, restart: bool = False) -> None:
            for client in clients:
                client.assert_unharmed()
                if restart:
                    client.restart()
                    client.assert_unharmed()
            assert desk.type(ETCDCTL, {BUNDLE: bundle}).count(", started, ") == len(world.machines)

        world.resize(3)
        world.resize(3, Members="green")
        look(restart=True)
        fall_silent = playground.cut_off if playground.kind == "container" else playground.pause
        fall_silent(world.machines[0])  # as when an instance dies: connections stay, but it does not answer
        world.resize(3, Replace1="green")
        look()
        world.resize(1)
        look(restart=True)
