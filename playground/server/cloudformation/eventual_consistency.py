"""Make DescribeStacks as unreliable as AWS's documentation and its users describe it.

AWS documents that a stack has no outputs while an operation is in progress
(https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/outputs-section-structure.html), and users have seen
that in rollbacks. They have also seen answers that were 30 seconds old (https://github.com/aws/aws-cdk-cli/issues/1802).

By default, the outputs are omitted while a stack rolls back, and after a rollback has failed. While the control file
`eventual-consistency` exists, they are omitted in every status that is in progress or has failed, and every other
answer about a named stack is outdated, beginning with the first one after a request that changes the stack. The file
can give the maximum age of an answer in seconds. With the word `always`, each answer is as old as that allows.

The client with which tests observe a stack is exempt, so that they can compare the product's view with the truth.
"""

from __future__ import annotations

import itertools
import re
import time
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

from playground.host.addresses import OBSERVER_USER_AGENT
from playground.server import internals, limits
from playground.server.internals import Record

CONTROL_FILE_NAME = "eventual-consistency"
DEFAULT_MAX_AGE_SECONDS = 30.0
ROLLBACK_STATUS_PATTERN = re.compile(rb"\w*ROLLBACK\w*_(IN_PROGRESS|FAILED)<")
UNSETTLED_STATUS_PATTERN = re.compile(rb"\w*_(IN_PROGRESS|FAILED)<")
CHANGING_ACTIONS = frozenset(
    {
        "CancelUpdateStack",
        "ContinueUpdateRollback",
        "DeleteStack",
        "ExecuteChangeSet",
        "RollbackStack",
        "UpdateStack",
    }
)


class DescriptionHistory:
    """The recent responses of DescribeStacks for one stack."""

    def __init__(self) -> None:
        self._last_seen_times: dict[bytes, float] = {}
        """The last time at which each response was current, with the oldest response first."""
        self.restart_rotation()

    def restart_rotation(self) -> None:
        """Make the next response the oldest one, followed by the current, the previous, and the current one."""
        self._positions = itertools.cycle((0, -1, -2, -1))

    def record(self, body: bytes, now: float) -> None:
        """Record the current response."""
        self._last_seen_times.pop(body, None)
        self._last_seen_times[body] = now

    def choose_response(self, since: float, *, is_always_outdated: bool) -> bytes:
        """Return one of the responses that were current at the time `since` or later."""
        self._last_seen_times = {body: seen for body, seen in self._last_seen_times.items() if seen >= since}
        bodies = list(self._last_seen_times)
        return bodies[0 if is_always_outdated else next(self._positions) % len(bodies)]


def install_eventual_consistency(control_dir: Path) -> None:
    """Patch ministack's CloudFormation API, so that DescribeStacks omits outputs and gives outdated answers."""
    handle = internals.cloudformation.handle_request
    histories: defaultdict[str, DescriptionHistory] = defaultdict(DescriptionHistory)

    def record_description(form: Mapping[str, list[str]], now: float) -> DescriptionHistory | None:
        """Record the description of the stack that a request names, and return that stack's history."""
        stack_id = _find_stack_id(form)
        if not stack_id:
            return None
        _, _, body = internals.handlers._ACTION_HANDLERS["DescribeStacks"]({"StackName": [stack_id]})
        histories[stack_id].record(re.sub(rb"<RequestId>.*?</RequestId>", b"<RequestId/>", body), now)
        return histories[stack_id]

    async def handle_inconsistently(
        method: str, path: str, headers: Mapping[str, str], body: bytes, query: Record
    ) -> Any:
        form = parse_qs(body.decode(errors="replace"))
        action = form.get("Action", [""])[0]
        is_enabled = (control_dir / CONTROL_FILE_NAME).exists()
        if (
            is_enabled
            and action in CHANGING_ACTIONS
            and (history := record_description(form, time.monotonic()))
        ):
            history.restart_rotation()
        status, response_headers, response = await handle(method, path, headers, body, query)
        if action != "DescribeStacks":
            return status, response_headers, response
        now = time.monotonic()
        history = record_description(form, now) if is_enabled and b"<Stacks>" in response else None
        if OBSERVER_USER_AGENT in headers.get("user-agent", ""):
            return status, response_headers, response
        if history:
            words = " ".join(limits.read_control_lines(control_dir, CONTROL_FILE_NAME)).split()
            max_age = next((float(word) for word in words if word != "always"), DEFAULT_MAX_AGE_SECONDS)
            response = history.choose_response(now - max_age, is_always_outdated="always" in words)
        pattern = UNSETTLED_STATUS_PATTERN if is_enabled else ROLLBACK_STATUS_PATTERN
        return status, response_headers, _omit_outputs(response, pattern)

    internals.cloudformation.handle_request = handle_inconsistently


def _find_stack_id(form: Mapping[str, list[str]]) -> str:
    """Return the ID of the stack that a request names, directly or through a change set, or an empty string."""
    name = form.get("StackName", [""])[0]
    if "ChangeSetName" in form:
        _, change_set = internals.changesets._find_change_set(form["ChangeSetName"][0], name)
        return str(change_set["StackId"]) if change_set else ""
    return next(
        (str(stack["StackId"]) for key, stack in internals.stacks.items() if name in (key, stack["StackId"])),
        "",
    )


def _omit_outputs(response: bytes, status_pattern: re.Pattern[bytes]) -> bytes:
    """Remove the outputs of each stack in a DescribeStacks response whose status matches the pattern."""
    return b"<StackStatus>".join(
        re.sub(rb"(?s)<Outputs>.*?</Outputs>", b"", stack) if status_pattern.match(stack) else stack
        for stack in response.split(b"<StackStatus>")
    )
