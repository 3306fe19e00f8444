"""Run an operation on a prepared stack, and follow its advice as a user who gives nothing up."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from tests.support.account.advice import MAX_ADVISED_COMMANDS, find_advice
from tests.support.account.terminal import Terminal
from tests.support.sweep.interception import Interceptor
from tests.support.sweep.outcomes import Outcome
from tests.support.sweep.stack import SweptCluster, SweptStack

PAUSE_SECONDS = 300.0
"""How long the user waits before the next attempt."""
_LOSSY_OPTION_PATTERN = re.compile(r"--(give-up|abandon|without-snapshot|leases)| restore ")
_ADVISED_COMMAND_PATTERN = re.compile(r"etcd-resize (?:repair|status)(?! --)")


class Operation:
    """A command of ``etcd-resize`` on one stack."""

    cluster_type = SweptCluster
    outlasts_outages = False
    """Whether the operation must succeed by itself if an outage ends within a minute."""

    def __init__(self, world: SweptStack, arguments: str) -> None:
        world.enforce_lambda_limit()
        world.begin_recording()
        self.world, self.command, self.cluster = world, f"etcd-resize {arguments}", self.cluster_type(world)
        self.interceptor = Interceptor(world, self.cluster.account)
        self.transcript: list[str] = []
        self.is_finished = False
        self.updates: list[tuple[frozenset[str], Outcome]] = []
        """The changed parameters of each stack update, with the state in which it has begun."""
        self.before_update: Callable[[], None] = lambda: None
        world.before_update = self._record_update

    def _record_update(self, parameters: frozenset[str]) -> None:
        self.updates.append((parameters, self.observe_outcome()))
        self.before_update()

    @contextmanager
    def replace_edges(self) -> Iterator[None]:
        """Connect the product to the fakes."""
        with self.cluster.account.replace_edges(), self.interceptor.install():
            yield

    def run_command(self, line: str) -> Terminal:
        """Run a command line, confirm its questions, and add its output to the transcript."""
        terminal = self.cluster.account.run(line)
        self.transcript.append(f"$ {line}\n{terminal.output}")
        return terminal

    def attempt(self) -> None:
        """Run the operation once."""
        self.is_finished = self.run_command(self.command).exit_status == 0

    def finish(self) -> None:
        """Follow the advice and repeat the operation, until that succeeds or the user's patience ends."""
        for _ in range(MAX_ADVISED_COMMANDS):
            if self.is_finished:
                return
            self.world.clock.sleep(PAUSE_SECONDS)
            self.follow_advice()
            if not self.is_finished:
                self.attempt()

    def read_advice(self) -> str:
        """Return the command that the last output advises, or an empty string."""
        output = self.transcript[-1].partition("\n")[2]
        return find_advice(output) or next(reversed(_ADVISED_COMMAND_PATTERN.findall(output)), "")

    def follow_advice(self) -> None:
        """Run the advised command, unless that gives data up."""
        if (advice := self.read_advice()) == "etcd-resize status":
            advice = find_advice(self.run_command(advice).output)
        if advice and not (self.command.startswith(advice) or _LOSSY_OPTION_PATTERN.search(advice)):
            for line in advice.split(" && "):
                self.run_command(line)

    def compute_fingerprint(self) -> int:
        """Hash the advice, and the state of the fakes apart from the time."""
        world, stack = self.world, self.cluster.stack
        bucket = (world.bucket.s3.objects, world.bucket.snapshots, [*world.bucket.restorations])
        members = (world.hosts, world.instances, world.etcd.members, world.zone.records)
        cloudformation = (stack.status, stack.parameters, [*stack.resources], world.stacks.updates)
        return hash((self.read_advice(), self.observe_outcome(), repr((bucket, members, cloudformation))))

    def observe_outcome(self) -> Outcome:
        """Return what has become of the data and of the members."""
        world, database = self.world, self.world.read_database()
        return Outcome(
            self.is_finished,
            database.writes if database else None,
            world.collect_kept_writes(),
            frozenset(world.disruptions),
        )


@dataclass(frozen=True)
class SweptWorld:
    """A situation, and the operation that runs in it."""

    name: str
    prepare: Callable[[], Operation]
    holds_back: bool = False
    """Whether the operation refuses or waits even without an error. Nothing is then left to finish."""
    includes_update: bool = False
    """Whether calls also fail once a stack update has begun. Most recoveries end with a replacement, so few need it."""
    covered_caller: str = ""
    """A function of the product whose calls another world fails in the same situation."""
