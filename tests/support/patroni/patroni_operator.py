"""Execute the steps that the command prints for Patroni, as an operator who takes every sentence literally.

The operator has an inventory of the nodes, can start, stop and power them off, and sees only the output of commands.
It does not know which node was the primary. The order of its actions, its commands and the fields that it compares
come from the printed text, and a sentence that it does not know fails the test.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from time import monotonic, strptime
from typing import TypeVar

from etcd_resize.model.formats.text import format_name
from playground.host.waiting import SLOW_POLL_INTERVAL_SECONDS, wait_until
from tests.support.patroni.servers import Node

LISTINGS_BEFORE_FAILOVER = 5
"""How often the operator sees the chosen node as a running replica before promoting it."""
STOP_ATTEMPTS = 3
"""How often ``pg_ctl stop`` times out before the operator concludes that a former primary does not stop."""
_PROCEDURE_PATTERN = re.compile(
    r"^The Patroni clusters (?P<prefixes>.+?) (?:will|are) .*\n(?:[^ \n].*\n)+(?P<body>(?:  .*\n)+)",
    re.MULTILINE,
)
_ARGUMENTS_PATTERN = re.compile(r"^  For (.+), replace <cluster> with: (.+)\n", re.MULTILINE)
_STEP_PATTERN = re.compile(r"^  (\d)\. ", re.MULTILINE)
_COMMAND_PATTERN = re.compile(r"^ +(patronictl .*)$", re.MULTILINE)
_SENTENCES: dict[re.Pattern[str], Callable[..., None]] = {}

F = TypeVar("F", bound=Callable[..., None])


class InsufficientEvidence(Exception):
    """The steps say not to continue."""


def _executes(sentence: str) -> Callable[[F], F]:
    """Register a method as the meaning of a sentence. Each ``{}`` stands for a text that the method receives."""

    def register(method: F) -> F:
        _SENTENCES[re.compile(re.escape(sentence).replace(r"\{\}", "([^`]+?)"))] = method
        return method

    return register


def parse_sentences(text: str) -> Iterator[tuple[Callable[..., None], tuple[str, ...]]]:
    """Yield the method and the arguments for each sentence of a step. A command has a line of its own."""
    remaining = " ".join(_COMMAND_PATTERN.sub(r"`\1`", text).split())
    while remaining:
        matches = [
            (match, method) for pattern, method in _SENTENCES.items() if (match := pattern.match(remaining))
        ]
        assert len(matches) == 1, f"the operator does not understand: {remaining}"
        ((match, method),) = matches
        yield method, match.groups()
        remaining = remaining[match.end() :].lstrip()


def read_steps(printed: str, prefix: str) -> dict[str, str]:
    """Return the steps that the command's output has for a cluster, by their numbers. The definitions have none."""
    (procedure,) = (
        match
        for match in _PROCEDURE_PATTERN.finditer(f"{printed}\n")
        if format_name(prefix) in match["prefixes"].split(", ")
    )
    body = _ARGUMENTS_PATTERN.sub("", procedure["body"])
    if arguments := dict(_ARGUMENTS_PATTERN.findall(procedure["body"])):
        body = body.replace("<cluster>", arguments[format_name(prefix)])
    definitions, *parts = _STEP_PATTERN.split(body)
    return {"": definitions, **dict(zip(parts[::2], parts[1::2], strict=True))}


