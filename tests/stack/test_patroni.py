"""Real Patronis keep their primaries while the stack changes, and all their rows when it goes back to a snapshot."""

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
from tests.support.clients import BUNDLE, BY_NAME, RECOMMENDED
from tests.support.desk import Desk
from tests.support.etcd import program
from tests.support.pages import blocks
from tests.support.patroni import QUICK, VERSIONS, Node, Primary, Settings

pytestmark = [pytest.mark.stack, pytest.mark.timeout(1200)]

REMOVE, LIST = blocks("docs/patroni.md")["Restore a snapshot"]
N = TypeVar("N", bound=Node)
ROWS = "5000"
SHUTDOWN_SECONDS = 15
"""A busy PostgreSQL needs so long to stop. A small etcd is restored sooner."""
COUNT = "select count(*) from orders"


@dataclass
class Stack:
    """The stack ``etcd`` of the pages, and what its Patronis need."""

    world: World
    desk: Desk
    addresses: list[str]
    ending: ExitStack

    def create(self, size: int, **parameters: str) -> None:
        self.world.resize(size, **parameters)
        self.desk.type([self.world.playground.outputs("etcd")["ClientBundleCommand"]])

    def node(self, kind: type[N], name: str, scope: str, version: str, **dynamic: object) -> N:
        etcd = BY_NAME.replace(BUNDLE, str(self.desk.folder / "etcd-client"))
        settings = Settings(scope, etcd, version, dynamic, self.world.playground.in_vpc)
        node = kind(settings, self.desk.folder / scope / name, self.addresses.pop())
        self.ending.callback(node.end)
        return node

    def log_in(self, nodes: Sequence[Node]) -> None:
        """Give each node's cluster its user, and enable authentication."""
        for node in nodes:
            scope = node.settings.scope
            printed = self.desk.type([f"etcd-resize user add {scope} --prefix /service/{scope}/"])
            login = "".join(re.findall(r"^  (?:username|password): .*\n", printed, re.MULTILINE))
            node.configure(replace(node.settings, etcd=node.settings.etcd + login))
        self.desk.type(["etcd-resize user enable-auth"], answers="etcd\n")

    def snapshot(self) -> str:
        (uri,) = self.desk.type(["etcd-resize snapshot"]).split()
        return uri


@pytest.fixture
def stack(
    playground: Playground,
    new_world: Callable[[Playground, str], World],
    addresses: list[str],
    tmp_path: Path,
) -> Iterator[Stack]:
    if not playground.in_vpc:
        pytest.skip("a name server needs port 53, and so root")
    world = new_world(playground, "etcd")
    with ExitStack() as ending:
        yield Stack(world, Desk(world, tmp_path), addresses, ending)


@pytest.mark.long
@pytest.mark.parametrize("logins", ["anonymous", "users"])
def test_no_patroni_demotes_its_primary_in_a_change_of_the_stack(stack: Stack, logins: str) -> None:
    for version in tools.SUPPORTED:
        program(version)
    first, *newer = map(stack.world.playground.etcd_version, tools.SUPPORTED)
    primaries = [
        stack.node(Primary, "a", f"{name}-{version.replace('.', '')}", version, **dynamic)
        for version in tools.PATRONIS
        for name, dynamic in {"defaults": {}, "recommended": yaml.safe_load(RECOMMENDED)}.items()
    ]
    stack.create(1, EtcdVersion=first, StabilizationSeconds="5")  # the default
    if logins == "users":
        stack.log_in(primaries)
    for primary in primaries:
        primary.launch()
    for primary in primaries:
        primary.start()
    for change in ("resize 3", f"upgrade {newer[0]}", "replace --all", f"upgrade {newer[1]}", "resize 1"):
        stack.desk.deploy([f"etcd-resize {change}"])
        for primary in primaries:
            primary.assert_unharmed()
    for primary in primaries:
        primary.wait_for_renewal()
        primary.assert_unharmed()


