"""Let the functions' calls outlast a short outage of AWS or of the network.

botocore limits its retries by their number, and can use them all up within a fraction of a second. The handler here
takes effect after them, and is limited by time. It never shortens another retry.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import wraps
from http import HTTPStatus
from typing import Any, TypeAlias, TypeVar

from botocore.exceptions import ConnectionError as BotoConnectionError
from botocore.exceptions import ConnectTimeoutError, EndpointConnectionError, HTTPClientError

from etcd_resize.model.aws.instances import INSUFFICIENT_CAPACITY_CODE

RETRY_SECONDS = 5.0
"""How long a call is retried after its first failure."""
RETRY_PAUSE_SECONDS = 0.5
MAX_ATTEMPTS = 15
RESPONSE_RESERVE_SECONDS = 15.0
"""The part of the Lambda timeout that is reserved for sending the response."""

NETWORK_ERRORS = (BotoConnectionError, HTTPClientError)
"""The errors with which botocore reports that it has received no response."""
UNSENT_REQUEST_ERRORS = (ConnectTimeoutError, EndpointConnectionError)
"""The errors which prove that AWS has not received the request."""
READ_PREFIXES = ("Describe", "Get", "Head", "List")
"""The verbs of the operations that change nothing."""
_REPEATABLE_WRITES = {
    *("PutObject", "CopyObject", "UploadPart", "UploadPartCopy"),
    *("CreateMultipartUpload", "CompleteMultipartUpload"),
    *("CreateTags", "DeleteTags", "ModifyInstanceAttribute", "ModifyNetworkInterfaceAttribute"),
    *("StartInstances", "UpdateStack", "CreateVpcEndpoint"),
}
"""The changes that do no harm if AWS receives them twice. The last two have a token, and the bucket's stores recognize
their own conditional write. A reboot is not listed, because a second one would interrupt the boot."""
_CONTEXT_KEY = "etcd_resize_failure_times"

_T = TypeVar("_T")
_Handler: TypeAlias = Callable[[Any, Any], _T]


@dataclass
class _RetryBudget:
    """The time that the running invocation has left for retries. Lambda runs one invocation per process at a time."""

    seconds: float = math.inf
    lambda_context: Any = None
    handler_thread: int = 0
    """The thread whose retries use up ``seconds``. A background task must not take them from the required calls."""

    def get_remaining_seconds(self) -> float:
        if self.lambda_context is None:
            return self.seconds
        until_timeout: float = self.lambda_context.get_remaining_time_in_millis() / 1000
        return min(self.seconds, until_timeout - RESPONSE_RESERVE_SECONDS)


_budget = _RetryBudget()


def limit_retries(total_seconds: float = math.inf) -> Callable[[_Handler[_T]], _Handler[_T]]:
    """Decorate a Lambda handler, so that its retries end at its deadline, or after ``total_seconds`` in all."""

    def decorate(handler: _Handler[_T]) -> _Handler[_T]:
        @wraps(handler)
        def handle_event(event: Any, context: Any) -> _T:
            _budget.seconds = total_seconds
            _budget.lambda_context = context
            _budget.handler_thread = threading.get_ident()
            try:
                return handler(event, context)
            finally:
                _budget.seconds = math.inf
                _budget.lambda_context = None

        return handle_event

    return decorate


def get_outage_retry_delay(
    attempts: int,
    operation: Any,
    response: tuple[Any, Any] | None,
    caught_exception: Exception | None,
    request_dict: Mapping[str, Any],
    **_: object,
) -> float | None:
    """Return the seconds before boto3 retries a call that has met an outage, or None for no retry.

    This is a handler for the event ``needs-retry``, which botocore emits after each attempt, even a successful one.
    """
    now = time.monotonic()
    failure_times = request_dict["context"].setdefault(_CONTEXT_KEY, [])
    if failure_times and threading.get_ident() == _budget.handler_thread:
        _budget.seconds -= now - failure_times[-1]

    is_safe = (
        operation.name.startswith(READ_PREFIXES)
        or operation.name in _REPEATABLE_WRITES
        or isinstance(caught_exception, UNSENT_REQUEST_ERRORS)
    )
    if not (is_safe and has_met_outage(response, caught_exception)):
        failure_times.clear()
        return None

    failure_times.append(now)
    remaining = min(failure_times[0] + RETRY_SECONDS - now, _budget.get_remaining_seconds())
    return min(RETRY_PAUSE_SECONDS, remaining) if remaining > 0 and attempts < MAX_ATTEMPTS else None


def has_met_outage(response: tuple[Any, Any] | None, caught_exception: Exception | None) -> bool:
    """Return whether an attempt has got no response, or a server error other than EC2's lack of capacity."""
    if response is None:
        return isinstance(caught_exception, NETWORK_ERRORS)
    http_response, parsed = response
    return bool(
        http_response.status_code >= HTTPStatus.INTERNAL_SERVER_ERROR
        and parsed.get("Error", {}).get("Code") != INSUFFICIENT_CAPACITY_CODE
    )