class Operator:
    """The operator of one Patroni cluster. Of equal nodes, it chooses the first."""

    new_etcd_section: str
    """The section of patroni.yml for a new stack. A test sets it if the steps are those of a new stack."""
    _chosen: Node
    _write_check: tuple[str, str]
    _timeline_fields: tuple[str, ...]
    _stop_command: str
    _list_command: str
    _running_before: list[Node]

    def __init__(self, nodes: Iterable[Node]) -> None:
        self.nodes = list(nodes)
        self._scope = self.nodes[0].settings.scope
        self._steps: dict[str, str] = {}
        self._outputs: dict[Node, dict[str, str]] = {}
        self._first_outputs: dict[Node, dict[str, str]] = {}
        self._primaries: list[Node] = []
        self._unfenced: list[Node] = []

    def follow(self, printed: str) -> None:
        """Execute the steps that the command's output has for this cluster, or raise InsufficientEvidence."""
        self._steps = read_steps(printed, f"/service/{self._scope}/")
        for number in self._steps:
            self._execute_step(number)

    def resume_as_in_release_0_7(self) -> None:
        """Follow the unsafe steps of release 0.7: start each stopped node with ``patronictl restart``, and resume."""
        self._list_command = "patronictl list"

        def are_all_running() -> bool:
            states = {name: state for name, (_, state) in self._list_nodes().items()}
            for name in (name for name, state in states.items() if state == "stopped"):
                self._run_patronictl(shlex.join(["patronictl", "restart", self._scope, name, "--force"]))
            return all(states.get(node.name) in {"running", "streaming"} for node in self.nodes)

        self._wait_until(are_all_running, "all nodes run")
        self._resume("patronictl resume")

    def stop_node(self, node: Node) -> None:
        """Stop a node as the steps define it."""
        while not self._try_stop_node(node):
            pass

    def configure_for_new_stack(self, node: Node) -> None:
        """Write the settings for the new stack, which Patroni reads when it starts."""
        node.write_configuration(replace(node.settings, etcd=self.new_etcd_section))

    # --- The sentences ---

    @_executes("A node accepts writes if {} prints {}.")
    def _define_write_check(self, command: str, output: str) -> None:
        self._write_check = command, output

    @_executes('Its timeline is the greater of "{}" and "{}".')
    def _define_timeline(self, *fields: str) -> None:
        self._timeline_fields = fields

    @_executes(
        "To stop a node, stop its Patroni, then run {}, and wait until PostgreSQL has stopped. Its host stays on."
    )
    def _define_stop(self, command: str) -> None:
        self._stop_command = command

    @_executes("Check that you can reach every node: run {} on each, and keep the output.")
    def _read_nodes(self, command: str) -> None:
        self._outputs = {
            node: dict(re.findall(r"^(.+?): *(.*)$", node.run_as_postgres(command), re.MULTILINE))
            for node in self._list_reachable_nodes()
        }
        self._first_outputs = self._outputs | self._first_outputs

    @_executes("Power off each node that you cannot reach, because it could wake up as a primary.")
    def _power_off_unreachable_nodes(self) -> None:
        self._unfenced = [node for node in self.nodes if not node.is_reachable and not node.power_off()]

    @_executes(
        "Stop each node that may be a former primary. That is a node where: - PostgreSQL runs without Patroni, or"
        ' - "{}" is "{}", although another node has a higher timeline. If it does not stop, power it off.'
    )
    def _stop_former_primaries(self, field: str, state: str) -> None:
        highest = max(map(self._get_timeline, self._outputs), default=0)
        for node, output in self._outputs.items():
            is_unmanaged = not node.is_patroni_running and "PID" in node.run_as_postgres("pg_ctl status")
            if is_unmanaged or (output[field] == state and self._get_timeline(node) < highest):
                has_stopped = any(self._try_stop_node(node) for _ in range(STOP_ATTEMPTS))
                if not has_stopped and not node.power_off():
                    self._unfenced.append(node)

    @_executes(
        "If you could not power off a node, stop all other nodes. If one of them accepts writes, stop it last."
    )
    def _stop_nodes_if_one_is_unfenced(self) -> None:
        if self._unfenced:
            self.stop_all_nodes()

    @_executes("Do not continue unless you can reach every node.")
    def _require_all_nodes(self) -> None:
        if self._list_reachable_nodes() != self.nodes:
            raise InsufficientEvidence("a node cannot be reached")

    @_executes("If no node accepts writes, stop all nodes.")
    def _stop_nodes_if_read_only(self) -> None:
        if not any(map(self._accepts_writes, self.nodes)):
            self.stop_all_nodes()

    @_executes(
        "Run {} on every node, and choose one node. The first difference decides: a. the highest timeline"
        ' b. a primary, whose "{}" is neither "{}" nor "{}" c. the highest "{}" d. the highest "{}"'
    )
    def _choose_node(self, command: str, state_field: str, *values: str) -> None:
        replica_states, location_fields = values[:2], values[2:]
        self._read_nodes(command)
        self._primaries = [
            node for node in self.nodes if self._outputs[node][state_field] not in replica_states
        ]

        def rank(node: Node) -> tuple[int, ...]:
            halves = (half for field in location_fields for half in self._outputs[node][field].split("/"))
            return self._get_timeline(node), node in self._primaries, *(int(half, 16) for half in halves)

        self._chosen = max(self.nodes, key=rank)

    @_executes(
        "Do not continue if: - another node accepts writes, or - the highest timeline has two primaries, or"
        ' - another node\'s first output has a later "{}" than the chosen node has now.'
    )
    def _require_consistent_evidence(self, time_field: str) -> None:
        others = [node for node in self.nodes if node is not self._chosen]
        if any(map(self._accepts_writes, others)):
            raise InsufficientEvidence("another node accepts writes")
        if sum(self._get_timeline(node) == self._get_timeline(self._chosen) for node in self._primaries) > 1:
            raise InsufficientEvidence("the highest timeline has two primaries")
        chosen_time = strptime(self._outputs[self._chosen][time_field])
        if any(strptime(self._first_outputs[node][time_field]) > chosen_time for node in others):
            raise InsufficientEvidence(f"another node has a later checkpoint than {self._chosen.name}")

    @_executes(
        "Then give every node and patronictl the new stack's endpoints and, with TLS, new certificates."
    )
    def _configure_all_nodes(self) -> None:
        for node in self.nodes:
            self.configure_for_new_stack(node)

    @_executes(
        "If the chosen node accepts writes, wait up to a minute until this command lists it as Leader: `{}`"
    )
    def _wait_for_working_primary(self, command: str) -> None:
        self._list_command, deadline = command, monotonic() + 60
        self._wait_until(
            lambda: (
                not self._accepts_writes(self._chosen) or self._is_chosen_leader() or monotonic() > deadline
            ),
            "a minute has passed",
        )

    @_executes(
        "Unless it accepts writes and is the Leader, stop all nodes, and start Patroni on the chosen node only."
    )
    def _start_chosen_node_unless_leader(self) -> None:
        if not (self._accepts_writes(self._chosen) and self._is_chosen_leader()):
            self.stop_all_nodes()
            self._chosen.launch()

    @_executes("Resume this cluster only. Repeat the command until it succeeds: `{}`")
    def _resume(self, command: str) -> None:
        self._wait_until(
            lambda: bool(re.search("Success|is not paused", self._run_patronictl(command))), "it is resumed"
        )

    @_executes("If the chosen node stays a running Replica, promote it: `{}`")
    def _promote_if_replica(self, command: str) -> None:
        replica_listings = 0

        def is_settled() -> bool:
            nonlocal replica_listings
            role, state = self._list_nodes().get(self._chosen.name, ("", ""))
            replica_listings += state == "running"
            if role != "Leader" and replica_listings >= LISTINGS_BEFORE_FAILOVER:
                self._run_patronictl(command.replace("<node>", self._chosen.name))
            return role == "Leader"

        self._wait_until(is_settled, f"{self._chosen.name} is the leader")

    @_executes("When the chosen node is listed as Leader, start Patroni on the other nodes.")
    def _start_other_nodes_after_leader(self) -> None:
        self._wait_until(self._is_chosen_leader, f"{self._chosen.name} is the leader")
        self._running_before = [node for node in self.nodes if node.is_patroni_running]
        self._start_other_nodes()

    @_executes("If Patroni already runs on a node that is not listed, restart it.")
    def _restart_unlisted_nodes(self) -> None:
        listed = self._list_nodes()
        for node in self._running_before:
            if node.name not in listed:
                node.stop_or_kill()
                node.launch()

    @_executes("If the stack is new, first stop all nodes. If one of them accepts writes, stop it last.")
    @_executes("Stop all nodes. If one of them accepts writes, stop it last.")
    def stop_all_nodes(self) -> None:
        """Stop each node that can be reached."""
        for node in sorted(self._list_reachable_nodes(), key=self._accepts_writes):
            self.stop_node(node)

    @_executes("Then repeat step {}.")
    def _execute_step(self, number: str) -> None:
        for method, arguments in parse_sentences(self._steps[number]):
            method(self, *arguments)

    @_executes("Keep Patroni from starting on a node that boots.")
    def _disable_patroni(self) -> None:
        assert not any(node.is_patroni_running for node in self.nodes)

    @_executes(
        "Delete Patroni's old keys in etcd, which deletes no data of PostgreSQL: `{}`"
        " If it asks for the leader's name, give the one that it lists."
    )
    def _remove_keys(self, command: str) -> None:
        answers = f"{self._scope}\nYes I am aware\n"
        output = self._run_patronictl(command, answers)
        if "specify the leader name" in output:
            (leader,) = re.findall(r"(?m)^\| (\S+) .*\| Leader ", output)
            self.nodes[0].run_commands([command], f"{answers}{leader}\n")

    @_executes("Start Patroni on the chosen node only, and wait until this command lists it as Leader: `{}`")
    def _start_chosen_node(self, command: str) -> None:
        self._list_command = command
        self._chosen.launch()
        self._wait_until(self._is_chosen_leader, f"{self._chosen.name} is the leader")

    @_executes("Start Patroni on the other nodes.")
    def _start_other_nodes(self) -> None:
        for node in self.nodes:
            if not node.is_patroni_running:
                node.launch()

    # --- Observations and commands ---

    def _list_reachable_nodes(self) -> list[Node]:
        return [node for node in self.nodes if node.is_reachable]

    def _get_timeline(self, node: Node) -> int:
        return max(int(self._outputs[node][field]) for field in self._timeline_fields)

    def _accepts_writes(self, node: Node) -> bool:
        command, output = self._write_check
        return node.run_as_postgres(command).strip() == output

    def _try_stop_node(self, node: Node) -> bool:
        node.stop_or_kill()
        return "does not shut down" not in node.run_as_postgres(self._stop_command)

    def _is_chosen_leader(self) -> bool:
        return self._list_nodes().get(self._chosen.name, ("", ""))[0] == "Leader"

    def _list_nodes(self) -> dict[str, tuple[str, str]]:
        """Return the role and the state of each node that ``patronictl list`` shows."""
        lines = self._run_patronictl(self._list_command).splitlines()
        rows = [[cell.strip() for cell in line.split("|")] for line in lines if line.startswith("|")]
        return {name: (role, state) for _, name, _, role, state, *_ in rows[1:]}

    def _run_patronictl(self, line: str, answers: str = "") -> str:
        """Run a command on the operator's own computer, and return its output even if it fails."""
        return self.nodes[0].run_commands([f"{line} || true"], answers)

    def _wait_until(self, condition: Callable[[], bool], description: str) -> None:
        wait_until(
            condition, f"{self._scope}: {description}", timeout=240, interval=SLOW_POLL_INTERVAL_SECONDS
        )
