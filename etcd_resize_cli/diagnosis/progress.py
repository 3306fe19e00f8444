"""Find the current step of a running stack operation, whichever tool has started it.

The steps come from the log of the provider function, which ``resize`` prints, too. Nothing is stored.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import takewhile
from typing import Any

from botocore.exceptions import ClientError

from etcd_resize.aws import get_error_code
from etcd_resize.aws.queries import iter_stack_events
from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE
from etcd_resize.model.membership import strip_member_ids
from etcd_resize.model.plan import (
    PLAN_LOG_PREFIX,
    UNREADY_LOG_PREFIX,
    WAIT_LOG_PREFIX,
    parse_first_step_from_log_line,
)
from etcd_resize_cli.cloud.cloudformation.events import StackEvent, is_operation_start, is_stack_event
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.functions.function_logs import (
    LOG_PREFIX_PATTERN,
    StepReader,
    fetch_log_events,
    format_progress_line,
)
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.diagnosis.awaited_instances import explain_wait
from etcd_resize_cli.terminal.output import print_to_stderr

WAIT_STEP = "wait"
_VERBS = {"CREATE_IN_PROGRESS": "creating", "DELETE_IN_PROGRESS": "deleting"}
_MEASUREMENT_PATTERN = re.compile(r"(?<![\w.:/-])[0-9][0-9.,]*")
"""Matches a number that is not a part of a member's name or of a URL."""


@dataclass(frozen=True)
class CurrentStep:
    """What a stack operation is doing."""

    step: str
    waiting_for: str
    """Why the step has not ended, or an empty string if it is not known to wait."""
    seconds: int
    """How long ago the step began."""
    unready_members: tuple[str, ...] = ()
    """The members whose instances must become ready within ``TimeoutSeconds``."""

    def build_document(self) -> dict[str, object]:
        """Return the fields that ``status --json`` prints."""
        return {"step": self.step, "waiting_for": self.waiting_for, "seconds": self.seconds}

    def explain_wait(self, account: Account, stack: Stack) -> list[str]:
        """Return the lines about the instances that hold this step up. There are none unless it waits."""
        return explain_wait(account, stack, self.unready_members) if self.waiting_for else []

    def __str__(self) -> str:
        if not self.waiting_for:
            return f"Current step: {self.step} (started {self.seconds} s ago)"
        step = "" if self.step == WAIT_STEP else f"{self.step}, "
        return f"Current step: {step}waiting for {self.seconds} s: {self.waiting_for}"


class ProgressPrinter:
    """A printer of the steps of an operation that may have begun before this command."""

    def __init__(self, account: Account) -> None:
        self._account = account
        self._reader = StepReader(account)
        self._since = 0.0
        self._last_wait_reason = ""
        self._last_explanation: list[str] = []

    def print_new_steps(self, stack: Stack) -> None:
        """Print every step since the last call, and what the operation is waiting for, to standard error."""
        if not self._since:
            if not stack.is_changing:
                return
            started_at = stack.updated_at if stack.status.is_update else None
            self._since = started_at.timestamp() if started_at else time.time()
        with denials.skip_on_error("read the current step", warn_if_denied=False):
            for timestamp, text in self._reader.read_new_steps(stack, self._since):
                print_to_stderr(format_progress_line(timestamp, text))
        step = fetch_current_step(self._account, stack)
        if step and step.waiting_for not in {"", self._last_wait_reason}:
            print_to_stderr(format_progress_line(datetime.now(UTC), f"waiting: {step.waiting_for}"))
            self._last_wait_reason = step.waiting_for

        explanation = step.explain_wait(self._account, stack) if step else []
        for line in explanation:
            if line not in self._last_explanation:
                print_to_stderr(format_progress_line(datetime.now(UTC), line))
        self._last_explanation = explanation or self._last_explanation


def fetch_current_step(account: Account, stack: Stack) -> CurrentStep | None:
    """Return the current step of the stack's operation, or None if there is none, or if it cannot be read."""
    if not stack.is_changing:
        return None
    with denials.skip_on_error("read the current step", warn_if_denied=False):
        pending = select_pending_events(iter_stack_events(account.client("cloudformation"), stack.id))
        # Once the resource Cluster has responded, the last step in the log is history.
        cluster = next((event for event in pending if event["ResourceType"] == CLUSTER_RESOURCE_TYPE), None)
        lines = _fetch_log(account, stack, cluster["Timestamp"].timestamp() if cluster else time.time())
        logged_step = find_logged_step(lines, time.time()) if cluster else None
        return logged_step or describe_pending_resources(pending, stack.cluster_name, time.time())
    return None


