"""Run a Patroni cluster that loses rows if its former primary takes over again."""

from __future__ import annotations

from collections.abc import Callable

from playground.host.waiting import wait_until
from tests.support.patroni.patroni_operator import Operator
from tests.support.patroni.servers import FAST_LOOP_SETTINGS, Node

ROW_COUNT = "5000"
COUNT_QUERY = "select count(*) from orders"


class PatroniPair:
    """A Patroni cluster whose primary is ``old`` in a snapshot, and ``new`` afterwards."""

    def __init__(self, create_node: Callable[..., Node], scope: str, version: str, **dynamic: object) -> None:
        """Create both nodes, and launch ``old``. ``dynamic`` is added to the dynamic configuration."""
        postgresql = {"use_pg_rewind": True, "parameters": {"archive_mode": "on", "archive_command": "true"}}
        dynamic = {**FAST_LOOP_SETTINGS, "postgresql": postgresql, **dynamic}
        self.old, self.new = (create_node(Node, name, scope, version, **dynamic) for name in ("old", "new"))
        self.scope, self.operator = scope, Operator([self.old, self.new])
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
        self.new.reject_replicas(self.old)
        self.new.run_query(f"insert into orders select repeat('x', 500) from generate_series(1, {ROW_COUNT})")  # noqa: S608
        assert self.old.run_query(COUNT_QUERY) == "0"

    def delay_shutdown(self, command: str) -> None:
        """Make ``new`` stop slowly: its PostgreSQL runs this shell command to archive its last WAL file."""
        self.new.run_query(f"alter system set archive_command = '{command}'")
        self.new.run_query("select pg_reload_conf()")

    def assert_no_rows_lost(self) -> None:
        """Assert that ``new`` is the primary and has all rows, and that ``old`` replicates them."""
        wait_until(lambda: self.old.has_role("primary") or self.new.has_role("primary"), "a primary", 120)
        primary = self.old if self.old.has_role("primary") else self.new
        assert (self.scope, primary.name, primary.run_query(COUNT_QUERY)) == (self.scope, "new", ROW_COUNT)
        self.new.accept_replicas()
        self.old.wait_for_query_result(COUNT_QUERY, ROW_COUNT)
