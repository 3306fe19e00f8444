"""Runs the faults, a few at the same time. Each gets a new stack, or one that is healthy after the last fault."""

from __future__ import annotations

import threading
import time
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from etcd_resize.errors import EtcdResizeError
from playground.client.local import Playground
from playground.faults import checks
from playground.faults.fault import Fault
from playground.faults.mailbox import Mailbox
from playground.faults.report import Row
from playground.faults.world import Breakable
from playground.host.waiting import wait_until
from playground.load.connections import NoAnswerError
from playground.load.stream import Stream
from playground.load.writer import Timing

SETTLE_SECONDS = 15.0
"""How long an election, or the end of a machine, may take before a problem counts."""

PAUSE_SECONDS = 0.02
"""The pause between two writes, because many stacks share two processors."""

LOOK_AHEAD = 40
"""How many of the next faults a thread searches for one that begins with the size of its stack."""


@dataclass
class Runner:
    """Runs faults in a playground. It calls ``tell`` with each row as soon as the fault has ended."""

    cloud: Playground
    mailbox: Mailbox
    tell: Callable[[Row], None]
    rows: dict[str, Row] = field(default_factory=dict)
    _stacks_created: int = 0
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def run(self, faults: Sequence[Fault], lanes: int) -> list[Row]:
        """Run all faults, ``lanes`` at the same time. Returns their rows, in the order of ``faults``."""
        waiting = list(faults)
        threads = [
            threading.Thread(target=self._lane, args=(waiting,), name=f"lane-{number}", daemon=True)
            for number in range(lanes)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        return [self.rows[fault.name] for fault in faults]

    def _lane(self, waiting: list[Fault]) -> None:
        world: Breakable | None = None
        while True:
            fault = self._next(waiting, world)
            if fault is None:
                break
            if reason := fault.skip():
                self._keep(Row(fault.name, fault.group, fault.cause, fault.after, None, sentence=reason))
                continue
            world = self._try(fault, world)
        if world:
            self._retire(world)

    def _next(self, waiting: list[Fault], world: Breakable | None) -> Fault | None:
        """The next fault: one that begins with the size of the stack, else the first one that is left."""
        with self._lock:
            if not waiting:
                return None
            size = world.size if world else 0
            fault = next(
                (
                    candidate
                    for candidate in waiting[:LOOK_AHEAD]
                    if candidate.size == size and not candidate.alone
                ),
                waiting[0],
            )
            waiting.remove(fault)
            return fault

    def _try(self, fault: Fault, world: Breakable | None) -> Breakable | None:
        """Run one fault. Returns its stack if the next fault can use it."""
        begun = time.monotonic()
        try:
            world = self._prepared(fault, world)
            row = self._tried(fault, world)
        except Exception as error:  # noqa: BLE001 - a row that breaks is one that did not hold
            where = traceback.extract_tb(error.__traceback__)[-1]
            problem = f"{type(error).__name__}: {error} ({where.name}, line {where.lineno})"
            state = world.status if world else ""
            row = Row(
                fault.name,
                fault.group,
                fault.cause,
                fault.after,
                held=False,
                seconds=round(time.monotonic() - begun, 1),
                end_state=state,
                problems=(*(world.problems if world else ()), problem),
            )
        self._keep(row)
        if world and (not row.held or fault.ends_deleted or fault.etcd):
            self._retire(world)
            return None
        return world

    def _prepared(self, fault: Fault, world: Breakable | None) -> Breakable:
        """A healthy stack of the size with which the fault begins."""
        if world and not fault.alone and world.tls == (fault.tls == "on"):
            world.lift_all()
            if world.size == fault.size or world.deploy(fault.size).ok:
                world.wait_whole(fault.size)
                return world
        if world:
            self._retire(world)
        with self._lock:
            self._stacks_created += 1
            created = Breakable(self.cloud, f"f{self._stacks_created}")
        version = {"EtcdVersion": self.cloud.etcd_version(fault.etcd)} if fault.etcd else {}
        created.resize(fault.size, Tls=fault.tls, **version)
        return created

    def _tried(self, fault: Fault, world: Breakable) -> Row:
        world.mark()
        world.problems = []
        begun = time.monotonic()
        run = f"{world.stack}-{abs(hash(fault.name)) % 10**8}"
        stream = Stream(lambda: world.endpoints, world.client_bundle, run, Timing(pause=PAUSE_SECONDS))
        world.seen = stream.observer.history
        try:
            stream.start()
            fault.run(world, self.mailbox)
            state, sentence = world.status, world.reason
            missing = self._judged(fault, world, stream)
        finally:
            stream.close()
        seconds = time.monotonic() - begun
        ledger = stream.ledger
        figures = ledger.figures()
        world.expect(not missing, f"{len(missing)} acknowledged writes are lost: {missing[:5]}")
        if not fault.outage:
            world.expect(not ledger.failures, f"{figures.failed} writes failed: {ledger.failures[:1]}")
        return Row(
            fault.name,
            fault.group,
            fault.cause,
            fault.after,
            held=not world.problems,
            seconds=round(seconds, 1),
            acked=figures.acked,
            lost=len(missing),
            failed=figures.failed,
            longest_gap_ms=round(figures.longest_gap_ms, 1),
            end_state=state,
            sentence=sentence,
            problems=tuple(world.problems),
        )

    def _judged(self, fault: Fault, world: Breakable, stream: Stream) -> list[int]:
        """End what is broken, then check what must hold. Returns the acknowledged writes that are lost."""
        world.lift_all()
        if fault.ends_deleted:
            world.expect_status("DELETE_COMPLETE")
            stream.stop()
            return []
        self._check(world)
        world.problems += [
            problem
            for problem in checks.all_the_while(world)
            if not (fault.pauses and "unstarted" in problem)
        ]
        self._resize_cleanly(world, fault.next_size)
        return stream.lost()

    def _check(self, world: Breakable) -> None:
        """Note what is still wrong after SETTLE_SECONDS."""
        deadline = time.monotonic() + SETTLE_SECONDS
        while (problems := list(checks.standing(world))) and time.monotonic() < deadline:
            time.sleep(0.3)
        world.problems += problems

    def _resize_cleanly(self, world: Breakable, size: int) -> None:
        """The next resize must succeed. If it leaves a machine over, the stack's events must say so."""
        if world.size == size:  # CloudFormation refuses an update without a change
            world.expect(world.problems, "the next resize would change nothing: a mistake in the table")
            size += 1
        deployment = world.deploy(size)
        world.expect(deployment.ok, f"the next resize ended in {deployment.status}: {deployment.reason}")
        try:
            wait_until(
                lambda: world.is_whole(size), f"{size} healthy members after the next resize", SETTLE_SECONDS
            )
            for machine in checks.left_over(world):
                world.expect(
                    checks.is_reported(world, machine.name),
                    f"{machine.name} ({machine.instance}) has no member, and no event of the stack reports it",
                )
                world.terminate(machine.instance)
        except (TimeoutError, EtcdResizeError, NoAnswerError) as problem:
            world.problems.append(str(problem))

    def _retire(self, world: Breakable) -> None:
        """Delete a stack that is not needed any more, whatever state it is in."""
        world.lift_all()
        world.end()
        for machine in world.machines:
            world.terminate(machine.instance)

    def _keep(self, row: Row) -> None:
        with self._lock:
            self.rows[row.name] = row
        self.tell(row)
