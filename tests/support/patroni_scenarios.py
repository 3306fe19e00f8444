"""Generate the orders of events around a recovery of etcd, and play them with real Patroni and PostgreSQL."""

from __future__ import annotations

import json
import os
import random
import signal
from collections.abc import Iterable
from itertools import combinations, product, starmap
from typing import NamedTuple

from playground.host import tools
from playground.host.waiting import wait_until
from tests.support.patroni import Node
from tests.support.patroni_operator import InsufficientEvidence, Operator
from tests.support.patroni_site import Site

NODE_STATES = "running", "stopped", "slow", "late"
"""What a node does while etcd is down. A running node that has crashed earlier boots again. A stopped node has
crashed, but can be read. A slow node stops only after pg_ctl has timed out. A late node has crashed, and cannot be
reached until the operator has missed it."""
CRASH_EVENTS = "crash", "crash-ahead"
"""In ``crash-ahead``, the former primary has more WAL than its successor will ever have, on the older timeline."""
ROW_COUNT = "500"
COUNT_QUERY = "select count(*) from orders"


class Case(NamedTuple):
    """One order of events."""

    recovery: str
    event: str
    """What happens to the first primary after the snapshot."""
    primary: str
    """The state of the last primary."""
    rival: str
    """The state of the former primary, or of a replica if the primary has not changed."""
    third: str = "absent"
    is_rival_behind: bool = True
    synchronous_mode: bool = False
    failsafe_mode: bool = False
    version: str = tools.DEFAULT_PATRONI_VERSION
    crashes_only_patroni: bool = False
    """Whether the former primary's PostgreSQL survives the crash, and keeps running as a primary."""


def list_possible_cases() -> list[Case]:
    """Return all cases, except those in which a crashed PostgreSQL would still replicate or be stopping."""
    values = product(
        ("restore", "rebuild"),
        ("none", "switchover", *CRASH_EVENTS),
        NODE_STATES,
        NODE_STATES,
        ("absent", *NODE_STATES),
        (False, True),
        (False, True),
        (False, True),
        tools.TESTED_PATRONI_VERSIONS,
    )
    return [
        case
        for case in starmap(Case, values)
        if case.event not in CRASH_EVENTS or (case.is_rival_behind and case.rival != "slow")
    ]


def select_pairwise(cases: Iterable[Case], seed: int) -> list[Case]:
    """Select a few cases that together have every pair of values that any of the cases has."""
    candidates = [(case, set(combinations(enumerate(case), 2))) for case in cases]
    random.Random(seed).shuffle(candidates)  # noqa: S311 - The selection must be repeatable.
    uncovered, selected = {pair for _, pairs in candidates for pair in pairs}, []
    while uncovered:
        case, pairs = max(candidates, key=lambda candidate: len(candidate[1] & uncovered))
        selected.append(case)
        uncovered -= pairs
    return selected


class FaultyNode(Node):
    """A node whose host can be unreachable, and whose PostgreSQL can be slow to stop."""

    is_reachable = True
    _frozen_checkpointer = 0

    def delay_shutdown(self) -> None:
        """Keep PostgreSQL from writing its shutdown checkpoint."""
        self._frozen_checkpointer = int(
            self.run_query("select pid from pg_stat_activity where backend_type = 'checkpointer'")
        )
        os.kill(self._frozen_checkpointer, signal.SIGSTOP)

    def run_as_postgres(self, line: str) -> str:
        if not self.is_reachable:
            raise ConnectionError(self.name)
        output = super().run_as_postgres(line)
        if self._frozen_checkpointer and "does not shut down" in output:
            os.kill(self._frozen_checkpointer, signal.SIGCONT)
            self._frozen_checkpointer = 0
        return output


