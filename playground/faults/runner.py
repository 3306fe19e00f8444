"""Run the faults, several at a time. Each gets a new stack, or one that an earlier fault has left healthy."""

from __future__ import annotations

import threading
import time
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from etcd_resize.errors import EtcdResizeError
from playground.client.local import Playground
from playground.faults import checks, invariants, names
from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.report import FaultResult
from playground.faults.world import FaultWorld
from playground.host.waiting import wait_until
from playground.load.connections import NoResponseError
from playground.load.write_stream import WriteStream
from playground.load.writer import WriterTiming

WRITE_PAUSE_SECONDS = 0.02
"""The pause between two writes. It limits the load, because many stacks share two processors."""

LOOKAHEAD_FAULT_COUNT = 40
"""How many pending faults a worker searches for one that starts at the current size of its stack."""


@dataclass
class FaultRunner:
    """A runner that executes faults in a playground, and calls ``on_result`` as soon as each has finished."""

    cloud: Playground
    mailbox: ResponseMailbox
    on_result: Callable[[FaultResult], None]
    results: dict[str, FaultResult] = field(default_factory=dict)
    _stacks_created: int = 0
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def run_faults(self, faults: Sequence[Fault], workers: int) -> list[FaultResult]:
        """Run all faults in ``workers`` parallel threads, and return their results in the order of ``faults``."""
        pending = list(faults)
        threads = [
            threading.Thread(target=self._run_worker, args=(pending,), name=f"worker-{number}", daemon=True)
            for number in range(workers)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        return [self.results[fault.name] for fault in faults]

    def _run_worker(self, pending: list[Fault]) -> None:
        """Run the pending fault scenarios, reusing one stack where possible, and then delete the stack."""
        world: FaultWorld | None = None
        while True:
            fault = self._take_next_fault(pending, world)
            if fault is None:
                break
            if reason := fault.skip():
                self._record_result(
                    FaultResult(fault.name, fault.group, fault.cause, fault.after, None, sentence=reason)
                )
                continue
            world = self._run_and_record_fault(fault, world)
        if world:
            world.delete_stack_and_leftover_instances()

    def _take_next_fault(self, pending: list[Fault], world: FaultWorld | None) -> Fault | None:
        """Remove a fault scenario from ``pending`` and return it, or return None if the list is empty.

        Prefer a scenario whose initial cluster size equals the current size of the worker's stack.
        """
        with self._lock:
            if not pending:
                return None
            size = world.size if world else 0
            fault = next(
                (
                    candidate
                    for candidate in pending[:LOOKAHEAD_FAULT_COUNT]
                    if candidate.size == size and not candidate.alone
                ),
                pending[0],
            )
            pending.remove(fault)
            return fault

    def _run_and_record_fault(self, fault: Fault, world: FaultWorld | None) -> FaultWorld | None:
        """Run one fault scenario, and record its result. An exception counts as a failure of the scenario.

        Return the stack if the next scenario can reuse it. Otherwise, delete the stack and return None.
        """
        started_at = time.monotonic()
        try:
            world = self._reuse_or_create_stack(fault, world)
            row = self._run_fault_under_load(fault, world)
        except Exception as error:  # noqa: BLE001 - a scenario that raises counts as failed
            frame = traceback.extract_tb(error.__traceback__)[-1]
            problem = f"{type(error).__name__}: {error} ({frame.name}, line {frame.lineno})"
            state = world.status if world else ""
            row = FaultResult(
                fault.name,
                fault.group,
                fault.cause,
                fault.after,
                held=False,
                seconds=round(time.monotonic() - started_at, 1),
                end_state=state,
                problems=(*(world.problems if world else ()), problem),
            )
        self._record_result(row)
        if world and (not row.held or fault.ends_deleted or fault.etcd):
            world.delete_stack_and_leftover_instances()
            return None
        return world

    def _reuse_or_create_stack(self, fault: Fault, world: FaultWorld | None) -> FaultWorld:
        """Return a healthy stack with the cluster size at which the fault scenario starts.

        Reuse and resize the given stack if possible. Otherwise, delete it and create a new stack.
        """
        if world and not fault.alone and world.tls == (fault.tls == "on"):
            world.reset_control_files()
            if world.size == fault.size or world.deploy(fault.size).ok:
                world.wait_for_healthy_voters(fault.size)
                return world
        if world:
            world.delete_stack_and_leftover_instances()
        with self._lock:
            self._stacks_created += 1
            created = FaultWorld(self.cloud, f"f{self._stacks_created}")
        version = {"EtcdVersion": self.cloud.format_etcd_version_parameter(fault.etcd)} if fault.etcd else {}
        if fault.size:
            # The playground runs the health schedule, which would restart a member that a slow scenario keeps down.
            created.resize(fault.size, Tls=fault.tls, RestartMembers="off", **version)
        return created

    def _run_fault_under_load(self, fault: Fault, world: FaultWorld) -> FaultResult:
        """Run a fault scenario while a client writes to the cluster, verify the recovery, and return the result."""
        world.skip_past_journal_records()
        world.problems = []
        started_at = time.monotonic()
        run = f"{world.stack}-{abs(hash(fault.name)) % 10**8}"
        stream = world.write_stream = WriteStream(
            lambda: world.endpoints, world.client_bundle, run, WriterTiming(pause=WRITE_PAUSE_SECONDS)
        )
        world.observations = stream.observer.history
        try:
            if fault.size:
                stream.start()
            fault.run(world, self.mailbox)
            state, failure_reason = world.outcome or (world.status, world.failure_reason)
            lost_writes = self._verify_recovery_and_find_lost_writes(fault, world, stream)
        finally:
            stream.close()
        seconds = time.monotonic() - started_at
        ledger = stream.ledger
        statistics = ledger.compute_statistics()
        checks.check_writes(world, lost_writes, ledger.failures, is_outage=fault.outage)
        return FaultResult(
            fault.name,
            fault.group,
            fault.cause,
            fault.after,
            held=not world.problems,
            seconds=round(seconds, 1),
            acked=statistics.acked,
            lost=len(lost_writes),
            failed=statistics.failed,
            longest_gap_ms=round(statistics.longest_gap_ms, 1),
            end_state=state,
            sentence=failure_reason,
            problems=tuple(world.problems),
            generated=world.generated_faults,
        )

    def _verify_recovery_and_find_lost_writes(
        self, fault: Fault, world: FaultWorld, stream: WriteStream
    ) -> list[int]:
        """Remove the injected faults, check the cluster's invariants, and check that another resize succeeds.

        Record failed checks in ``world.problems``. Stop the writer, and return the numbers of the acknowledged
        writes that were lost. If the scenario deletes the stack, check only that the deletion has completed and
        has left no DNS records.
        """
        world.reset_control_files()
        if fault.ends_deleted:
            world.expect_stack_status("DELETE_COMPLETE")
            world.problems += names.find_name_violations(world, fault.name_exemption)
            stream.stop()
            return world.lost_writes
        checks.check_members_and_machines(world)
        checks.check_names(world, fault.name_exemption)
        checks.check_past_events(world, pauses=fault.pauses)
        self._check_next_resize_and_terminate_leftovers(world, fault.next_size)
        world.problems += (
            f"after the next resize, {problem}" for problem in names.find_name_violations(world)
        )
        return stream.stop_and_find_lost_writes()

    def _check_next_resize_and_terminate_leftovers(self, world: FaultWorld, size: int) -> None:
        """Resize the cluster after a fault scenario, and record a problem unless the cluster becomes healthy.

        Terminate any leftover machine that has no member. Such a machine is also a problem unless the stack's
        events report that its deletion has failed.
        """
        if world.size == size:  # CloudFormation rejects an update that changes nothing.
            world.expect(
                world.problems, "the next resize would change nothing: the fault's next_size is wrong"
            )
            size += 1
        deployment = world.deploy(size)
        world.expect(deployment.ok, f"the next resize ended in {deployment.status}: {deployment.reason}")
        try:
            wait_until(
                lambda: world.has_healthy_voters(size),
                f"{size} healthy members after the next resize",
                checks.SETTLE_TIMEOUT_SECONDS,
            )
            for machine in invariants.find_leftover_machines(world):
                world.expect(
                    invariants.is_failed_deletion_reported(world, machine.name),
                    f"{machine.name} ({machine.instance}) has no member, and no event of the stack reports it",
                )
                world.terminate_instance_and_delete_interfaces(machine.instance)
        except (TimeoutError, EtcdResizeError, NoResponseError) as problem:
            world.problems.append(str(problem))

    def _record_result(self, row: FaultResult) -> None:
        with self._lock:
            self.results[row.name] = row
        self.on_result(row)
