"""Test that real Patroni keeps its primaries during stack changes, and all rows when a snapshot is restored."""

from __future__ import annotations

import re
import signal
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TypeVar

import pytest
import yaml

from playground.client.local import Playground
from playground.host import tools
from playground.host.waiting import wait_until
from playground.load.world import World
from tests.support.clients import BY_NAME, DOCUMENTED_BUNDLE_FOLDER, RECOMMENDED
from tests.support.doc_pages import read_command_blocks
from tests.support.doc_shell import DocShell
from tests.support.etcd import require_etcd
from tests.support.patroni import FAST_LOOP_SETTINGS, PATRONI_VERSION_PARAMS, Node, Primary, Settings

pytestmark = [pytest.mark.stack, pytest.mark.timeout(1200)]

REMOVE_COMMANDS, LIST_COMMANDS = read_command_blocks("docs/patroni.md")["Restore a snapshot"]
N = TypeVar("N", bound=Node)
ROW_COUNT = "5000"
SHUTDOWN_SECONDS = 15
"""The time that a busy PostgreSQL needs to stop. Restoring a small etcd takes less time."""
COUNT_QUERY = "select count(*) from orders"


@dataclass
class PatroniStack:
    """The stack ``etcd`` of the documentation, and the resources that its Patroni nodes need."""

    world: World
    desk: DocShell
    addresses: list[str]
    cleanup: ExitStack

    def create(self, size: int, **parameters: str) -> None:
        self.world.resize(size, **parameters)
        self.desk.run_commands([self.world.playground.get_outputs("etcd")["ClientBundleCommand"]])

    def create_node(self, kind: type[N], name: str, scope: str, version: str, **dynamic: object) -> N:
        etcd = BY_NAME.replace(DOCUMENTED_BUNDLE_FOLDER, str(self.desk.folder / "etcd-client"))
        settings = Settings(scope, etcd, version, dynamic, self.world.playground.in_vpc_prefix)
        node = kind(settings, self.desk.folder / scope / name, self.addresses.pop())
        self.cleanup.callback(node.tear_down)
        return node

    def enable_auth(self, nodes: Sequence[Node]) -> None:
        """Create an etcd user for each node's Patroni cluster, and enable authentication."""
        for node in nodes:
            scope = node.settings.scope
            printed = self.desk.run_commands([f"etcd-resize user add {scope} --prefix /service/{scope}/"])
            login = "".join(re.findall(r"^  (?:username|password): .*\n", printed, re.MULTILINE))
            node.write_configuration(replace(node.settings, etcd=node.settings.etcd + login))
        self.desk.run_commands(["etcd-resize user enable-auth"], answers="etcd\n")

    def take_snapshot(self) -> str:
        (uri,) = self.desk.run_commands(["etcd-resize snapshot"]).split()
        return uri


@pytest.fixture
def stack(
    playground: Playground,
    new_world: Callable[[Playground, str], World],
    addresses: list[str],
    tmp_path: Path,
) -> Iterator[PatroniStack]:
    if not playground.in_vpc_prefix:
        pytest.skip("a name server needs port 53, and so root")
    world = new_world(playground, "etcd")
    with ExitStack() as cleanup:
        yield PatroniStack(world, DocShell(world, tmp_path), addresses, cleanup)


@pytest.mark.long
@pytest.mark.parametrize("logins", ["anonymous", "users"])
def test_no_primary_is_demoted_during_stack_changes(stack: PatroniStack, logins: str) -> None:
    for version in tools.SUPPORTED_ETCD_VERSIONS:
        require_etcd(version)
    first, *newer = map(stack.world.playground.format_etcd_version_parameter, tools.SUPPORTED_ETCD_VERSIONS)
    primaries = [
        stack.create_node(Primary, "a", f"{name}-{version.replace('.', '')}", version, **dynamic)
        for version in tools.TESTED_PATRONI_VERSIONS
        for name, dynamic in {"defaults": {}, "recommended": yaml.safe_load(RECOMMENDED)}.items()
    ]
    stack.create(1, EtcdVersion=first, StabilizationSeconds="5")  # Use the default.
    if logins == "users":
        stack.enable_auth(primaries)
    for primary in primaries:
        primary.launch()
    for primary in primaries:
        primary.start()
    for change in ("resize 3", f"upgrade {newer[0]}", "replace --all", f"upgrade {newer[1]}", "resize 1"):
        stack.desk.deploy([f"etcd-resize {change}"])
        for primary in primaries:
            primary.assert_still_writing()
    for primary in primaries:
        primary.wait_for_renewal()
        primary.assert_still_writing()