class Pair:
    """A Patroni cluster whose primary is ``old`` in a snapshot, and ``new`` afterwards."""

    def __init__(self, stack: Stack, scope: str, version: str, **dynamic: object) -> None:
        postgresql = {"use_pg_rewind": True, "parameters": {"archive_mode": "on", "archive_command": "true"}}
        self.old, self.new = (
            stack.node(Node, name, scope, version, **QUICK, postgresql=postgresql, **dynamic)
            for name in ("old", "new")
        )
        self.scope = scope
        self.old.launch()

    def wait_for_old(self) -> None:
        self.old.wait_for_role("primary")
        self.old.ask("create table orders (text text)")

    def leave_old_behind(self, role: str = "replica") -> None:
        """Switch over. Then ``new`` acknowledges rows that ``old`` does not get. ``role``: that of a replica."""
        self.new.wait_for_role(role)
        self.old.type(["patronictl switchover --candidate new --force"])
        self.new.wait_for_role("primary")
        self.old.wait_for_answer("select received_tli from pg_stat_wal_receiver", "2")
        self.new.configure(self.new.settings, refused="old")
        self.new.signal(signal.SIGHUP)
        end_streams = "select count(pg_terminate_backend(pid)) from pg_stat_replication"
        wait_until(
            lambda: self.new.ask(end_streams) and "rejects replication" in self.new.log, "old is refused"
        )
        self.new.ask(f"insert into orders select repeat('x', 500) from generate_series(1, {ROWS})")  # noqa: S608
        assert self.old.ask(COUNT) == "0"

    def assert_all_rows(self) -> None:
        """``new`` is the primary, and ``old`` gets the rows from it."""
        wait_until(lambda: self.old.has_role("primary") or self.new.has_role("primary"), "a primary", 120)
        primary = self.old if self.old.has_role("primary") else self.new
        assert (self.scope, primary.name, primary.ask(COUNT)) == (self.scope, "new", ROWS)
        self.new.configure(self.new.settings)
        self.new.signal(signal.SIGHUP)
        self.old.wait_for_answer(COUNT, ROWS)


@pytest.mark.parametrize("version", VERSIONS)
def test_restore_under_running_patronis_loses_no_row(stack: Stack, version: str) -> None:
    stack.create(3)
    pair = Pair(stack, "orders", version)
    pair.wait_for_old()
    pair.old.add_replica(pair.new)
    snapshot = stack.snapshot()
    pair.leave_old_behind()
    # Without etcd, Patroni restarts the primary read-only. Meanwhile, the other node cannot see its position.
    pair.new.ask(f"alter system set archive_command = 'sleep {SHUTDOWN_SECONDS}'")
    pair.new.ask("select pg_reload_conf()")
    printed = stack.desk.type([f"etcd-resize restore {snapshot}"], answers="etcd\n")
    pair.assert_all_rows()
    assert "/service/orders/" in printed


@pytest.mark.long
@pytest.mark.parametrize("version", VERSIONS)
def test_restore_in_the_safe_order_loses_no_row(stack: Stack, version: str) -> None:
    stack.create(1)
    down, slow, restarted = (Pair(stack, scope, version) for scope in ("down", "slow", "restarted"))
    synchronous = Pair(stack, "synchronous", version, synchronous_mode=True)
    pairs = down, slow, restarted, synchronous
    for pair in pairs:
        pair.wait_for_old()
    snapshot = stack.snapshot()  # it knows no replica, so its key `sync` excludes the later primary

    def go_on(pair: Pair) -> None:
        pair.old.add_replica(pair.new)
        pair.old.type(["patronictl edit-config --force --set maximum_lag_on_failover=65536"])
        pair.leave_old_behind("sync" if pair is synchronous else "replica")

    def start(pair: Pair) -> None:
        remove = [line.replace("orders", pair.scope) for line in REMOVE]
        pair.new.type(remove, answers=f"{pair.scope}\nYes I am aware\nold\n")
        pair.new.launch()
        wait_until(lambda: "Leader" in pair.new.type(LIST), f"{pair.scope} has a leader", 120)
        pair.old.launch()
        pair.assert_all_rows()
        assert "maximum_lag_on_failover: 65536" in pair.old.type(["patronictl show-config"])

    with ThreadPoolExecutor(len(pairs)) as pool:
        list(pool.map(go_on, pairs))
        for node in (restarted.old, restarted.new):
            node.kill()
            node.launch()
        restarted.new.wait_for_role("primary")
        restarted.old.wait_for_role("replica")
        down.new.end()
        slow.new.signal(signal.SIGSTOP)
        list(pool.map(Node.stop, [pair.old for pair in pairs]))
        list(pool.map(Node.stop, [restarted.new, synchronous.new]))
        slow.new.kill()  # as systemd does after its timeout. PostgreSQL goes on
        printed = stack.desk.type([f"etcd-resize restore {snapshot}"], answers="etcd\n")
        list(pool.map(start, pairs))
    question = printed.partition("Type the name of the stack")[0]
    assert all(f"/service/{pair.scope}/" in question for pair in pairs)
    assert "patronictl remove" in question
