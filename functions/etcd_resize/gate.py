"""Admit the steps that stop, pause or remove a member, or move the leadership, one operation at a time.

The functions and the command share this gate. A step passes it in two stages:

1. ``DisruptionGate.reserve`` acquires the lock. Evidence from before that moment is outdated, because the previous
   holder may have changed the cluster since. The caller then observes the cluster again, and decides again.
2. ``DisruptionGate.admit`` asks the safety rule, and renews the lock. The step must follow immediately.

The lock only has to bridge the time between a check and the visible effect of its step. From then on, the safety rule
itself holds other steps back. The lock may therefore expire while its holder is still working.

``tests/unit/test_gate_coverage.py`` fails if code takes such a step without the gate.
"""

from __future__ import annotations

import logging
import math
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Protocol, Self

from etcd_resize.errors import MalformedRecord, Refused, Retryable
from etcd_resize.model.plan import Clock
from etcd_resize.model.restart_lock import RestartLock
from etcd_resize.planning.disruptions import Disruption

LEASE_SECONDS = 300.0
"""How long the lock lasts after a step has begun. A holder that crashes blocks other operations for this long."""
STEP_VISIBLE_SECONDS = 30.0
"""How long an admitted step may take until its effect shows in the health of the members."""

logger = logging.getLogger(__name__)


class LockStore(Protocol):
    """The storage of the lock. Both methods raise Refused if it is not accessible."""

    def read_restart_lock(self, prefix: str) -> RestartLock:
        """Return the stored lock of a stack. Raises MalformedRecord if it is damaged."""

    def write_restart_lock(self, prefix: str, lock: RestartLock) -> bool:
        """Store the lock, unless it has changed since it was last read, and return whether it was stored."""


class LockHeld(Refused):
    """Another operation holds the lock."""


@dataclass
class DisruptionGate:
    """The passage of one operation's disruptive steps. Leaving the ``with`` block releases the lock."""

    store: LockStore
    prefix: str
    clock: Clock
    holder: str
    """The operation, as a refusal names it to other users."""
    is_stack_event: bool = False
    """Whether the operation is the newest event of CloudFormation, which overtakes all earlier events."""
    may_overtake: Callable[[], bool] = lambda: False
    """Whether the operation is a rollback or a recovery, which no lock may block. It is asked only in a conflict."""
    warn_without_lock: Callable[[Refused], None] | None = None
    """If this is set, an inaccessible lock is reported to it once, and the steps continue without the lock."""
    _token: str = field(default_factory=lambda: uuid.uuid4().hex)
    _has_lock: bool = False
    _is_lock_accessible: bool = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        try:
            if self._has_lock and self._read_lock().token == self._token:
                self.store.write_restart_lock(self.prefix, RestartLock())
        except Refused as error:
            logger.info("the lock for restarts stays until it expires: %s", error)
        self._has_lock = False

    def reserve(self, disruption: Disruption) -> bool:
        """Acquire the lock if the step needs it, and return whether the caller must now gather its evidence again.

        Raises LockHeld if another operation holds the lock.
        """
        if self._has_lock or not self._is_lock_accessible:
            return False
        try:
            if disruption.needs_lock:
                self._acquire_lock()
            elif disruption.running_voters:
                self._check_members_not_in_other_step(disruption)
        except LockHeld:
            raise
        except Refused as error:
            self._continue_without_lock_or_raise(error)
        return self._has_lock

    def admit(self, disruption: Disruption, *, is_confirmed: bool = False) -> None:
        """Let a step pass, or raise Retryable if it is unsafe, or if the lock was not held since ``reserve``.

        ``is_confirmed`` says that the user has accepted an outage.
        """
        verdict = disruption.judge()
        if verdict.is_unsafe and not is_confirmed:
            raise Retryable(verdict.reason, verdict.remedy)
        if not (disruption.needs_lock and self._is_lock_accessible):
            return

        now = self.clock.time()
        members = tuple(member.id for member in disruption.members)
        try:
            lock = self._read_lock()
            renewed = replace(lock, until=now + LEASE_SECONDS, step_started_at=now, members=members)
            self._has_lock = lock.token == self._token and self.store.write_restart_lock(self.prefix, renewed)
        except Refused as error:
            self._continue_without_lock_or_raise(error)
            return
        if not self._has_lock:
            raise Retryable("another operation has taken over the lock for restarts", "run this again")

    def _acquire_lock(self) -> None:
        """Take the lock if it is free or may be overtaken. Raises LockHeld otherwise."""
        while not self._has_lock:
            previous = self._read_lock()
            now = self.clock.time()
            is_foreign = previous.until > now and not (previous.is_stack_event and self.is_stack_event)
            if is_foreign and not self.may_overtake():
                raise self._build_refusal(previous)
            lock = RestartLock(now + LEASE_SECONDS, self._token, self.holder, self.is_stack_event)
            self._has_lock = self.store.write_restart_lock(self.prefix, lock)
        # The previous holder can begin no further step, but its latest one may not be visible yet.
        remaining = previous.step_started_at + STEP_VISIBLE_SECONDS - now
        if is_foreign and remaining > 0:
            self.clock.sleep(min(remaining, STEP_VISIBLE_SECONDS))

    def _check_members_not_in_other_step(self, disruption: Disruption) -> None:
        """Raise LockHeld if a member is unhealthy only because another operation is restarting or pausing it."""
        lock = self._read_lock()
        is_affected = any(member.id in lock.members for member in disruption.running_voters)
        if is_affected and lock.until > self.clock.time() and not self.may_overtake():
            raise self._build_refusal(lock)

    def _read_lock(self) -> RestartLock:
        """Return the stored lock. A damaged lock counts as expired, because it would otherwise never expire."""
        try:
            return self.store.read_restart_lock(self.prefix)
        except MalformedRecord as error:
            logger.info("ignoring the lock for restarts: %s", error)
            return RestartLock()

    def _continue_without_lock_or_raise(self, error: Refused) -> None:
        if not self.warn_without_lock:
            raise error
        self._is_lock_accessible = False
        self.warn_without_lock(error)

    def _build_refusal(self, lock: RestartLock) -> LockHeld:
        minutes = math.ceil((lock.until - self.clock.time()) / 60)
        return LockHeld(
            f"{lock.holder or 'another command'} is restarting or removing members",
            f"run this again when it has finished. If it was interrupted, its lock expires in {minutes} min",
        )
