"""Let the command's waits outlast a short outage of AWS or of the network, and name the call that has failed.

Other calls keep boto3's quick retries, so that the command fails at once without a network, and so that the outage of
one service delays neither a diagnosis nor a repair.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, TypeVar

from botocore.exceptions import ClientError, WaiterError

from etcd_resize.aws import is_transient_error
from etcd_resize.aws.request_tokens import find_token_parameter
from etcd_resize.aws.retries import READ_PREFIXES, has_met_outage
from etcd_resize.errors import Unavailable
from etcd_resize_cli.cloud.session.denials import CALL_ERRORS
from etcd_resize_cli.errors import FunctionOutageError
from etcd_resize_cli.terminal.output import print_to_stderr

OUTAGE_TIMEOUT_SECONDS = 120.0
RETRY_PAUSE_SECONDS = 2.0
_CONTEXT_KEY = "etcd_resize_outage"
_CALL_KEY = "EtcdResizeCall"
"""The key under which a call's name is added to its context, to its error response, and to its exception."""

_T = TypeVar("_T")
_retries_each_call = ContextVar("retries_each_call", default=False)


class _Outage:
    """The retries of one call, from its first failure on."""

    def __init__(self, timeout_seconds: float) -> None:
        self._timeout_seconds = timeout_seconds
        self._deadline = time.monotonic() + timeout_seconds
        self._is_announced = False

    def admit_retry(self, error: BaseException) -> bool:
        """Return whether there is time for another attempt, and tell the user before the first one."""
        if time.monotonic() >= self._deadline:
            return False
        if not self._is_announced:
            self._is_announced = True
            print_to_stderr(
                f"Retrying for up to {self._timeout_seconds:.0f} s, because a call to AWS has failed: {error}"
            )
        return True


def register_handlers(events: Any) -> None:
    """Make the errors of a boto3 session's clients carry the name of their call, whose service boto3 omits."""
    events.register("before-parameter-build", _add_call_to_context)
    events.register("after-call", _add_call_to_response)
    events.register("after-call-error", _add_call_to_exception)


def _add_call_to_context(model: Any, context: dict[str, Any], **_: object) -> None:
    context[_CALL_KEY] = f"{model.name} to {model.service_model.service_id}"


def _add_call_to_response(parsed: dict[str, Any], context: Mapping[str, Any], **_: object) -> None:
    if "Error" in parsed:
        parsed[_CALL_KEY] = context.get(_CALL_KEY, "")


def _add_call_to_exception(exception: Exception, context: Mapping[str, Any], **_: object) -> None:
    setattr(exception, _CALL_KEY, context.get(_CALL_KEY, ""))


def describe_failed_call(error: BaseException | None) -> str:
    """Name the service and the call if an outage or throttling has caused the error, or return an empty string."""
    if error is None:
        return ""
    if isinstance(error, WaiterError):
        return describe_failed_call(ClientError(error.last_response or {}, ""))
    if not is_transient_error(error):
        return describe_failed_call(error.__cause__)

    details = error.response if isinstance(error, ClientError) else vars(error)
    call = details.get(_CALL_KEY)
    return f"The call {call} has failed." if call else ""


def read_through_outage(read: Callable[[], _T], timeout_seconds: float = OUTAGE_TIMEOUT_SECONDS) -> _T:
    """Return the result of ``read``, which must be safe to repeat. Retry it during an outage, until the timeout."""
    outage = None
    while True:
        try:
            return read()
        except (*CALL_ERRORS, Unavailable) as error:
            outage = outage or _Outage(timeout_seconds)
            is_transient = isinstance(error, FunctionOutageError | Unavailable) or is_transient_error(error)
            if not (is_transient and outage.admit_retry(error)):
                raise
        time.sleep(RETRY_PAUSE_SECONDS)


@contextmanager
def retry_each_call() -> Iterator[None]:
    """Retry the single calls of this block during an outage. All of them must be safe to repeat.

    Use this for a waiter of boto3, which would start its timeout again if it were repeated as a whole. A change is
    retried only if it gets no response, because EC2's server errors are the evidence of a failed zone.
    """
    token = _retries_each_call.set(True)
    try:
        yield
    finally:
        _retries_each_call.reset(token)


def get_outage_retry_delay(
    operation: Any,
    response: tuple[Any, Any] | None,
    caught_exception: Exception | None,
    request_dict: Mapping[str, Any],
    **_: object,
) -> float | None:
    """Handle botocore's event ``needs-retry`` for ``retry_each_call``, and for CloudFormation's requests with a token.

    Such a request may have started an operation, and only its repetition tells the command whether to wait for one.
    """
    has_token = operation.service_model.service_name == "cloudformation" and find_token_parameter(operation)
    is_requested = _retries_each_call.get() and (response is None or operation.name.startswith(READ_PREFIXES))
    if not ((has_token or is_requested) and has_met_outage(response, caught_exception)):
        return None
    outage = request_dict["context"].setdefault(_CONTEXT_KEY, _Outage(OUTAGE_TIMEOUT_SECONDS))
    error = ClientError(response[1], operation.name) if response else caught_exception
    return RETRY_PAUSE_SECONDS if outage.admit_retry(error) else None