class PatroniPair:
    """A Patroni cluster whose primary is ``old`` in a snapshot, and ``new`` afterwards."""

    def __init__(self, stack: PatroniStack, scope: str, version: str, **dynamic: object) -> None:
        postgresql = {"use_pg_rewind": True, "parameters": {"archive_mode": "on", "archive_command": "true"}}
        self.old, self.new = (
            stack.create_node(
                Node, name, scope, version, **FAST_LOOP_SETTINGS, postgresql=postgresql, **dynamic
            )
            for name in ("old", "new")
        )
        self.scope = scope
        self.old.launch()

    def initialize_old_primary(self) -> None:
        self.old.wait_for_role("primary")
        self.old.run_query("create table orders (text text)")

    def switch_over_and_diverge(self, role: str = "replica") -> None:
        """Switch over to ``new``, and commit rows that ``old`` does not receive.

        ``role`` is the role that ``new`` must have as a replica before the switchover.
        """
        self.new.wait_for_role(role)
        self.old.run_commands(["patronictl switchover --candidate new --force"])
        self.new.wait_for_role("primary")
        self.old.wait_for_query_result("select received_tli from pg_stat_wal_receiver", "2")
        self.new.write_configuration(self.new.settings, refused="old")
        self.new.send_signal(signal.SIGHUP)
        end_streams = "select count(pg_terminate_backend(pid)) from pg_stat_replication"
        wait_until(
            lambda: self.new.run_query(end_streams) and "rejects replication" in self.new.log,
            "old is refused",
        )
        self.new.run_query(f"insert into orders select repeat('x', 500) from generate_series(1, {ROW_COUNT})")  # noqa: S608
        assert self.old.run_query(COUNT_QUERY) == "0"

    def assert_no_rows_lost(self) -> None:
        """Assert that ``new`` is the primary and has all rows, and that ``old`` replicates them."""
        wait_until(lambda: self.old.has_role("primary") or self.new.has_role("primary"), "a primary", 120)
        primary = self.old if self.old.has_role("primary") else self.new
        assert (self.scope, primary.name, primary.run_query(COUNT_QUERY)) == (self.scope, "new", ROW_COUNT)
        self.new.write_configuration(self.new.settings)
        self.new.send_signal(signal.SIGHUP)
        self.old.wait_for_query_result(COUNT_QUERY, ROW_COUNT)


@pytest.mark.parametrize("version", PATRONI_VERSION_PARAMS)
def test_restore_under_running_patronis_loses_no_row(stack: PatroniStack, version: str) -> None:
    stack.create(3)
    pair = PatroniPair(stack, "orders", version)
    pair.initialize_old_primary()
    pair.old.add_replica(pair.new)
    snapshot = stack.take_snapshot()
    pair.switch_over_and_diverge()
    # Without etcd, Patroni restarts the primary read-only. Meanwhile, the other node cannot see its position.
    pair.new.run_query(f"alter system set archive_command = 'sleep {SHUTDOWN_SECONDS}'")
    pair.new.run_query("select pg_reload_conf()")
    printed = stack.desk.run_commands([f"etcd-resize restore {snapshot}"], answers="etcd\n")
    pair.assert_no_rows_lost()
    assert "/service/orders/" in printed


@pytest.mark.long
@pytest.mark.parametrize("version", PATRONI_VERSION_PARAMS)
def test_restore_in_the_safe_order_loses_no_row(stack: PatroniStack, version: str) -> None:
    stack.create(1)
    down, slow, restarted = (PatroniPair(stack, scope, version) for scope in ("down", "slow", "restarted"))
    synchronous = PatroniPair(stack, "synchronous", version, synchronous_mode=True)
    pairs = down, slow, restarted, synchronous
    for pair in pairs:
        pair.initialize_old_primary()
    # No replica exists yet, so the key `sync` excludes the later primary.
    snapshot = stack.take_snapshot()

    def diverge_from_snapshot(pair: PatroniPair) -> None:
        pair.old.add_replica(pair.new)
        pair.old.run_commands(["patronictl edit-config --force --set maximum_lag_on_failover=65536"])
        pair.switch_over_and_diverge("sync" if pair is synchronous else "replica")

    def restart_in_safe_order(pair: PatroniPair) -> None:
        remove = [line.replace("orders", pair.scope) for line in REMOVE_COMMANDS]
        pair.new.run_commands(remove, answers=f"{pair.scope}\nYes I am aware\nold\n")
        pair.new.launch()
        wait_until(
            lambda: "Leader" in pair.new.run_commands(LIST_COMMANDS), f"{pair.scope} has a leader", 120
        )
        pair.old.launch()
        pair.assert_no_rows_lost()
        assert "maximum_lag_on_failover: 65536" in pair.old.run_commands(["patronictl show-config"])

    with ThreadPoolExecutor(len(pairs)) as pool:
        list(pool.map(diverge_from_snapshot, pairs))
        for node in (restarted.old, restarted.new):
            node.kill()
            node.launch()
        restarted.new.wait_for_role("primary")
        restarted.old.wait_for_role("replica")
        down.new.tear_down()
        slow.new.send_signal(signal.SIGSTOP)
        list(pool.map(Node.stop, [pair.old for pair in pairs]))
        list(pool.map(Node.stop, [restarted.new, synchronous.new]))
        slow.new.kill()  # systemd does this after its timeout. PostgreSQL keeps running.
        printed = stack.desk.run_commands([f"etcd-resize restore {snapshot}"], answers="etcd\n")
        list(pool.map(restart_in_safe_order, pairs))
    question = printed.partition("Type the name of the stack")[0]
    assert all(f"/service/{pair.scope}/" in question for pair in pairs)
    assert "patronictl remove" in question