def fetch_update_start(account: Account, stack: Stack) -> float | None:
    """Return when the running update has started, or None if that is unknown, or if no update can change members."""
    if not (stack.status.is_update and stack.status.may_change_members):
        return None
    if not stack.status.is_in_rollback:
        return stack.updated_at.timestamp() if stack.updated_at else None

    # The stack's description may have the time of the rollback instead.
    with denials.skip_on_error("read the stack's events", warn_if_denied=False):
        for event in iter_stack_events(account.client("cloudformation"), stack.id):
            if is_stack_event(event) and event["ResourceStatus"] == "UPDATE_IN_PROGRESS":
                return float(event["Timestamp"].timestamp())
    return None


def _fetch_log(account: Account, stack: Stack, since: float) -> list[Mapping[str, Any]]:
    """Return the provider function's log events since a time. A new stack has no log yet."""
    try:
        return list(fetch_log_events(account, stack, "resize", since))
    except ClientError as error:
        if get_error_code(error) != "ResourceNotFoundException":
            raise
        return []


def select_pending_events(events: Iterable[StackEvent]) -> list[StackEvent]:
    """Return the last event of each resource that the running operation is changing. ``events`` are newest first."""
    latest: dict[str, StackEvent] = {}
    for event in takewhile(lambda event: not is_operation_start(event), events):
        if event["PhysicalResourceId"] != event["StackId"]:
            latest.setdefault(event["LogicalResourceId"], event)
    return [event for event in latest.values() if event["ResourceStatus"].endswith("_IN_PROGRESS")]


def find_logged_step(lines: Iterable[Mapping[str, Any]], now: float) -> CurrentStep | None:
    """Return the first step of the last plan in these log events, or None if no step is left.

    A plan is logged again whenever any of its steps changes. Its first step still counts as the same one, even if a
    measurement in the reason for waiting has changed.
    """
    current = None
    identity = ""
    for line in lines:
        message = LOG_PREFIX_PATTERN.sub("", line["message"].strip())
        age = max(0, round(now - line["timestamp"] / 1000))

        if message.startswith(PLAN_LOG_PREFIX):
            text, is_waiting = parse_first_step_from_log_line(message)
            previous = identity
            identity = _MEASUREMENT_PATTERN.sub("", text)
            seconds = current.seconds if current and identity == previous else age
            current = CurrentStep(WAIT_STEP, text, seconds) if is_waiting else CurrentStep(text, "", seconds)
        elif message.startswith(WAIT_LOG_PREFIX):
            reason = strip_member_ids(message.removeprefix(WAIT_LOG_PREFIX))
            # If no member responds, the function waits without a plan.
            waiting = current if current and current.step else CurrentStep(WAIT_STEP, "", age)
            current = replace(waiting, waiting_for=reason, unready_members=())
        elif current and message.startswith(UNREADY_LOG_PREFIX):
            names = json.loads(message.removeprefix(UNREADY_LOG_PREFIX))
            current = replace(current, unready_members=tuple(names))

    return current if current and current.step else None


def describe_pending_resources(pending: list[StackEvent], cluster: str, now: float) -> CurrentStep | None:
    """Describe the wait for the resources that CloudFormation is changing, or return None if there are none."""
    if not pending:
        return None
    names_by_verb: dict[str, list[str]] = {}
    for event in sorted(pending, key=lambda event: event["LogicalResourceId"]):
        name = re.sub(r"^Member([0-9])$", rf"{cluster}-\1", event["LogicalResourceId"])
        names_by_verb.setdefault(_VERBS.get(event["ResourceStatus"], "updating"), []).append(name)
    changes = " and ".join(f"{verb} {', '.join(names)}" for verb, names in names_by_verb.items())
    since = min(event["Timestamp"].timestamp() for event in pending)
    return CurrentStep(WAIT_STEP, f"CloudFormation is {changes}", max(0, round(now - since)))
