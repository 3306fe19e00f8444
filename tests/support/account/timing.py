"""Let the command read and wait on a fake clock."""

from __future__ import annotations

import importlib
import pkgutil
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from datetime import datetime, tzinfo
from functools import cache
from threading import Thread
from types import ModuleType, SimpleNamespace
from typing import Any

import botocore.waiter
import pytest

import etcd_resize_cli
from etcd_resize_cli.cloud.functions import job_logs
from etcd_resize_cli.cloud.session import background
from tests.support.fakes.clock import FakeClock

COMMAND_MODULES = [
    importlib.import_module(entry.name)
    for entry in pkgutil.walk_packages(etcd_resize_cli.__path__, "etcd_resize_cli.")
]
"""All modules of the command. They are imported now, because one that is first imported in a patch keeps the stub."""

MAX_PAUSE_SECONDS = 150.0


@dataclass
class CommandClock:
    """The command's view of a fake clock."""

    clock: FakeClock
    backoff_factor: float = 0.0
    """Each pause lasts at least this multiple of the wait so far. A long wait then needs only a few polls."""
    waited_seconds: float = 0.0

    def time(self) -> float:
        return self.clock.time()

    def sleep(self, seconds: float) -> None:
        seconds = max(seconds, min(self.backoff_factor * self.waited_seconds, MAX_PAUSE_SECONDS))
        self.waited_seconds += seconds
        self.clock.sleep(seconds)


def replace_clock(patch: pytest.MonkeyPatch, clock: CommandClock) -> None:
    """Replace the time in all modules of the command, and in botocore's waiters."""

    class FakeDatetime(datetime):
        @classmethod
        def now(cls, tz: tzinfo | None = None) -> Any:
            return datetime.fromtimestamp(clock.time(), tz)

    functions = {"time": clock.time, "monotonic": clock.time, "sleep": clock.sleep}
    for name, fake in {"time": SimpleNamespace(**vars(time) | functions), "datetime": FakeDatetime}.items():
        for module in _list_modules_that_import(name):
            patch.setattr(module, name, fake)


def run_threads_inline(patch: pytest.MonkeyPatch) -> None:
    """Run the command's background tasks in the calling thread, because only one thread can advance a fake clock."""
    patch.setattr(ThreadPoolExecutor, "submit", _run_task)
    patch.setattr(job_logs, "Thread", _InlineThread)
    patch.setattr(background, "Thread", _InlineThread)


class _InlineThread(Thread):
    def start(self) -> None:
        self.run()

    def join(self, timeout: float | None = None) -> None:
        pass


def _run_task(_pool: object, task: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Future[Any]:
    future = Future[Any]()
    try:
        future.set_result(task(*arguments, **keywords))
    except AssertionError:  # This must fail the test, even if the command never asks for the result.
        raise
    except Exception as error:  # noqa: BLE001 - The future raises it again.
        future.set_exception(error)
    return future


@cache
def _list_modules_that_import(name: str) -> list[ModuleType]:
    return [module for module in (botocore.waiter, *COMMAND_MODULES) if hasattr(module, name)]
