"""Test both locks on the real ``StateStore``, with a rival that writes between a read and the next write."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcd_resize.aws.bucket.state import StateStore
from etcd_resize.errors import Overtaken, Retryable
from etcd_resize.gate import DisruptionGate, LockHeld
from etcd_resize.model.records import State
from etcd_resize.model.restart_lock import RestartLock
from etcd_resize.planning.safety import Verdict
from tests.support.fakes.builders.events import STATE_PREFIX
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.services.s3 import FakeS3
from tests.support.fakes.stacks.stack import FakeStack

SAFE_STEP = Mock(needs_lock=True, members=(), judge=Verdict)


def open_store(s3: FakeS3) -> StateStore:
    return StateStore("bucket", client=s3)


def create_gate(s3: FakeS3, holder: str) -> DisruptionGate:
    return DisruptionGate(open_store(s3), STATE_PREFIX, FakeClock(), holder)


@pytest.mark.parametrize("exists", [False, True])
def test_only_one_of_two_operations_that_see_a_free_lock_acquires_it(*, exists: bool) -> None:
    s3 = FakeS3()
    if exists:
        open_store(s3).write_restart_lock(STATE_PREFIX, RestartLock())
    s3.before_next_write = lambda: create_gate(s3, "the rival").reserve(SAFE_STEP)
    with pytest.raises(LockHeld, match="the rival"):
        create_gate(s3, "a restart").reserve(SAFE_STEP)


def test_step_is_not_admitted_if_the_lock_is_taken_over_during_its_renewal() -> None:
    s3 = FakeS3()
    holder = create_gate(s3, "a restart")
    rollback = replace(create_gate(s3, "a rollback"), may_overtake=lambda: True)
    holder.reserve(SAFE_STEP)
    s3.before_next_write = lambda: rollback.reserve(SAFE_STEP)
    with pytest.raises(Retryable, match="taken over"):
        holder.admit(SAFE_STEP)


@pytest.mark.parametrize("exists", [False, True])
def test_state_of_a_later_event_is_not_overwritten_even_after_it_was_read(*, exists: bool) -> None:
    s3 = FakeS3()
    earlier, later = open_store(s3), open_store(s3)
    version = earlier.write_state(STATE_PREFIX, State(cluster_id=1), "") if exists else ""
    later.write_state(STATE_PREFIX, State(cluster_id=2), version)
    earlier.read_state(STATE_PREFIX)
    with pytest.raises(Overtaken):
        earlier.write_state(STATE_PREFIX, State(cluster_id=3), version)
    assert later.read_state(STATE_PREFIX)[0].cluster_id == 2


def test_only_one_of_two_invocations_on_a_fake_stack_wins_the_lock() -> None:
    world = FakeStack()
    first, second = (world.create_services().state_store for _ in range(2))
    assert first.read_restart_lock(STATE_PREFIX) == second.read_restart_lock(STATE_PREFIX)
    assert first.write_restart_lock(STATE_PREFIX, RestartLock(1.0))
    assert not second.write_restart_lock(STATE_PREFIX, RestartLock(2.0))
    assert world.bucket.restart_locks == {STATE_PREFIX: RestartLock(1.0)}
