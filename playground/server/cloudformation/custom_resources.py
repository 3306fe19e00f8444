"""Implement custom resources, whose Lambda function receives an event and PUTs its response to a URL.

Events and responses use CloudFormation's format, and are all recorded in `journal.jsonl`. Independent resources do
not wait for each other.
"""

from __future__ import annotations

import contextlib
import contextvars
import json
import logging
import random
import string
import threading
import time
from collections.abc import Iterator, Sequence
from urllib.parse import urlencode

from playground.server import internals
from playground.server.cloudformation.graph import CancellationToken
from playground.server.cloudformation.resource_handlers import (
    Failed,
    ResourceHandler,
    ResourceRequest,
    ResourceResult,
)
from playground.server.control_files import ControlFiles
from playground.server.internals import Record

MAX_RESPONSE_BYTES = 4096
"""CloudFormation's size limit for a whole response."""
DEFAULT_TIMEOUT_SECONDS = 3600
RESPONSE_URL_SECONDS = 7200
POLL_INTERVAL_SECONDS = 0.1
"""How often a waiting thread checks for cancellation. A response ends the wait immediately."""

INACTIVE_FUNCTION_MESSAGE = (
    "The operation cannot be performed at this time."
    " The function is currently in the following state: Inactive"
)
"""Lambda's error for the first invocation of a function that was idle for weeks. AWS does not document how
CloudFormation handles it (https://docs.aws.amazon.com/lambda/latest/dg/functions-states.html)."""

DEFAULT_CONCURRENCY_LIMIT = 1000
"""The default concurrency limit of an account
(https://docs.aws.amazon.com/lambda/latest/dg/lambda-concurrency.html)."""

logger = logging.getLogger("playground")


class ConcurrencyLimiter:
    """A limiter for the number of functions that handle custom resource events at the same time."""

    def __init__(self) -> None:
        self._running = 0
        self._changed = threading.Condition()

    @contextlib.contextmanager
    def acquire_slot(self, limit: int) -> Iterator[None]:
        """Wait until fewer than `limit` functions are running, and occupy a slot until the context exits."""
        with self._changed:
            self._changed.wait_for(lambda: self._running < limit)
            self._running += 1
        try:
            yield
        finally:
            with self._changed:
                self._running -= 1
                self._changed.notify_all()


_concurrency_limiter = ConcurrencyLimiter()


class CustomResourceHandler(ResourceHandler):
    """The handler for resources that are implemented by one of the user's Lambda functions."""

    reverts_failed_updates = True

    def create(self, request: ResourceRequest) -> ResourceResult:
        """Create a custom resource by sending a Create event to its Lambda function."""
        return _parse_response(_send_event_and_require_success(request, "Create"), None)

    def update(self, request: ResourceRequest, old: Record, old_properties: Record) -> ResourceResult:
        """Update a custom resource by sending an Update event to its Lambda function.

        A different physical ID in the response means that the resource was replaced.
        """
        physical_id = old["PhysicalResourceId"]
        return _parse_response(
            _send_event_and_require_success(request, "Update", physical_id, old_properties), physical_id
        )

    def delete(self, request: ResourceRequest, physical: str) -> None:
        """Delete a custom resource by sending a Delete event to its Lambda function."""
        _send_event_and_require_success(request, "Delete", physical)


def _parse_response(response: Record, physical_id: str | None) -> ResourceResult:
    """Extract the physical ID and the attributes from the response of a custom resource.

    If the response has no physical ID, `physical_id` is used.
    """
    return ResourceResult(response.get("PhysicalResourceId") or physical_id or "", response.get("Data") or {})


