"""Follows a stack that changes, and prints each step while it happens."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from datetime import UTC, datetime
from typing import TypeVar

from botocore.exceptions import ClientError
from rich.console import Console

from etcd_resize.aws.apis import list_stack_events
from etcd_resize.model.plan import LOGGED, first_step
from etcd_resize_cli.cloud import events
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.lines import log_events
from etcd_resize_cli.cloud.stacks import Stack, find

LOOK_SECONDS = 2.0
BEGIN_SECONDS = 60.0
DELETED = "DELETE_COMPLETE"

Result = TypeVar("Result")


class Watcher:
    """Prints what happens to a stack from now on."""

    def __init__(self, account: Account, stack: Stack, console: Console) -> None:
        self._account, self._stack, self._console = account, stack, console
        self._begin = time.time()
        newest = next(list_stack_events(account.client("cloudformation"), stack.id), None)
        since = newest["Timestamp"] if newest else datetime.fromtimestamp(0, UTC)
        self._followed = {stack.id: since}
        """The IDs of the stack and of its nested stacks that change, and the time from which their events count."""
        self._read = {newest["EventId"]} if newest else set()
        self._begun = False
        """Whether CloudFormation has begun the change. Until then, the stack still shows its old status."""
        self._waits_for = ""

    def until_rest(self) -> str:
        """Print what happens until CloudFormation is done. Return the status of the stack."""
        with self._console.status(self._stack.name) as spinner:
            while True:
                stack = find(self._account, self._stack.id)
                status = stack.status if stack else DELETED
                self._stack = stack or self._stack  # a new stack has no parameters before the change begins
                self._tell(rolls_back="ROLLBACK" in status)
                seconds = time.time() - self._begin
                if not stack or (not stack.changes and (self._begun or seconds > BEGIN_SECONDS)):
                    self._console.print(f"{self._stack.name}: {status} after {seconds:.0f} s")
                    return status
                waits = f": {self._waits_for}" if self._waits_for else ""
                spinner.update(f"{self._stack.name}: {status}, {seconds:.0f} s{waits}")
                time.sleep(LOOK_SECONDS)

    def during(self, call: Callable[[], Result]) -> Result:
        """Print the steps of the function that is called, until it has answered."""
        answered = Future[Result]()

        def run() -> None:
            try:
                answered.set_result(call())
            except Exception as problem:  # noqa: BLE001 - it is raised where the answer is read
                answered.set_exception(problem)

        # Ctrl-C must not wait for the function, which goes on
        threading.Thread(target=run, daemon=True).start()
        with self._console.status(self._stack.name) as spinner:
            while wait([answered], LOOK_SECONDS).not_done:
                self._tell(rolls_back=False)
                spinner.update(f"{self._stack.name}, {time.time() - self._begin:.0f} s: {self._waits_for}")
        self._tell(rolls_back=False)
        return answered.result()

    def _tell(self, *, rolls_back: bool) -> None:
        happened = [
            (event["Timestamp"], events.describe(event, self._stack.cluster, rolls_back=rolls_back))
            for stack in list(self._followed)
            for event in self._new(stack)
        ]
        for at, text in sorted([*reversed(happened), *self._steps()], key=lambda line_at: line_at[0]):
            if text:
                self._console.print(f"  {at.astimezone():%H:%M:%S}  {text}")

    def _new(self, stack: str) -> Iterator[events.Event]:
        """The new events of a stack, the newest first. The nested stacks that they name are followed, too."""
        for event in list_stack_events(self._account.client("cloudformation"), stack):
            if event["Timestamp"] < self._followed[stack] or event["EventId"] in self._read:
                break
            self._read.add(event["EventId"])
            self._begun |= stack == self._stack.id and events.begins(event)
            child = event["PhysicalResourceId"]
            if event["ResourceType"] == events.STACK and child and child != event["StackId"]:
                self._followed.setdefault(child, event["Timestamp"])
            yield event

    def _steps(self) -> list[tuple[datetime, str]]:
        """The new steps of the function, from its log. Empty if the user has no right to read the log."""
        try:
            lines = [
                *log_events(self._account, self._stack, "resize", self._begin, filterPattern=f'"{LOGGED}"')
            ]
        except ClientError:
            return []
        new_steps = []
        for line in lines:
            line_key = f"{line['timestamp']} {line['message']}"
            if line_key in self._read:
                continue
            self._read.add(line_key)
            text, waits = first_step(line["message"])
            self._waits_for = text if waits else ""
            if not waits:
                new_steps.append((datetime.fromtimestamp(line["timestamp"] / 1000, UTC), text))
        return new_steps


def patiently(holds: Callable[[], bool], seconds: float, pause: float = LOOK_SECONDS) -> bool:
    """Wait until ``holds`` is true. Return False if it is not within so many seconds."""
    deadline = time.monotonic() + seconds
    while not (held := holds()) and time.monotonic() < deadline:
        time.sleep(pause)
    return held
