"""Generate the orders of events around a recovery of etcd, and play them with real Patroni and PostgreSQL."""

from __future__ import annotations

import json
import os
import random
import signal
from collections.abc import Iterable
from itertools import combinations, product, starmap
from typing import Any, NamedTuple

import pytest

from playground.host import tools
from playground.host.waiting import wait_until
from tests.support.patroni.patroni_operator import InsufficientEvidence, Operator
from tests.support.patroni.patroni_site import Site
from tests.support.patroni.servers import Node

NODE_STATES = "running", "stopped", "slow", "late"
"""What a node does while etcd is down. A running node that has crashed earlier boots again. A stopped node has
crashed, but can be read. A slow node stops only after pg_ctl has timed out. A late node has crashed, and cannot be
reached until the operator has missed it."""
CRASH_EVENTS = "crash", "crash-ahead"
"""In ``crash-ahead``, the former primary has more WAL than its successor will ever have, on the older timeline."""
EVENTS = "none", "switchover", *CRASH_EVENTS, "freeze", "dead-replica"
"""In ``freeze``, the primary's host hangs until etcd is back, unless it is powered off. In ``dead-replica``, the
primary stays, and Patroni has forgotten a crashed replica before the outage, so that ``failsafe_mode`` works."""
RIVAL_STATES = {
    **dict.fromkeys(CRASH_EVENTS, ("running", "stopped", "late")),
    "freeze": ("late",),
    "dead-replica": ("stopped", "late"),
}
"""The states that the rival can have after each event that takes it down."""
ROW_COUNT = "500"
COUNT_QUERY = "select count(*) from orders"


class Case(NamedTuple):
    """One order of events."""

    recovery: str
    event: str
    """What happens after the snapshot."""
    primary: str
    """The state of the last primary."""
    rival: str
    """The state of the former primary, or of a replica if the primary has not changed."""
    third: str = "absent"
    is_rival_behind: bool = True
    synchronous_mode: bool = False
    failsafe_mode: bool = False
    version: str = tools.DEFAULT_PATRONI_VERSION
    can_power_off: bool = True
    """Whether the operator can power off a node that cannot be reached."""
    crashes_only_patroni: bool = False
    """Whether the former primary's PostgreSQL survives the crash, and keeps running as a primary."""
    has_split_brain: bool = False
    """Whether that former primary still accepts writes during the outage of etcd."""


