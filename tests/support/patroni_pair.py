"""Run a Patroni cluster that loses rows if its former primary takes over again."""

from __future__ import annotations

import signal
from collections.abc import Callable

from playground.host.waiting import wait_until
from tests.support.doc_pages import read_command_blocks
from tests.support.patroni import FAST_LOOP_SETTINGS, Node

(LIST_COMMAND,), (START_COMMAND,), (RESUME_COMMAND,) = read_command_blocks("docs/patroni.md")[
    "Restore a snapshot"
]
REMOVE_COMMANDS, LIST_COMMANDS = read_command_blocks("docs/patroni.md")["The safe order"]
RUNNING_STATES = {"running", "streaming"}
ROW_COUNT = "5000"
COUNT_QUERY = "select count(*) from orders"


class PatroniPair:
    """A Patroni cluster whose primary is ``old`` in a snapshot, and ``new`` afterwards."""

    def __init__(self, create_node: Callable[..., Node], scope: str, version: str, **dynamic: object) -> None:
        """Create both nodes, and launch ``old``. ``dynamic`` is added to the dynamic configuration."""
        postgresql = {"use_pg_rewind": True, "parameters": {"archive_mode": "on", "archive_command": "true"}}
        dynamic = {**FAST_LOOP_SETTINGS, "postgresql": postgresql, **dynamic}
        self.old, self.new = (create_node(Node, name, scope, version, **dynamic) for name in ("old", "new"))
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

    def delay_shutdown(self, command: str) -> None:
        """Make ``new`` stop slowly: its PostgreSQL runs this shell command to archive its last WAL file."""
        self.new.run_query(f"alter system set archive_command = '{command}'")
        self.new.run_query("select pg_reload_conf()")

    def resume(self) -> None:
        """Follow docs/patroni.md: wait until Patroni lists both nodes as running, and resume the cluster."""
        self._wait_for_states(RUNNING_STATES)
        self._run_documented_command(RESUME_COMMAND)

    def start_stopped_nodes(self) -> None:
        """Follow docs/patroni.md: start PostgreSQL on each node that Patroni lists as stopped."""
        # The outdated node comes first, because that is its best chance to take over.
        for name, state in sorted(self._wait_for_states({*RUNNING_STATES, "stopped"}).items(), reverse=True):
            if state == "stopped":
                self._run_documented_command(START_COMMAND.replace("<node>", name))

    def _wait_for_states(self, expected: set[str]) -> dict[str, str]:
        """Wait until Patroni lists both nodes in one of the expected states, and return the state of each."""
        states = dict[str, str]()

        def are_both_listed() -> bool:
            states.clear()
            states.update(self.old.read_member_states())
            return len(states) == 2 and {*states.values()} <= expected

        wait_until(are_both_listed, f"both nodes of {self.scope} are {' or '.join(sorted(expected))}", 120)
        listing = self._run_documented_command(LIST_COMMAND)
        assert all(name in listing for name in states), listing
        return states

    def _run_documented_command(self, line: str) -> str:
        return self.old.run_commands([line.replace("orders", self.scope)])

    def restart_in_safe_order(self) -> None:
        """Follow docs/patroni.md, after both nodes have been stopped: remove the keys, and start the primary first."""
        remove = [line.replace("orders", self.scope) for line in REMOVE_COMMANDS]
        self.new.run_commands(remove, answers=f"{self.scope}\nYes I am aware\n")
        self.new.launch()
        wait_until(
            lambda: "Leader" in self.new.run_commands(LIST_COMMANDS), f"{self.scope} has a leader", 120
        )
        self.old.launch()

    def assert_no_rows_lost(self) -> None:
        """Assert that ``new`` is the primary and has all rows, and that ``old`` replicates them."""
        wait_until(lambda: self.old.has_role("primary") or self.new.has_role("primary"), "a primary", 120)
        primary = self.old if self.old.has_role("primary") else self.new
        assert (self.scope, primary.name, primary.run_query(COUNT_QUERY)) == (self.scope, "new", ROW_COUNT)
        self.new.write_configuration(self.new.settings)
        self.new.send_signal(signal.SIGHUP)
        self.old.wait_for_query_result(COUNT_QUERY, ROW_COUNT)