def _send_event_and_require_success(
    request: ResourceRequest,
    request_type: str,
    physical_id: str | None = None,
    old_properties: Record | None = None,
) -> Record:
    """Send a Create, Update or Delete event to a custom resource, and return its successful response.

    The event and the response are recorded in the journal. If the request fails, times out or is cancelled, raise
    Failed with the message that CloudFormation would show.
    """
    journal = request.stack.journal
    journal_fields = {
        "request": request_type,
        "resource": request.type,
        "stack": request.stack.name,
        "logical": request.logical_id,
    }
    event, token = _build_event_and_response_token(request, request_type, physical_id, old_properties)
    next_second = int(time.time()) + 1
    control_files = ControlFiles(journal.path.parent / "control", request.stack)
    _wait_while_event_is_on_hold(f"{request_type} {request.type}", control_files)
    journal.write("event", **journal_fields, physical=physical_id, properties=event["ResourceProperties"])
    started_at = time.monotonic()
    response = _ask(request, event, token, control_files)
    response["PhysicalResourceId"] = (
        response.get("PhysicalResourceId") or physical_id or _generate_physical_id(request)
    )
    status, reason = response["Status"], str(response.get("Reason") or "")
    journal.write(
        "answer",
        **journal_fields,
        physical=response["PhysicalResourceId"],
        status=status,
        reason=reason,
        data=response.get("Data") or {},
        seconds=round(time.monotonic() - started_at, 3),
    )
    if status == "SUCCESS":
        return response
    # On AWS, a rollback takes seconds to begin, so its event never has the date of the failed one.
    time.sleep(max(0.0, next_second - time.time()))
    if status == "FAILED":
        reason = (
            "Received response status [FAILED] from custom resource. "
            f"Message returned: {reason} (RequestId: {event['RequestId']})"
        )
    raise Failed(reason, physical=response["PhysicalResourceId"])


def _wait_while_event_is_on_hold(event: str, control_files: ControlFiles) -> None:
    """Delay a custom resource event for as long as the control file `hold` lists it.

    An event is listed by its request type and resource type, for example `Update Custom::EtcdCluster`. Tests use
    this file to make a change between two events.
    """
    while event in control_files.read_lines("hold"):
        time.sleep(POLL_INTERVAL_SECONDS)


def _build_event_and_response_token(
    request: ResourceRequest, request_type: str, physical: str | None, old_properties: Record | None
) -> tuple[Record, str]:
    """Build a custom resource event, and return it together with the token that identifies its response.

    The token is part of the event's ResponseURL.
    """
    token = str(internals.new_uuid())
    event = {
        "RequestType": request_type,
        "RequestId": str(internals.new_uuid()),
        "StackId": request.stack.id,
        "ResponseURL": _presign_response_url(token),
        "ServiceToken": request.properties.get("ServiceToken", ""),
        "ResourceType": request.type,
        "LogicalResourceId": request.logical_id,
        "ResourceProperties": internals.as_strings(request.properties),
    }
    if physical is not None:
        event["PhysicalResourceId"] = physical
    if old_properties is not None:
        event["OldResourceProperties"] = internals.as_strings(old_properties)
    return event, token


def _presign_response_url(token: str) -> str:
    """Return a response URL with the date and the lifetime that recorded events of AWS show.

    The parameters are those of https://docs.aws.amazon.com/AmazonS3/latest/API/sigv4-query-string-auth.html. The token
    authorizes the response, so it stands in for the signature.
    """
    query = {
        "X-Amz-Algorithm": "AWS4-HMAC-SHA256",
        "X-Amz-Date": time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(time.time())),
        "X-Amz-SignedHeaders": "host",
        "X-Amz-Expires": RESPONSE_URL_SECONDS,
        "X-Amz-Signature": token.replace("-", ""),
    }
    return f"{internals.response_url(token)}?{urlencode(query)}"


