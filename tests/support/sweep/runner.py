"""Run the cases of one world. Each case is a child process, which is forked at the call that it fails."""

from __future__ import annotations

import gc
import os
import pickle
import random
import re
import shutil
import signal
import traceback
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from tempfile import mkdtemp
from typing import NoReturn
from unittest.mock import Mock, patch

from etcd_resize.aws import heartbeat
from etcd_resize_cli.repair.messages import progress
from tests.support.fakes.recovery.mishaps import Mishap
from tests.support.fakes.speedups import poll_rarely, speed_up_fake_stacks
from tests.support.sweep.calls import FOLLOW_UP_PREFIX, PROMPT_PREFIX, OutsideCall, find_call_site
from tests.support.sweep.faults import Duration, ErrorKind, Fault
from tests.support.sweep.follow_ups import follow_refusal
from tests.support.sweep.operations import Operation, SweptWorld
from tests.support.sweep.outcomes import compare_disruptions, compare_results

CASE_TIMEOUT_SECONDS = 300
"""The time after which a case counts as endless."""
MISHAPS = frozenset(Mishap)
USER_PREFIXES = (PROMPT_PREFIX, FOLLOW_UP_PREFIX)


@dataclass(frozen=True)
class Selection:
    """The cases to run."""

    call_pattern: str = ""
    kinds: Collection[ErrorKind] = ()
    """The errors for each call. If this is empty, the seed chooses one."""
    durations: Collection[Duration] = tuple(Duration)
    fraction: float = 1.0
    seed: int = 0

    def choose_errors(self, world: SweptWorld, call: OutsideCall) -> Collection[ErrorKind | None]:
        """Return the errors with which a call fails. The choice depends neither on other calls nor on line numbers."""
        generator = random.Random(f"{self.seed} {world.name} {call}")  # noqa: S311 - The choice is no secret.
        if generator.random() >= self.fraction or not re.search(self.call_pattern, str(call)):
            return ()
        if call.operation in MISHAPS or call.operation.startswith(USER_PREFIXES):
            return [None]
        if not world.fails_aws_calls:
            return ()
        return self.kinds or [generator.choice([*ErrorKind])]

    def choose_durations(self, call: OutsideCall) -> list[Duration]:
        """Return how long a call fails. The world changes during only one question."""
        return [Duration.ONCE] if call.operation.startswith(USER_PREFIXES) else list(self.durations)


@dataclass(frozen=True)
class CaseResult:
    """The result of a run with one fault."""

    fault: Fault
    violations: tuple[str, ...]
    transcript: str = ""
    has_failed_request: bool = True
    fingerprints: tuple[int, ...] = ()
    """The states in which the fault has stopped the operation, or in which an update has begun."""


@dataclass
class WorldResult:
    """The results of all selected cases of a world."""

    transcript: str
    """The output of the run without an error."""
    safe_fingerprints: set[int]
    """The states from which a run has gone on without a violation."""
    violations: tuple[str, ...] = ()
    """The violations of the run without an error."""
    calls: list[OutsideCall] = field(default_factory=list)
    runs: list[CaseResult] = field(default_factory=list)
    case_count: int = 0
    """The number of cases that the runs cover. Several durations often give the same run."""

    def add_run(self, run: CaseResult, case_count: int) -> None:
        """Record a run that covers this many cases."""
        self.runs.append(run)
        self.case_count += case_count
        if not run.violations:
            self.safe_fingerprints.update(run.fingerprints)


def sweep_world(world: SweptWorld, selection: Selection) -> WorldResult:
    """Run a world's operation without an error, and then with each selected fault."""
    with _prepare_process():
        # This run also fills the caches, which each child would otherwise fill again.
        operation = _prepare_operation(world)
        fingerprints: list[int] = []
        operation.world.before_update = lambda names: fingerprints.append(_hash_update(operation, names))
        with operation.replace_edges():
            operation.attempt()
        operation.check_writes()

        result = WorldResult("\n".join(operation.transcript), set(fingerprints))
        if operation.is_finished == world.holds_back:
            operation.violations.append("it no longer refuses" if world.holds_back else "it does not finish")
        result.violations = tuple(dict.fromkeys(operation.violations))
        _ForkingRun(world, selection, operation, result).run()
    return result