class Scenario:
    """The Patroni cluster of one case. A test calls the methods in the order in which they are defined."""

    def __init__(self, site: Site, scope: str, case: Case) -> None:
        self._etcd, self._prefix, self.case = site.etcd, f"/service/{scope}/", case
        dynamic = {
            "loop_wait": 2,
            "synchronous_mode": case.synchronous_mode,
            "failsafe_mode": case.failsafe_mode,
            "postgresql": {"use_pg_rewind": True},
        }
        names = "ab" if case.third == "absent" else "abc"
        self._nodes = [site.create_node(FaultyNode, name, scope, case.version, **dynamic) for name in names]
        self._primary, self._rival = self._nodes[:2]

    @property
    def operator(self) -> Operator:
        """Return an operator who looks at the last primary last, so that it never wins a tie."""
        return Operator(sorted(self._nodes, key=lambda node: node is self._primary))

    def start_nodes(self) -> None:
        first, *replicas = self._nodes
        first.launch()
        first.wait_for_role("primary")
        first.run_query("create table orders (number int)")
        for replica in replicas:
            first.add_replica(replica)
            if self.case.synchronous_mode:
                self._rival.wait_for_role("sync")
        if self.case.event == "crash-ahead":
            first.reject_replicas(*replicas)
            for _ in range(3):
                first.run_query("create temporary table unreplicated (); select pg_switch_wal()")
            position = int(first.run_query("select pg_current_wal_lsn() - '0/0'"))
            wait_until(lambda: self._read_published_position() >= position, "etcd has the WAL position")

    def _read_published_position(self) -> int:
        status = self._etcd.run_etcdctl("get", "--print-value-only", f"{self._prefix}status")
        return int(json.loads(status)["optime"])

    def change_primary_and_write(self) -> None:
        """Play the events between the snapshot and the outage of etcd."""
        if self.case.event != "none":
            self._primary, self._rival = self._rival, self._primary
        if self.case.event == "switchover":
            self._rival.run_commands([f"patronictl switchover --candidate {self._primary.name} --force"])
            self._rival.wait_for_query_result("select received_tli from pg_stat_wal_receiver", "2")
        elif self.case.event in CRASH_EVENTS:
            (self._rival.kill if self.case.crashes_only_patroni else self._rival.tear_down)()
            self._rival.write_configuration(self._rival.settings)
            # Name the successor, and let the lock expire at once.
            self._etcd.run_etcdctl(
                "put", f"{self._prefix}failover", json.dumps({"member": self._primary.name})
            )
            self._etcd.run_etcdctl("del", f"{self._prefix}leader")
        self._primary.wait_for_role("primary")
        self._primary.wait_for_query_result("select pg_is_in_recovery()", "f")
        if self.case.is_rival_behind:
            self._primary.reject_replicas(self._rival)
        self._primary.run_query(f"insert into orders select generate_series(1, {ROW_COUNT})")
        for node in self._nodes[2:]:
            node.wait_for_query_result(COUNT_QUERY, ROW_COUNT)
        for node in self._select_nodes("slow"):
            node.delay_shutdown()

    def _select_nodes(self, *wanted: str) -> list[FaultyNode]:
        nodes = self._primary, self._rival, *self._nodes[2:]
        states = self.case.primary, self.case.rival, self.case.third
        return [node for node, state in zip(nodes, states, strict=False) if state in wanted]

    def play_outage(self) -> None:
        """Crash the nodes that the case names, and wait until the primary has reacted to the outage of etcd."""
        for node in self._select_nodes("stopped", "late"):
            node.tear_down()
        for node in self._select_nodes("late"):
            node.is_reachable = False
        if self.case.primary in {"running", "slow"}:
            reactions = "demoting self", "because failsafe mode is enabled"
            wait_until(lambda: any(text in self._primary.log for text in reactions), "etcd is missed", 120)

    def wait_for_pause(self) -> None:
        """Boot a former primary if the case says so, and give each running node its chance to take over."""
        if self.case.event in CRASH_EVENTS and self.case.rival == "running":
            self._rival.launch()
        for node in self._select_nodes("running"):
            node.wait_for_log("PAUSE: ", 2)

    def follow_procedure(self) -> None:
        """Let the operator follow the procedure, and begin again once the missing nodes have booted."""
        try:
            self.operator.resume_paused_cluster()
        except InsufficientEvidence:
            if not (late_nodes := self._select_nodes("late")):
                raise
            for node in late_nodes:
                node.is_reachable = True
                node.launch()
                node.wait_for_log("PAUSE: ", 2)
            self.operator.resume_paused_cluster()

    def assert_no_rows_lost(self) -> None:
        """Assert that a writable primary has all rows of the last primary, and that all other nodes follow it."""
        wait_until(lambda: any(node.has_role("primary") for node in self._nodes), "a primary", 120)
        (leader,) = (node for node in self._nodes if node.has_role("primary"))
        assert leader.run_query(COUNT_QUERY) == ROW_COUNT, f"rows were lost in {self.case}"
        leader.accept_replicas()
        leader.wait_for_query_result("select pg_is_in_recovery()", "f")
        leader.run_query("insert into orders values (0)")
        for node in self._nodes:
            node.wait_for_query_result(COUNT_QUERY, str(int(ROW_COUNT) + 1))