def list_possible_cases() -> list[Case]:
    """Return all cases, except those in which a crashed PostgreSQL would still replicate or be stopping."""
    values = product(
        ("restore", "rebuild"),
        EVENTS,
        NODE_STATES,
        NODE_STATES,
        ("absent", *NODE_STATES),
        (False, True),
        (False, True),
        (False, True),
        tools.TESTED_PATRONI_VERSIONS,
        (False, True),
    )
    return [
        case
        for case in starmap(Case, values)
        if case.event not in RIVAL_STATES or (case.is_rival_behind and case.rival in RIVAL_STATES[case.event])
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
    """A node whose host can hang, and whose PostgreSQL can be slow to stop."""

    can_power_off = True
    is_frozen = False
    _frozen_checkpointer = 0

    def freeze(self) -> None:
        self.is_frozen, self.is_reachable = True, False
        self.signal_all_processes(signal.SIGSTOP)

    def wake_up(self) -> None:
        self.is_frozen, self.is_reachable = False, True
        self.signal_all_processes(signal.SIGCONT)

    def power_off(self) -> bool:
        if not self.can_power_off:
            return False
        self.is_frozen = False
        return super().power_off()

    def delay_shutdown(self) -> None:
        """Keep PostgreSQL from writing its shutdown checkpoint."""
        self.run_query("checkpoint")  # Patroni's checkpoint after a promotion may still be running.
        self._frozen_checkpointer = int(
            self.run_query("select pid from pg_stat_activity where backend_type = 'checkpointer'")
        )
        os.kill(self._frozen_checkpointer, signal.SIGSTOP)

    def allow_shutdown(self) -> None:
        if self._frozen_checkpointer:
            os.kill(self._frozen_checkpointer, signal.SIGCONT)
            self._frozen_checkpointer = 0

    def run_as_postgres(self, line: str) -> str:
        assert self.is_reachable
        output = super().run_as_postgres(line)
        if "does not shut down" in output:
            self.allow_shutdown()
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
        for node in self._nodes:
            node.can_power_off = case.can_power_off
        self.operator = Operator(self._nodes)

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
            wait_until(lambda: self._read_key("status")["optime"] >= position, "etcd has the WAL position")

    def _read_key(self, name: str) -> dict[str, Any]:
        return dict(
            json.loads(self._etcd.run_etcdctl("get", "--print-value-only", self._prefix + name) or "{}")
        )

    def change_primary_and_write(self) -> None:
        """Play the events between the snapshot and the outage of etcd."""
        if self.case.event not in {"none", "dead-replica"}:
            self._primary, self._rival = self._rival, self._primary
        self.operator.nodes.sort(
            key=lambda node: node is self._primary
        )  # The last primary must not win by a tie.
        if self.case.event == "switchover":
            self._rival.run_commands([f"patronictl switchover --candidate {self._primary.name} --force"])
            self._rival.wait_for_query_result("select received_tli from pg_stat_wal_receiver", "2")
        elif self.case.event == "dead-replica":
            self._rival.tear_down()
            self._etcd.run_etcdctl("del", f"{self._prefix}members/{self._rival.name}")
            wait_until(lambda: self._rival.name not in self._read_key("failsafe"), "the replica is forgotten")
        elif self.case.event != "none":
            if self.case.event == "freeze":
                self._rival.freeze()
            else:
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
        if self.case.event == "dead-replica" and self.case.rival == "late":
            self._rival.is_reachable = False

    def _select_nodes(self, *wanted: str) -> list[FaultyNode]:
        nodes = self._primary, self._rival, *self._nodes[2:]
        states = self.case.primary, self.case.rival, self.case.third
        return [node for node, state in zip(nodes, states, strict=False) if state in wanted]

    def play_outage(self) -> None:
        """Crash the nodes that the case names, and wait until the primary has reacted to the outage of etcd."""
        for node in self._select_nodes("stopped", "late"):
            if not node.is_frozen:
                node.tear_down()
        for node in self._select_nodes("late"):
            node.is_reachable = False
        if self.case.has_split_brain:
            self._rival.run_query(
                "insert into orders select 0 from pg_sleep(1)"
            )  # Checkpoint times are in seconds.
            self._rival.run_query("checkpoint")
        if self._primary.is_patroni_running:
            reactions = "demoting self", "because failsafe mode is enabled"
            wait_until(lambda: any(text in self._primary.log for text in reactions), "etcd is missed", 120)

    def wait_for_pause(self) -> None:
        """Boot or wake a former primary if the case says so, and give each running node its chance to take over."""
        if self.case.event in CRASH_EVENTS and self.case.rival == "running":
            self._rival.launch()
        for node in self._select_nodes("running"):
            if node.is_patroni_running:
                node.wait_for_log("PAUSE: ", 2)
        if self._rival.is_frozen:
            self._rival.wake_up()
            self._rival.wait_for_log("PAUSE: ", 4)

    def follow_steps(self, printed: str) -> None:
        """Let the operator follow the printed steps. If they say not to continue, remove the cause and begin again.

        Only a missing node, or a former primary that could not be powered off, may keep the operator from continuing.
        """
        if missing_nodes := [node for node in self._nodes if not node.is_reachable]:
            with pytest.raises(InsufficientEvidence, match="cannot be reached"):
                self.operator.follow(printed)
            for node in missing_nodes:
                node.is_reachable = True
                pauses = node.log.count("PAUSE: ")
                node.launch()
                node.wait_for_log("PAUSE: ", pauses + 2)
        if self.case.event == "freeze" and not self.case.can_power_off and self._rival.has_role("primary"):
            with pytest.raises(InsufficientEvidence, match="another node accepts writes"):
                self.operator.follow(printed)
            self.operator.stop_node(self._rival)
        self.operator.follow(printed)
        for node in self._nodes:  # The steps have not stopped them if the primary was working.
            node.allow_shutdown()

    def assert_primary_was_not_stopped(self) -> None:
        assert "shutdown request" not in self._primary.log, self.case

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
