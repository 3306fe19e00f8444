"""Speed up the tests that use a fake stack, without changing their results."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future
from contextlib import contextmanager
from functools import lru_cache
from typing import Any
from unittest.mock import patch

from etcd_resize.instance import userdata

_cached_render = lru_cache(1000)(userdata.render)
_cached_encode = lru_cache(1000)(userdata.encode)


class SynchronousExecutor(Executor):
    """An executor that runs each task immediately in the calling thread."""

    def __init__(self, *_: object, **named: object) -> None:
        pass

    def submit(self, work: Callable[..., Any], /, *arguments: Any, **named: Any) -> Future[Any]:
        future = Future[Any]()
        future.set_result(work(*arguments, **named))
        return future


@contextmanager
def speed_up_fake_stacks() -> Iterator[None]:
    """Lengthen the poll interval, cache the rendered UserData, and run the proxy function without threads.

    The fake clock advances only while the code sleeps, so a longer poll interval means fewer polls of the cluster.
    The UserData of an instance depends only on its settings, so it is rendered and compressed once for all tests.
    Fakes respond immediately, so they need no threads.
    """
    with (
        patch("etcd_resize.engine.control_loop.POLL_INTERVAL_SECONDS", 2.0),
        patch("etcd_resize.instance.userdata.render", _cached_render),
        patch("etcd_resize.instance.userdata.encode", _cached_encode),
        patch("etcd_resize.handlers.etcd_proxy.ThreadPoolExecutor", SynchronousExecutor),
    ):
        yield
