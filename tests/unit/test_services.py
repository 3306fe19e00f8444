"""Test the thread that writes the heartbeat of a recovery, which the fake stacks replace with their clock."""

from __future__ import annotations

import threading
from queue import Queue

from etcd_resize.engine.services import repeat_in_thread


def test_task_is_repeated_while_the_block_is_busy_and_ends_with_it() -> None:
    calls = Queue[threading.Thread]()
    with repeat_in_thread(lambda: calls.put(threading.current_thread()), 0.001):
        (thread,) = {calls.get(timeout=60) for _ in range(3)}
    assert not thread.is_alive()
