"""Run an operation on a prepared stack, and follow its advice as a user who gives nothing up."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace

from tests.support.account.advice import MAX_ADVISED_COMMANDS, find_advice
from tests.support.account.terminal import Terminal
from tests.support.fakes.recovery.write_ledger import WriteLedger
from tests.support.sweep.calls import PROMPT_PREFIX
from tests.support.sweep.fingerprints import describe_state
from tests.support.sweep.interception import Interceptor
from tests.support.sweep.late_answers import WORLD_CHANGES, WorldChange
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
        self.ledger = WriteLedger(world)
        self._earlier_writes = frozenset[float]().union(
            *(copy.writes for copy in self.ledger.list_copies().values())
        )
        self.transcript: list[str] = []
        self.violations: list[str] = []
        """The broken promises so far, which need no comparison with another run."""
        self.world_change: WorldChange | None = None
        """What has happened while the user was asked."""
        self._is_answer_outdated = False
        self.is_finished = False

    @contextmanager
    def replace_edges(self) -> Iterator[None]:
        """Connect the product to the fakes."""
        with self.cluster.account.replace_edges(), self.interceptor.install():
            yield

    def run_command(self, line: str) -> Terminal:
        """Run a command line, confirm its questions, and add its output to the transcript."""
        terminal = Terminal(self._answer_question)
        try:
            with self.ledger.watch_command(line, terminal):
                self.cluster.account.run(line, terminal)
        finally:
            self.transcript.append(f"$ {line}\n{terminal.output}")

        if self._is_answer_outdated and "interrupt the quorum" in self.world.disruptions:
            self.violations.append("an outdated confirmation stops the cluster")
        self._is_answer_outdated = False
        self.check_writes()
        return terminal

    def _answer_question(self, _output: str) -> str:
        """Confirm a question, after the fault has changed the world. Decline if an earlier answer is outdated."""
        if self._is_answer_outdated:
            return "no"

        for change in WORLD_CHANGES:
            if self.interceptor.record_call(f"{PROMPT_PREFIX}{change.name}", ()):
                self.transcript.append(f"While the next command waits for an answer: {change.name}")
                self._change_world(change)
        return "etcd"

    def _change_world(self, change: WorldChange) -> None:
        self.world_change = change
        is_answer_outdated = bool(change.apply(self))
        self.world.synchronize()

        self.ledger.withdraw_consent_for_returned_members()
        self.ledger.set_snapshots_aside_if_restoring(self.command)
        self._is_answer_outdated = is_answer_outdated
        if is_answer_outdated:
            self.world.begin_recording()

    def change_world_between_commands(self, change: WorldChange) -> None:
        """Change the world while no command runs."""
        self.transcript.append(f"Before the next command: {change.name}")
        self.world_change = replace(
            change, is_harmless=False
        )  # The user goes another way than in the first run.
        change.apply(self)
        self.world.synchronize()

    def check_writes(self) -> None:
        """Record a violation if an acknowledged write is neither served nor saved."""
        if self.ledger.find_lost_writes():
            self.violations.append("acknowledged writes are lost")

    def choose_command_line(self) -> str:
        """Return the line for the next attempt. Only the first one asks its questions."""
        return self.command if self.transcript else self.command.removesuffix(" --yes")

    def attempt(self) -> None:
        """Run the operation once."""
        self.is_finished = self.run_command(self.choose_command_line()).exit_status == 0

    def update_with_sam(self, **changes: str) -> None:
        """Run the operation once as a stack update, without the command's checks."""
        stack = self.cluster.stack
        self.cluster.account.refresh_service("cloudformation")
        if stack.status == "UPDATE_ROLLBACK_FAILED":  # CloudFormation accepts no update before this.
            stack.roll_back()

        stack.update(stack.parameters | changes)
        self.transcript += filter(None, (event["ResourceStatusReason"] for event in stack.events))
        self.is_finished = stack.status == "UPDATE_COMPLETE"

    def finish(self) -> None:
        """Follow the advice and repeat the operation, until that succeeds or the user's patience ends."""
        for _ in range(MAX_ADVISED_COMMANDS):
            if self.is_finished:
                return
            self.world.clock.sleep(PAUSE_SECONDS)
            self.follow_advice()
            if not self.is_finished:
                self.attempt()

    def finish_recovery(self) -> None:
        """Repair the cluster if a recovery has begun, because only its end shows what is terminated."""
        if self.world.state.recovery.unfinished and not self.ledger.is_deleting():
            self.world.clock.sleep(PAUSE_SECONDS)
            self.run_command("etcd-resize repair --yes")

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
        advice = self.read_advice() if self.transcript else ""
        return hash((advice, self.observe_outcome(), describe_state(self.cluster, self.ledger)))

    def observe_outcome(self) -> Outcome:
        """Return what has become of the data and of the members."""
        world, database = self.world, self.world.read_database()
        return Outcome(
            self.is_finished,
            database.writes & self._earlier_writes if database else None,
            world.collect_kept_writes() & self._earlier_writes,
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
    fails_aws_calls: bool = True
    """Whether calls to AWS fail, too. They need not if other worlds make the same calls with as much at stake."""
    covered_caller: str = ""
    """A function of the product whose calls another world fails in the same situation."""
