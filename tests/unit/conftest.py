"""Makes unit tests fast, with the same results.

The clock moves only while the code sleeps, so longer sleeps mean fewer looks at the cluster. The UserData of an
instance depends only on its settings, so it is rendered once for all tests. Fakes answer at once, so
no thread waits for them.
"""

from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future
from functools import lru_cache
from typing import Any
from unittest.mock import patch

import pytest

from etcd_resize.instance import userdata

_render = lru_cache(1000)(userdata.render)


class WithoutThreads(Executor):
    """Does the work in ``submit``."""

    def __init__(self, *_: object, **named: object) -> None:
        pass

    def submit(self, work: Callable[..., Any], /, *arguments: Any, **named: Any) -> Future[Any]:
        future = Future[Any]()
        future.set_result(work(*arguments, **named))
        return future


@pytest.fixture(autouse=True, scope="module")
def _quick() -> Iterator[None]:
    with (
        patch("etcd_resize.steps.POLL_SECONDS", 2.0),
        patch("etcd_resize.instance.userdata.render", _render),
        patch("etcd_resize.inside.ThreadPoolExecutor", WithoutThreads),
    ):
        yield