def _prepare_operation(world: SweptWorld) -> Operation:
    operation = world.prepare()
    operation.world.has_busy_clients = True
    return operation


def _hash_update(operation: Operation, parameter_names: frozenset[str]) -> int:
    return hash((parameter_names, operation.compute_fingerprint()))


@contextmanager
def _prepare_process() -> Iterator[None]:
    """Speed up the fakes, and turn off the threads that show progress, whose locks a child could inherit."""
    with (
        speed_up_fake_stacks(),
        poll_rarely(),
        patch.object(heartbeat, "emit_heartbeat_metric", lambda *_: None),
        patch.object(progress, "threading", Mock()),
        patch("rich.live._RefreshThread.start", lambda _: None),
    ):
        yield


class _ForkingRun:
    """A run without an error, from which the cases branch off."""

    def __init__(
        self, world: SweptWorld, selection: Selection, reference: Operation, result: WorldResult
    ) -> None:
        self._world = world
        self._selection = selection
        self._result = result
        self._expected = reference.observe_outcome()
        self._operation = _prepare_operation(world)
        self._interceptor = self._operation.interceptor
        self._seen_calls: set[OutsideCall] = set()
        self._local_operations: set[str] = set()
        """The methods of the adapters that have turned out to send no request."""
        self._fault: Fault | None = None
        """The fault of this child, or None in the parent."""
        self._pipe_to_parent = -1
        self._fingerprints: list[int] = []

    def run(self) -> None:
        """Run the operation. Each child returns from the attempt, too, and then reports to its parent."""
        self._interceptor.before_call = self._fork_cases
        if not self._world.includes_update:
            self._operation.world.before_update = self._end_faults
        with self._operation.replace_edges():
            try:
                self._operation.attempt()
                if not (self._fault or self._operation.is_finished):
                    follow_refusal(self._operation)
            except BaseException as error:
                if not self._fault:
                    raise
                self._report_crash(self._fault, error)
            if self._fault:
                self._finish_case(self._fault)
        assert self._operation.observe_outcome() == self._expected, "the run is not deterministic"

    def _end_faults(self, parameter_names: frozenset[str]) -> None:
        """Let everything work for the update, which replaces the lost members."""
        self._interceptor.fault = self._interceptor.before_call = None
        if self._fault:
            self._end_case_in_known_state(self._fault, _hash_update(self._operation, parameter_names))

    def _end_case_in_known_state(self, fault: Fault, fingerprint: int) -> None:
        """End the case if an earlier run has gone on from the same state without a violation."""
        self._operation.check_writes()
        if self._operation.world_change:
            return

        # A mishap is judged less strictly, so its run vouches only for other mishaps.
        own_fingerprint = fingerprint if fault.kind else hash((fingerprint, Mishap))
        if {fingerprint, own_fingerprint} & self._result.safe_fingerprints:
            self._report(fault)
        self._fingerprints.append(own_fingerprint)

    def _fork_cases(self, operation: str, target: str) -> None:
        """Run the cases of a call that has not been seen yet. In a child, return with the fault in place."""
        if operation in self._local_operations or (operation in MISHAPS and self._has_twin(target)):
            return
        recovery = self._operation.world.state.recovery
        # The functions report an instance's silence to the command, which may then draw the wrong conclusion.
        site = find_call_site(includes_invoker=operation in {Mishap.SILENT_AGENT, Mishap.SILENT_ETCD})
        call = OutsideCall(operation, target, recovery.phase if recovery.unfinished else "", site)
        if call in self._seen_calls or self._world.covered_caller in dict(call.site):
            return

        self._seen_calls.add(call)
        for kind in self._selection.choose_errors(self._world, call):
            pending = self._selection.choose_durations(call)
            while pending:
                if not (case := self._fork(Fault(call, kind, pending[0]))):
                    return
                if kind and not (case.has_failed_request or case.violations):
                    self._local_operations.add(operation)
                    return
                covered = {*pending} & {*case.fault.list_equivalent_durations()}
                pending = [duration for duration in pending if duration not in covered]
                self._result.add_run(case, len(covered))
        self._result.calls.append(call)

    def _has_twin(self, name: str) -> bool:
        """Return whether a member with a lower number is in the same state, so that its mishaps stand for both."""
        states = {
            host.name: (host.database, host.is_powered, host.runs_etcd, host.machine.stopped)
            for host in self._operation.world.hosts.values()
        }
        return any(other < name and state == states.get(name) for other, state in states.items())

    def _fork(self, fault: Fault) -> CaseResult | None:
        """Return None in the child, and the child's result in the parent."""
        # The command remembers failed starts in the user's folder, which must not reach the next case.
        config_folder = mkdtemp(prefix="etcd-resize-case-")
        shutil.copytree(os.environ["XDG_CONFIG_HOME"], config_folder, dirs_exist_ok=True)
        read_end, write_end = os.pipe()
        if not (child := os.fork()):
            gc.disable()  # A collection would copy all memory of the parent.
            signal.alarm(CASE_TIMEOUT_SECONDS)
            os.environ["XDG_CONFIG_HOME"] = config_folder
            self._fault = self._interceptor.fault = fault
            self._pipe_to_parent = write_end
            self._interceptor.before_call = None
            return None

        os.close(write_end)
        with os.fdopen(read_end, "rb") as pipe:
            report = pipe.read()
        os.waitpid(child, 0)
        shutil.rmtree(config_folder)
        return pickle.loads(report) if report else CaseResult(fault, ("it does not end",))  # noqa: S301 - Our child.

    def _finish_case(self, fault: Fault) -> NoReturn:
        """End the fault, follow the advice, and report the violations."""
        operation = self._operation
        self._interceptor.fault = None
        try:
            operation.check_writes()
            if operation.world_change and not operation.world_change.is_harmless:
                operation.finish_recovery()
                self._report(fault)
            if operation.world_change and operation.is_finished != self._expected.is_finished:
                self._report(fault, "a harmless change outdates the confirmation")

            if not (self._world.holds_back or operation.is_finished):
                if operation.outlasts_outages and fault.is_brief_outage:
                    self._report(fault, "it gives up before its deadline")
                self._end_case_in_known_state(fault, operation.compute_fingerprint())
                operation.finish()

            operation.check_writes()
            outcome = operation.observe_outcome()
            violations = list(compare_results(outcome, self._expected))
            # A member that is silent, or does not start, may be restarted or replaced once its data is safe.
            if fault.call.operation not in MISHAPS:
                violations += compare_disruptions(outcome, self._expected)
        except BaseException as error:  # noqa: BLE001 - A child must never return into the code of its parent.
            self._report_crash(fault, error)
        self._report(fault, *violations)

    def _report_crash(self, fault: Fault, error: BaseException) -> NoReturn:
        self._operation.transcript.append("".join(traceback.format_exception(error, limit=-12, chain=False)))
        self._report(fault, f"crash: {error!r:.100}")

    def _report(self, fault: Fault, *violations: str) -> NoReturn:
        try:
            all_violations = (*self._operation.violations, *violations, *self._interceptor.proxy_defects[:1])
            result = CaseResult(
                fault,
                tuple(dict.fromkeys(all_violations)),
                "\n".join(self._operation.transcript),
                bool(self._interceptor.failed_requests),
                tuple(self._fingerprints),
            )
            with os.fdopen(self._pipe_to_parent, "wb") as pipe:
                pickle.dump(result, pipe)
        finally:
            os._exit(0)
