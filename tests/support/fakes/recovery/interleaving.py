"""Run one command on a simulated stack in the middle of another, in a fixed order."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from threading import Event, Thread, current_thread
from typing import Any

import pytest

from etcd_resize.model.restart_lock import RESTART_LOCK_OBJECT_NAME, RestartLock
from etcd_resize_cli.terminal import output
from tests.support.fakes.recovery.outage_scenario import Scenario

MAX_LOCK_READS = 3
"""A command that has found the lock held this often is waiting for it."""


class Interleaving:
    """Two commands, of which the second starts when the first has reached the point with the number ``point``.

    Point 0 is between the first check and the acquisition of the lock, and there is another just before each
    disruptive step. The second command runs until it ends, has a member down, or waits for the lock. It continues when
    the first has ended. Only one of the two threads runs at any time.
    """

    def __init__(self, scenario: Scenario, first: str, second: str, point: int) -> None:
        self._scenario, self._world = scenario, scenario.world
        self._first, self._second, self._point = first, second, point
        self._first_thread, self._second_thread = current_thread(), Thread(target=self._run_second)
        self._points, self._lock_reads = count(), count(1)
        self._is_suspended, self._may_continue = Event(), Event()
        self._second_error: BaseException | None = None
        self._get_object, self._has_first_read_lock = self._world.bucket.s3.get_object, False

    def run(self) -> bool:
        """Run both commands, and return whether the first has reached the point at which the second starts."""
        with pytest.MonkeyPatch.context() as patch, self._keep_terminal():
            patch.setattr(self._scenario, "seconds_between_commands", 0.0)
            patch.setattr(self._world, "before_step", self._start_second_at_point)
            patch.setattr(self._world, "after_step", self._suspend_second_if_member_is_down)
            patch.setattr(self._world.bucket.s3, "get_object", self._get_object_after_hooks)
            try:
                self._scenario.try_run(self._first)
            finally:
                self._may_continue.set()
                if self._second_thread.ident:
                    self._second_thread.join()
        if self._second_error:
            raise self._second_error
        self._world.clock.sleep(self._scenario.seconds_between_commands)
        return self._second_thread.ident is not None

    @contextmanager
    def _keep_terminal(self) -> Iterator[None]:
        """Give this thread its terminal back after the block, because all threads share the standard streams."""
        saved = self._world.terminal, sys.stdin, sys.stdout, sys.stderr, output._settings
        try:
            yield
        finally:
            self._world.terminal, sys.stdin, sys.stdout, sys.stderr, output._settings = saved

    def _run_second(self) -> None:
        try:
            self._scenario.try_run(self._second)
        except BaseException as error:  # noqa: BLE001 - The first thread raises it again.
            self._second_error = error
        finally:
            self._is_suspended.set()

    def _start_second_at_point(self) -> None:
        if current_thread() is self._first_thread and next(self._points) == self._point:
            with self._keep_terminal():
                self._second_thread.start()
                self._is_suspended.wait()

    def _suspend_second(self) -> None:
        if current_thread() is not self._first_thread and not self._is_suspended.is_set():
            with self._keep_terminal():
                self._is_suspended.set()
                self._may_continue.wait()

    def _suspend_second_if_member_is_down(self) -> None:
        # The drain before a removal does not count, because the removal has the larger effect.
        if self._world.etcd.down and not self._second.startswith(("resize", "replace")):
            self._suspend_second()

    def _get_object_after_hooks(self, **request: str) -> dict[str, Any]:
        prefix, _, name = request["Key"].rpartition("/")
        if name == RESTART_LOCK_OBJECT_NAME:
            self._switch_commands_before_lock_read(
                self._world.bucket.restart_locks.get(prefix, RestartLock())
            )
        return self._get_object(**request)

    def _switch_commands_before_lock_read(self, lock: RestartLock) -> None:
        if current_thread() is not self._first_thread:
            is_held_by_first = self._has_first_read_lock and lock.until
            if is_held_by_first and next(self._lock_reads) >= MAX_LOCK_READS:
                self._suspend_second()
        elif not self._has_first_read_lock:
            self._start_second_at_point()
            self._has_first_read_lock = True
