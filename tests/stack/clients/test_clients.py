"""Test that clients configured as in docs/guides/clients.md find the cluster after each membership change."""

from __future__ import annotations

import json
import secrets
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Protocol

import pytest

from playground.client.local import Playground
from playground.load.world import World
from tests.support.checkout.doc_pages import read_command_blocks, read_patroni_samples
from tests.support.checkout.doc_shell import DocShell
from tests.support.patroni.servers import Primary, Settings
from tests.support.processes.clients import (
    DOCUMENTED_BUNDLE_FOLDER,
    GO,
    JAVA,
    NODE,
    PYTHON,
    PYTHON_WRITER_SOURCE,
    ClientProgram,
    build_go_client,
    build_java_client,
    build_node_client,
    require_client_program,
)

pytestmark = [pytest.mark.long, pytest.mark.stack]


@pytest.fixture(autouse=True)
def _with_a_name_server(playground: Playground) -> None:
    if not playground.in_vpc_prefix:
        pytest.skip("a name server needs port 53, and so root")


class Client(Protocol):
    """A program that needs the cluster continuously."""

    def start(self) -> None:
        """Start the program, and wait until it has found the cluster."""

    def restart(self) -> None:
        """Kill the program, and start it again with the same configuration."""

    def assert_still_writing(self) -> None:
        """Assert that nothing has failed since the first start, and that the program still works."""

    def tear_down(self) -> None:
        """Stop the program."""


def change_cluster_and_check_clients(world: World, desk: DocShell, clients: Sequence[Client]) -> None:
    """Grow a cluster of one member, replace its members, and shrink it. Assert that the clients keep working."""
    (etcdctl_commands,) = read_command_blocks("docs/guides/clients.md")["etcdctl"]
    playground, bundle = world.playground, str(desk.folder / "etcd-client")

    def assert_clients_work(*, restart: bool = False) -> None:
        for client in clients:
            client.assert_still_writing()
            if restart:
                client.restart()
                client.assert_still_writing()
        members = desk.run_commands(etcdctl_commands, {DOCUMENTED_BUNDLE_FOLDER: bundle})
        assert members.count(", started, ") == len(world.machines)

    world.resize(3)
    world.resize(3, Members="green")
    assert_clients_work(restart=True)
    make_unresponsive = playground.cut_off if playground.kind == "container" else playground.pause
    make_unresponsive(world.machines[0])  # As when an instance dies, the connections stay open.
    world.resize(3, Replace1="green")
    assert_clients_work()
    world.resize(1)
    assert_clients_work(restart=True)


def test_clients_need_no_reconfiguration_when_the_cluster_grows_is_replaced_and_shrinks(
    playground: Playground,
    new_world: Callable[[Playground, str], World],
    addresses: list[str],
    tmp_path: Path,
) -> None:
    bundle = str(tmp_path / "etcd-client")

    def fill_placeholders(text: str) -> str:
        return text.replace(DOCUMENTED_BUNDLE_FOLDER, bundle)

    by_srv, by_name = (
        Primary(
            Settings(name, fill_placeholders(etcd), in_vpc=playground.in_vpc_prefix), tmp_path / name, address
        )
        for name, etcd, address in (
            ("by-srv", read_patroni_samples().by_srv, addresses[0]),
            ("by-name", read_patroni_samples().by_name, addresses[1]),
        )
    )
    go, python = build_go_client(tmp_path / "go", fill_placeholders(GO)), tmp_path / "client.py"
    python.write_text(fill_placeholders(PYTHON) + PYTHON_WRITER_SOURCE, encoding="utf-8")
    world = new_world(playground, "etcd")  # The page uses this stack name.
    world.resize(1)
    desk = DocShell(world, tmp_path)
    desk.run_commands([playground.get_outputs("etcd")["ClientBundleCommand"]])
    clients: Sequence[Client] = (
        by_srv,
        by_name,
        ClientProgram(tmp_path / "go.log", [*playground.in_vpc_prefix, go]),
        ClientProgram(
            tmp_path / "python.log", [*playground.in_vpc_prefix, require_client_program("python"), python]
        ),
    )
    with ExitStack() as cleanup:
        for client in clients:
            cleanup.callback(client.tear_down)
            client.start()
        change_cluster_and_check_clients(world, desk, clients)


def test_java_and_node_examples_follow_the_cluster_and_log_in(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    bundle = str(tmp_path / "etcd-client")
    commands = {
        "java": build_java_client(tmp_path, JAVA.replace(DOCUMENTED_BUNDLE_FOLDER, bundle)),
        "node": build_node_client(tmp_path, NODE.replace(DOCUMENTED_BUNDLE_FOLDER, bundle)),
    }
    world = new_world(playground, "etcd")  # The page uses this stack name.
    world.resize(1)
    desk = DocShell(world, tmp_path)
    desk.run_commands([playground.get_outputs("etcd")["ClientBundleCommand"]])
    clients = [
        ClientProgram(tmp_path / f"{name}.log", [*playground.in_vpc_prefix, *command])
        for name, command in commands.items()
    ]
    with ExitStack() as cleanup:
        for client in clients:
            cleanup.callback(client.tear_down)
            client.start()
        change_cluster_and_check_clients(world, desk, clients)
        user = {"action": "add-user", "user": "app", "prefix": "/app/", "password": secrets.token_hex(24)}
        for event in (user, {"action": "enable-auth"}):
            playground.invoke_function("etcd", "Watch/ClusterMaintenance", event)
        for client in clients:
            client.restart(ETCD_USER="app", ETCD_PASSWORD=user["password"])


def test_node_example_retries_a_write_after_all_its_endpoints_have_failed(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    """The package's own retries follow each other without a pause, so they do not outlast a short failure."""
    bundle, fault_file = str(tmp_path / "etcd-client"), playground.control_dir / "company-dns"
    end_fault_soon = f'setTimeout(() => require("node:fs").rmSync({json.dumps(str(fault_file))}), 900);'
    command = build_node_client(tmp_path, NODE.replace(DOCUMENTED_BUNDLE_FOLDER, bundle) + end_fault_soon)
    world = new_world(playground, "etcd")  # The page uses this stack name.
    world.resize(1)
    DocShell(world, tmp_path).run_commands(
        ["umask 022", playground.get_outputs("etcd")["ClientBundleCommand"]]
    )
    assert (tmp_path / "etcd-client" / "client-key.pem").stat().st_mode & 0o777 == 0o600
    client = ClientProgram(tmp_path / "node.log", [*playground.in_vpc_prefix, *command])
    with ExitStack() as cleanup, world.inject_fault(fault_file.name, "on"):
        cleanup.callback(client.tear_down)
        client.start()
        client.assert_still_writing()