def _ask(request: ResourceRequest, event: Record, token: str, control_files: ControlFiles) -> Record:
    """Invoke the Lambda function of a custom resource, and wait for the response that it sends to ResponseURL.

    Faults that a test has configured, such as duplicate events or a lost response, are injected here. If no
    response arrives, return a substitute response with the status FAILED, CANCELLED or TIMEOUT.
    """
    try:
        timeout = int(request.properties.get("ServiceTimeout", DEFAULT_TIMEOUT_SECONDS))
    except ValueError:
        return {"Status": "FAILED", "Reason": "ServiceTimeout must be a number of seconds."}
    record, config, _ = internals.find_function(event["ServiceToken"])
    if record is None or config is None:
        return {"Status": "FAILED", "Reason": f"Function not found: {event['ServiceToken']}"}
    if not _is_invoked_on_schedule(config["FunctionArn"]) and control_files.delete_if_exists("idle"):
        return {"Status": "FAILED", "Reason": f"{INACTIVE_FUNCTION_MESSAGE}: {event['ServiceToken']}"}
    response_received = internals.register_token(token)
    context = contextvars.copy_context()
    function = internals.execution_record(record, config)
    delays = [0.0, *map(float, control_files.read_lines("retries"))]
    concurrency_limit = int("".join(control_files.read_lines("at-most")) or DEFAULT_CONCURRENCY_LIMIT)
    for _ in (event, *control_files.read_lines("copies")):
        threading.Thread(
            target=context.copy().run,
            args=(_invoke_with_retries, function, event, delays, concurrency_limit),
            daemon=True,
            name=request.logical_id,
        ).start()
    has_response = _wait_for_response(response_received, timeout, request.cancel, control_files)
    if f"{event['RequestType']} {event['ResourceType']}" in control_files.read_lines("lose"):
        has_response = not control_files.delete_if_exists("lose")
    with internals.answers_lock:
        response = (internals.answers.pop(token, None) or {}).get("result")
    if has_response and isinstance(response, dict):
        return _mark_response_if_invalid(response)
    if request.cancel.is_set():
        verb = {"Create": "creation", "Update": "update"}.get(event["RequestType"], "deletion")
        return {"Status": "CANCELLED", "Reason": f"Resource {verb} cancelled"}
    return {
        "Status": "TIMEOUT",
        "Reason": "CloudFormation did not receive a response from your Custom Resource within "
        f"{timeout} seconds. Please check your logs for requestId [{event['RequestId']}].",
    }


def _is_invoked_on_schedule(function_arn: str) -> bool:
    """Return whether an enabled EventBridge schedule invokes the function."""
    return any(
        target["Arn"] == function_arn
        for key, rule in internals.eventbridge._rules.items()
        if rule.get("ScheduleExpression") and rule["State"] == "ENABLED"
        for target in internals.eventbridge._targets.get(key, ())
    )


def _wait_for_response(
    response_received: threading.Event, timeout: int, cancel: CancellationToken, control_files: ControlFiles
) -> bool:
    """Wait for the response until the request times out or is cancelled, and return whether it arrived."""
    deadline = time.monotonic() + timeout
    while not response_received.wait(POLL_INTERVAL_SECONDS):
        if cancel.is_set() or time.monotonic() > deadline or control_files.delete_if_exists("time-out"):
            return response_received.is_set()
    return True


def _mark_response_if_invalid(response: Record) -> Record:
    """Return a copy of a custom resource response, marked as INVALID if CloudFormation would reject it.

    An invalid response also gets CloudFormation's error message as its reason, and loses its data.
    """
    status = response.get("Status")
    problems = {
        "Response object is too long.": len(json.dumps(response)) > MAX_RESPONSE_BYTES,
        f"Invalid Response object: '{status}' is not a valid ResponseStatus": status
        not in {"SUCCESS", "FAILED"},
        "Invalid PhysicalResourceId": not response.get("PhysicalResourceId"),
    }
    reason = next((problem for problem, applies in problems.items() if applies), "")
    return {**response, "Status": "INVALID", "Reason": reason, "Data": {}} if reason else dict(response)


def _invoke_with_retries(
    function: Record, event: Record, delays: Sequence[float], concurrency_limit: int
) -> None:
    """Invoke a Lambda function, and retry until an invocation succeeds or all attempts are used up.

    `delays` contains the seconds to wait before each attempt, including the first. Each attempt also waits until
    fewer than `concurrency_limit` functions are running. The function's return value is ignored, because
    CloudFormation reads only the response that is sent to ResponseURL.
    """
    for delay in delays:
        time.sleep(delay)
        try:
            with _concurrency_limiter.acquire_slot(concurrency_limit):
                failed = internals.execute_function(function, event).get("error")
            if not failed:
                return
        except Exception:
            logger.exception("Invoking the function for %s failed", event["LogicalResourceId"])


def _generate_physical_id(request: ResourceRequest) -> str:
    """Generate the physical ID that CloudFormation assigns to a custom resource that never returned an ID."""
    suffix = "".join(random.choices(string.ascii_uppercase + string.digits, k=12))  # noqa: S311 - the suffix is not a secret
    return f"{request.stack.name}-{request.logical_id}-{suffix}"
