"""Run the cases of one world. Each case is a child process, which is forked at the call that it fails."""

from __future__ import annotations

import gc
import os
import pickle
import random
import re
import signal
import traceback
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import NoReturn
from unittest.mock import Mock, patch

from etcd_resize.aws import heartbeat
from etcd_resize_cli.repair.messages import progress
from tests.support.fakes.speedups import poll_rarely, speed_up_fake_stacks
from tests.support.sweep.calls import OutsideCall, find_call_site
from tests.support.sweep.faults import Duration, ErrorKind, Fault
from tests.support.sweep.operations import Operation, SweptWorld
from tests.support.sweep.outcomes import find_violations

CASE_TIMEOUT_SECONDS = 300
"""The time after which a case counts as endless."""


@dataclass(frozen=True)
class Selection:
    """The cases to run."""

    call_pattern: str = ""
    kinds: Collection[ErrorKind] = ()
    """The errors for each call. If this is empty, the seed chooses one."""
    durations: Collection[Duration] = tuple(Duration)
    fraction: float = 1.0
    seed: int = 0

    def choose_errors(self, world: SweptWorld, call: OutsideCall) -> Collection[ErrorKind]:
        """Return the errors with which a call fails. The choice depends neither on other calls nor on line numbers."""
        generator = random.Random(f"{self.seed} {world.name} {call}")  # noqa: S311 - The choice is no secret.
        if generator.random() >= self.fraction or not re.search(self.call_pattern, str(call)):
            return ()
        return self.kinds or [generator.choice([*ErrorKind])]


@dataclass(frozen=True)
class CaseResult:
    """The result of a run with one fault."""

    fault: Fault
    violations: tuple[str, ...]
    transcript: str = ""
    has_failed_request: bool = True
    fingerprint: int = 0
    """The state in which the fault has stopped the operation, or 0 if it has not."""


@dataclass
class WorldResult:
    """The results of all selected cases of a world."""

    transcript: str
    """The output of the run without an error."""
    calls: list[OutsideCall] = field(default_factory=list)
    runs: list[CaseResult] = field(default_factory=list)
    case_count: int = 0
    """The number of cases that the runs cover. Several durations often give the same run."""


def sweep_world(world: SweptWorld, selection: Selection) -> WorldResult:
    """Run a world's operation without an error, and then with each selected fault."""
    with _prepare_process():
        # This run also fills the caches, which each child would otherwise fill again.
        operation = world.prepare()
        with operation.replace_edges():
            operation.attempt()
        result = WorldResult("\n".join(operation.transcript))
        assert operation.is_finished != world.holds_back, f"{world.name} has changed:\n{result.transcript}"
        _ForkingRun(world, selection, operation, result).run()
    return result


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
        self._world, self._selection, self._result = world, selection, result
        self._expected, self._expected_updates = reference.observe_outcome(), reference.updates
        self._operation: Operation = world.prepare()
        self._interceptor = self._operation.interceptor
        self._local_operations: set[str] = set()
        """The methods of the adapters that have turned out to send no request."""
        self._fault: Fault | None = None
        """The fault of this child, or None in the parent."""
        self._pipe_to_parent = -1
        self._fingerprint = 0

    def run(self) -> None:
        """Run the operation. Each child returns from the attempt, too, and then reports to its parent."""
        self._interceptor.before_call = self._fork_cases
        if not self._world.includes_update:
            self._operation.before_update = self._end_faults
        with self._operation.replace_edges():
            try:
                self._operation.attempt()
            except BaseException as error:
                if not self._fault:
                    raise
                self._report_crash(self._fault, error)
            if self._fault:
                self._finish_case(self._fault)
        assert self._operation.observe_outcome() == self._expected, "the run is not deterministic"

    def _end_faults(self) -> None:
        """Let AWS work for the update, and end a case that begins the expected update with the expected data."""
        self._interceptor.fault = self._interceptor.before_call = None
        if self._fault and self._operation.updates == self._expected_updates:
            self._report(self._fault)

    def _fork_cases(self, operation: str, target: str) -> None:
        """Run the cases of a call that has not been seen yet. In a child, return with the fault in place."""
        if operation in self._local_operations:
            return
        recovery = self._operation.world.state.recovery
        call = OutsideCall(operation, target, recovery.phase if recovery.unfinished else "", find_call_site())
        if call in self._result.calls or self._world.covered_caller in dict(call.site):
            return
        for kind in self._selection.choose_errors(self._world, call):
            pending = [*self._selection.durations]
            while pending:
                if not (case := self._fork(Fault(call, kind, pending[0]))):
                    return
                if not (case.has_failed_request or case.violations):
                    self._local_operations.add(operation)
                    return
                covered = {*pending} & {*case.fault.list_equivalent_durations()}
                pending = [duration for duration in pending if duration not in covered]
                self._result.runs.append(case)
                self._result.case_count += len(covered)
        self._result.calls.append(call)

    def _fork(self, fault: Fault) -> CaseResult | None:
        """Return None in the child, and the child's result in the parent."""
        read_end, write_end = os.pipe()
        if not (child := os.fork()):
            gc.disable()  # A collection would copy all memory of the parent.
            signal.alarm(CASE_TIMEOUT_SECONDS)
            self._fault = self._interceptor.fault = fault
            self._pipe_to_parent, self._interceptor.before_call = write_end, None
            return None
        os.close(write_end)
        with os.fdopen(read_end, "rb") as pipe:
            report = pipe.read()
        os.waitpid(child, 0)
        return pickle.loads(report) if report else CaseResult(fault, ("it does not end",))  # noqa: S301 - Our child.

    def _finish_case(self, fault: Fault) -> NoReturn:
        """Let AWS work again, follow the advice, and report the violations."""
        self._interceptor.fault = None
        try:
            if not (self._world.holds_back or self._operation.is_finished):
                if self._operation.outlasts_outages and fault.is_brief_outage:
                    self._report(fault, "it gives up before its deadline")
                self._fingerprint = self._operation.compute_fingerprint()
                # Many faults stop the operation in the same state, from which an earlier case has finished it.
                if any(
                    run.fingerprint == self._fingerprint and not run.violations for run in self._result.runs
                ):
                    self._report(fault)
                self._operation.finish()
            violations = tuple(find_violations(self._operation.observe_outcome(), self._expected))
        except BaseException as error:  # noqa: BLE001 - A child must never return into the code of its parent.
            self._report_crash(fault, error)
        self._report(fault, *violations)

    def _report_crash(self, fault: Fault, error: BaseException) -> NoReturn:
        self._operation.transcript.append("".join(traceback.format_exception(error, limit=-12, chain=False)))
        self._report(fault, f"crash: {error!r:.100}")

    def _report(self, fault: Fault, *violations: str) -> NoReturn:
        try:
            result = CaseResult(
                fault,
                (*violations, *self._interceptor.proxy_defects[:1]),
                "\n".join(self._operation.transcript),
                bool(self._interceptor.failed_requests),
                self._fingerprint,
            )
            with os.fdopen(self._pipe_to_parent, "wb") as pipe:
                pickle.dump(result, pipe)
        finally:
            os._exit(0)
