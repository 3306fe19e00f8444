"""Start reads early, so that their round trips to AWS overlap.

The caller asks for each result at the point where it would otherwise read, so errors and warnings keep their order.
Nothing is cached. A result is as old as the start of its read, so never start one before a question, a wait or a change
that it must reflect.
"""

from __future__ import annotations

import atexit
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from contextvars import copy_context
from threading import Thread
from typing import Any, Literal, ParamSpec, TypeVar

from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.terminal.signals import has_received_signal

EXIT_TIMEOUT_SECONDS = 2.0
"""How long the process waits for unneeded reads when it exits. It suffices to set up a connection."""

_P = ParamSpec("_P")
_T = TypeVar("_T")
_running_reads: set[Future[Any]] = set()


def start_read(read: Callable[_P, _T], *arguments: _P.args, **keywords: _P.kwargs) -> Callable[[], _T]:
    """Run ``read`` in a thread, and return a function that waits for its result or raises its error.

    ``read`` must neither change nor print anything. If nobody asks for the result, its errors and denials are not
    reported, and the command waits for it only briefly, at its exit.
    """
    log = denials.Log()
    context = copy_context()
    context.run(denials.record_into, log)

    future = run_in_daemon_thread(lambda: context.run(read, *arguments, **keywords))
    _running_reads.add(future)
    future.add_done_callback(_running_reads.discard)

    def get_result() -> _T:
        try:
            return future.result()
        finally:
            denials.merge(log)

    return get_result


def run_in_daemon_thread(call: Callable[[], _T]) -> Future[_T]:
    """Run ``call`` in a new thread. Python does not wait for it at the exit, as it does for those of a pool."""
    future = Future[_T]()

    def run() -> None:
        try:
            future.set_result(call())
        except Exception as error:  # noqa: BLE001 - The future raises it again.
            future.set_exception(error)

    Thread(target=run, daemon=True).start()
    return future


class ReadPool(ThreadPoolExecutor):
    """A thread pool for work that changes nothing, so that the command need not wait for it after Ctrl-C."""

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> Literal[False]:
        """Wait for the work, unless the block was interrupted or its generator was closed."""
        is_abandoned = isinstance(error, KeyboardInterrupt | GeneratorExit)
        self.shutdown(wait=not is_abandoned, cancel_futures=is_abandoned)
        return False


@atexit.register
def _wait_for_running_reads() -> None:
    """Let the unneeded reads end, because OpenSSL's cleanup at the exit can crash a thread that is connecting."""
    if not has_received_signal():
        with suppress(KeyboardInterrupt):
            wait(_running_reads.copy(), EXIT_TIMEOUT_SECONDS)
