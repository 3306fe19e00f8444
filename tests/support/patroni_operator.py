"""Follow docs/incidents/patroni-recovery.md as an operator who does not know which node was the primary.

The operator has an inventory of the nodes, can start and stop Patroni, and sees only the output of commands.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from time import strptime, struct_time

from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from tests.support.doc_pages import read_command_blocks
from tests.support.patroni import Node

_BLOCKS = read_command_blocks("docs/incidents/patroni-recovery.md")
(LIST,), (LIST_STREAMING,), (STOP_POSTGRESQL,), (RESUME,), (FAILOVER,) = _BLOCKS["Resume a paused cluster"]
((READ_CONTROL_DATA,),) = _BLOCKS["Choose the node with the newest data"]
(REMOVE,), _ = _BLOCKS["The safe order"]
TIMELINE_FIELDS = "Latest checkpoint's TimeLineID", "Min recovery ending loc's timeline"
STATE_FIELD, REPLICA_STATES = "Database cluster state", ("shut down in recovery", "in archive recovery")
LOCATION_FIELDS = "Minimum recovery ending location", "Latest checkpoint location"
TIME_FIELD = "Time of latest checkpoint"
LISTINGS_BEFORE_FAILOVER = 5
"""How often the operator sees the chosen node as a running replica before promoting it."""


class InsufficientEvidence(Exception):
    """The procedure says not to continue."""


@dataclass(frozen=True)
class ControlData:
    """The fields of ``pg_controldata`` that the procedure uses."""

    timeline: int
    is_primary: bool
    locations: tuple[int, ...]
    checkpoint_time: struct_time


def parse_control_data(output: str) -> ControlData:
    fields = dict(re.findall(r"^(.+?): *(.*)$", output, re.MULTILINE))
    return ControlData(
        max(int(fields[name]) for name in TIMELINE_FIELDS),
        fields[STATE_FIELD] not in REPLICA_STATES,
        tuple(int(half, 16) for name in LOCATION_FIELDS for half in fields[name].split("/")),
        strptime(fields[TIME_FIELD]),
    )


def choose_node(evidence: Mapping[Node, ControlData]) -> Node:
    """Return the node with the newest data, or raise InsufficientEvidence if the evidence conflicts."""
    node, best = max(
        evidence.items(), key=lambda item: (item[1].timeline, item[1].is_primary, item[1].locations)
    )
    if sum(data.is_primary for data in evidence.values() if data.timeline == best.timeline) > 1:
        raise InsufficientEvidence(f"the highest timeline has two primaries: {evidence}")
    if any(data.checkpoint_time > best.checkpoint_time for data in evidence.values()):
        raise InsufficientEvidence(f"another node has a later checkpoint than {node.name}: {evidence}")
    return node


class Operator:
    """The operator of one Patroni cluster."""

    def __init__(self, nodes: Iterable[Node]) -> None:
        self._nodes = list(nodes)
        self._scope = self._nodes[0].settings.scope

    def prepare_for_recovery(self) -> None:
        """Stop PostgreSQL on each node where it runs without Patroni, as the command asks before its confirmation."""
        for node in self._nodes:
            if not node.is_patroni_running:
                node.run_as_postgres(STOP_POSTGRESQL)

    def resume_paused_cluster(self) -> None:
        """Follow the section "Resume a paused cluster"."""
        if self._has_kept_primary():
            self._resume()
            return
        self.stop_nodes()
        chosen = self._compare_nodes()
        chosen.launch()
        self._resume()
        replica_listings = 0

        def is_settled() -> bool:
            nonlocal replica_listings
            role, state = self._list_nodes().get(chosen.name, ("", ""))
            replica_listings += state == "running"
            if role != "Leader" and replica_listings >= LISTINGS_BEFORE_FAILOVER:
                self._run_patronictl(FAILOVER.replace("<node>", chosen.name))
            return role == "Leader"

        self._wait_until(is_settled, f"{chosen.name} is the leader")
        self._start_other_nodes(chosen)

    def finish_safe_order(self) -> None:
        """Follow the section "The safe order", after the nodes have been stopped."""
        chosen = self._compare_nodes()
        self._run_patronictl(REMOVE, answers=f"{self._scope}\nYes I am aware\n")
        chosen.launch()
        self._wait_until(lambda: self._find_leader() is chosen, f"{chosen.name} is the leader")
        self._start_other_nodes(chosen)

    def resume_as_in_release_0_7(self) -> None:
        """Follow the unsafe steps of release 0.7: start each stopped node with ``patronictl restart``, and resume."""

        def are_all_running() -> bool:
            states = {name: state for name, (_, state) in self._list_nodes().items()}
            for name in (name for name, state in states.items() if state == "stopped"):
                self._run_patronictl(f"patronictl restart orders {name} --force")
            return all(states.get(node.name) in {"running", "streaming"} for node in self._nodes)

        self._wait_until(are_all_running, "all nodes run")
        self._resume()

    def stop_nodes(self) -> None:
        """Stop Patroni and then PostgreSQL on each node that can be reached."""
        for node in self._nodes:
            node.stop_or_kill()
        for node in self._nodes:
            with suppress(ConnectionError):
                while "does not shut down" in node.run_as_postgres(STOP_POSTGRESQL):
                    pass

    def _has_kept_primary(self) -> bool:
        if not (leader := self._find_leader()):
            return False
        streaming = leader.run_as_postgres(LIST_STREAMING).splitlines()
        return all(node.name in streaming for node in self._nodes if node is not leader)

    def _compare_nodes(self) -> Node:
        try:
            outputs = {node: node.run_as_postgres(READ_CONTROL_DATA) for node in self._nodes}
        except ConnectionError as error:
            raise InsufficientEvidence(f"a node cannot be read: {error}") from error
        return choose_node({node: parse_control_data(output) for node, output in outputs.items()})

    def _resume(self) -> None:
        self._wait_until(
            lambda: bool(re.search("Success|is not paused", self._run_patronictl(RESUME))), "it is resumed"
        )

    def _start_other_nodes(self, chosen: Node) -> None:
        for node in self._nodes:
            if node is not chosen:
                node.launch()

    def _find_leader(self) -> Node | None:
        leaders = [name for name, (role, _) in self._list_nodes().items() if role == "Leader"]
        return next((node for node in self._nodes if node.name in leaders), None)

    def _list_nodes(self) -> dict[str, tuple[str, str]]:
        """Return the role and the state of each node that ``patronictl list`` shows."""
        lines = self._run_patronictl(LIST).splitlines()
        rows = [[cell.strip() for cell in line.split("|")] for line in lines if line.startswith("|")]
        return {name: (role, state) for _, name, _, role, state, *_ in rows[1:]}

    def _run_patronictl(self, line: str, answers: str = "") -> str:
        """Run a command on the operator's own computer, and return its output even if it fails."""
        return self._nodes[0].run_commands([f"{line.replace('orders', self._scope)} || true"], answers)

    def _wait_until(self, condition: Callable[[], bool], description: str) -> None:
        wait_until(
            condition, f"{self._scope}: {description}", timeout=240, interval=SLOW_POLL_INTERVAL_SECONDS
        )
