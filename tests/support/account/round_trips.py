"""Count the calls of a command that must wait for each other, without a clock or a thread."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import pytest

from etcd_resize_cli.cloud.session import background
from tests.support.account.fake_account import FakeAccount


def list_round_trips(account: FakeAccount, run: Callable[[], object]) -> list[list[str]]:
    """Return the operations that ``run`` would call in each round trip, if all calls took equally long.

    A task begins in the round of the code that starts it. That code continues in the task's last round once it asks
    for the result.
    """
    rounds: list[list[str]] = []
    current = 0
    last_rounds: dict[Future[Any], int] = {}

    def record_call(operation: str, _request: object) -> None:
        nonlocal current
        if current == len(rounds):
            rounds.append([])
        rounds[current].append(operation)
        current += 1

    def wrap_start(start: Callable[..., Any]) -> Callable[..., Any]:
        def start_task(*arguments: Any, **keywords: Any) -> Any:
            nonlocal current
            first_round = current
            task = start(*arguments, **keywords)
            current = first_round
            return task

        return start_task

    def wrap_finish(finish: Callable[..., None]) -> Callable[..., None]:
        def finish_task(future: Future[Any], outcome: object) -> None:
            last_rounds[future] = current
            finish(future, outcome)

        return finish_task

    def wait_for_task(future: Future[Any], timeout: float | None = None) -> Any:
        nonlocal current
        current = max(current, last_rounds[future])
        return get_result(future, timeout)

    get_result = Future.result
    with account.replace_edges(), pytest.MonkeyPatch.context() as patch:
        thread = vars(background)["Thread"]
        patch.setattr(account, "before_call", record_call)
        patch.setattr(thread, "start", wrap_start(thread.start))
        patch.setattr(ThreadPoolExecutor, "submit", wrap_start(ThreadPoolExecutor.submit))
        patch.setattr(Future, "set_result", wrap_finish(Future.set_result))
        patch.setattr(Future, "set_exception", wrap_finish(Future.set_exception))
        patch.setattr(Future, "result", wait_for_task)
        run()
    return rounds
