"""Wrap the AWS APIs that the functions use.

Only this package imports boto3. This module creates the clients, retries calls, and translates the errors of AWS.
"""

from __future__ import annotations

import logging
import os
import re
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import cached_property
from http import HTTPStatus
from typing import Any, TypeVar

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError, IncompleteReadError, ParamValidationError

from etcd_resize.aws import request_tokens
from etcd_resize.aws.retries import NETWORK_ERRORS, get_outage_retry_delay
from etcd_resize.errors import (
    REPORT_BUG_REMEDY,
    RETRY_LATER_REMEDY,
    Forbidden,
    Problem,
    Refused,
    Retryable,
    Unavailable,
)
from etcd_resize.model.aws.denials import DenialHint, build_denial, sanitize_aws_message
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.plan import Clock

CLIENT_CONFIG = Config(
    connect_timeout=3, read_timeout=20, retries={"total_max_attempts": 3, "mode": "standard"}
)
"""Short timeouts and few retries, so that a service that does not respond soon leads to an error message."""

STACK_ID_TAG = "aws:cloudformation:stack-id"
"""The tag that CloudFormation puts on its resources. Only AWS can set it, so a copy of an instance never has ours."""
NOT_TERMINATED_FILTER = {"instance-state-name": ("pending", "running", "stopping", "stopped")}
"""The DescribeInstances filter for instances that are not terminated."""

THROTTLING_CODES = {"RequestLimitExceeded", "Throttling", "ThrottlingException", "TooManyRequestsException"}
"""The error codes with which EC2, CloudFormation and Lambda report that the account makes too many calls."""
_THROTTLED_ATTEMPTS = 8
"""How often a throttled call is attempted."""
_THROTTLED_PAUSE_SECONDS = 2.0
"""The pause between the later attempts of a throttled call."""

KEEPALIVE_SECONDS = 60
"""The idle time before a keep-alive probe. A NAT gateway drops a connection that is idle for 350 seconds
(https://docs.aws.amazon.com/vpc/latest/userguide/nat-gateway-troubleshooting.html)."""
_TCP_KEEPIDLE = getattr(socket, "TCP_KEEPIDLE", None) or getattr(socket, "TCP_KEEPALIVE", None)
"""The socket option for the idle time before keep-alive probes. macOS has a different name for it."""

CLIENT_CREATION_LOCK = threading.Lock()
"""A client of boto3 is thread-safe, but the session that creates it is not."""

_T = TypeVar("_T")
logger = logging.getLogger(__name__)

ACCESS_DENIED_CODES = {
    *("AccessDenied", "AccessDeniedException", "UnauthorizedOperation", "Client.UnauthorizedOperation"),
    *("KMS.AccessDeniedException", "KMSAccessDeniedException", "EC2AccessDeniedException"),
    "403",  # S3's response to a HEAD request has no body, and so no other code.
}


def create_client(
    service: str, config: Config = CLIENT_CONFIG, *, retry_throttling: bool = False, fail_fast: bool = False
) -> Any:
    """Create a boto3 client that retries its calls during a short outage, unless ``fail_fast`` is set.

    With ``retry_throttling``, the client retries a throttled call for ten more seconds. AWS applies its rate limits
    to the whole account, and CloudFormation itself makes many calls during an update.
    """
    with CLIENT_CREATION_LOCK:
        client = boto3.client(service, config=config)
    request_tokens.register_handlers(client.meta.events)
    if retry_throttling:
        client.meta.events.register("needs-retry", get_throttling_retry_delay)
    if not fail_fast:
        client.meta.events.register("needs-retry", get_outage_retry_delay)
    return client


def lazy_client(service: str, config: Config = CLIENT_CONFIG, **options: bool) -> Any:
    """Return a cached property that calls ``create_client`` on first use."""
    return cached_property(lambda _: create_client(service, config, **options))


def get_throttling_retry_delay(attempts: int, response: tuple[Any, Any] | None, **_: object) -> float | None:
    """Return the seconds before boto3 retries a throttled call, or None for no retry.

    This is a handler for botocore's event ``needs-retry``. It takes effect once boto3's own retries are used up.
    """
    throttled = response is not None and response[1].get("Error", {}).get("Code") in THROTTLING_CODES
    return _THROTTLED_PAUSE_SECONDS if throttled and attempts < _THROTTLED_ATTEMPTS else None


def enable_tcp_keepalive(client: Any) -> Any:
    """Enable TCP keep-alive on a new boto3 client, so that a NAT gateway does not drop its idle connections.

    Returns the same client. botocore's ``tcp_keepalive`` only turns keep-alive on and has no setting for the
    interval, and Linux sends the first probe after two hours. This function therefore extends the socket options
    that botocore applies to each new connection.
    """
    options = [
        (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
        (socket.IPPROTO_TCP, _TCP_KEEPIDLE, KEEPALIVE_SECONDS),
    ]
    try:
        client._endpoint.http_session._socket_options.extend(options)  # noqa: SLF001 - botocore has no public API for this
    except AttributeError:  # AWS updates Lambda's botocore by itself, which must not disable the functions.
        logger.warning("this version of botocore does not allow setting the interval of TCP keep-alive")
    return client


@contextmanager
def translate_aws_errors(action: str, remedy: str = "", hints: Iterable[DenialHint] = ()) -> Iterator[None]:
    """Raise Forbidden if AWS denies a call inside the block, and Refused if the call fails in any other way.

    ``action`` completes the message "cannot ...". ``hints`` apply to a denial, and ``remedy`` to other rejections.
    """
    try:
        yield
    except ClientError as error:
        if denial := translate_denial(error, action, hints):
            raise Forbidden.from_problem(denial) from error
        text = f"cannot {action}: {format_aws_error(error)}"
        error_type = Unavailable if is_transient_error(error) else Refused
        raise error_type(text, remedy or f"correct that, or {RETRY_LATER_REMEDY}") from error
    except ParamValidationError as error:
        raise Refused(f"cannot {action}: the request is invalid", remedy or REPORT_BUG_REMEDY) from error
    except BotoCoreError as error:
        error_type = Unavailable if is_transient_error(error) else Refused
        raise error_type(
            f"cannot {action}: AWS gave no answer ({type(error).__name__})", RETRY_LATER_REMEDY
        ) from error


def translate_denial(error: ClientError, action: str, hints: Iterable[DenialHint] = ()) -> Problem | None:
    """Return the problem if an error is a denial, and otherwise None.

    The text names the call and the Lambda function, because some messages of AWS name neither an action nor a role.
    """
    if get_error_code(error) not in ACCESS_DENIED_CODES:
        return None
    message = format_aws_error(error)
    function = os.environ.get("AWS_LAMBDA_FUNCTION_NAME")
    caller = f" of the function {function}" if function else ""
    return build_denial(
        f"cannot {action}: {message} (in the call {error.operation_name}{caller})", message, hints
    )


def get_error_code(problem: BaseException | None) -> str:
    """Return the AWS error code of an exception, such as AccessDenied, or an empty string if it has none.

    For a Refused, the code comes from the boto3 error that caused it.
    """
    error = problem.__cause__ if isinstance(problem, Refused) else problem
    return str(error.response.get("Error", {}).get("Code", "")) if isinstance(error, ClientError) else ""


def parse_busy_stack_status(error: Refused | ClientError) -> StackStatus:
    """Return the status of the running operation for which CloudFormation has refused a change, or ``UNKNOWN``."""
    match = re.search(r"(?:is in|while in status) (\w+_IN_PROGRESS)", str(error))
    return StackStatus(match[1]) if match else StackStatus.UNKNOWN


def is_outage_error(error: BaseException) -> bool:
    """Return whether an error of boto3 is a timeout, a failed connection or a server error."""
    return (
        isinstance(error, (*NETWORK_ERRORS, IncompleteReadError))
        or _get_http_status(error) >= HTTPStatus.INTERNAL_SERVER_ERROR
    )


def is_transient_error(error: BaseException) -> bool:
    """Return whether an error of boto3 shows an outage or throttling. Lambda reports some denials as server errors."""
    code = get_error_code(error)
    return code in THROTTLING_CODES or (is_outage_error(error) and code not in ACCESS_DENIED_CODES)


def is_permanent_error(error: BaseException) -> bool:
    """Return whether AWS has rejected a request for a reason that a later attempt would meet, too."""
    code = get_error_code(error)
    is_rejected = HTTPStatus.BAD_REQUEST <= _get_http_status(error) < HTTPStatus.INTERNAL_SERVER_ERROR
    return code in ACCESS_DENIED_CODES or (is_rejected and code not in THROTTLING_CODES)


def _get_http_status(error: BaseException) -> int:
    metadata = error.response.get("ResponseMetadata", {}) if isinstance(error, ClientError) else {}
    return int(metadata.get("HTTPStatusCode", 0))


def call_with_retries(
    call: Callable[[], _T],
    errors: tuple[type[Exception], ...],
    timeout: float,
    interval: float,
    clock: Clock = time,
) -> _T:
    """Return the result of ``call``, and retry it for up to ``timeout`` seconds while it raises one of ``errors``.

    AWS applies a new permission or a change only after a delay. After the timeout, a Retryable is raised as
    Refused, and any other error is raised unchanged.
    """
    deadline = clock.monotonic() + timeout
    while True:
        try:
            return call()
        except errors as error:
            if clock.monotonic() < deadline:
                logger.info("%s", error)
            elif isinstance(error, Retryable):
                raise Refused.from_problem(error.problem) from error
            else:
                raise
        clock.sleep(interval)


def paginate(client: Any, operation: str, key: str, **query: object) -> Iterator[Any]:
    """Yield the entries under ``key`` from all pages of a response. Each page is fetched only when it is needed."""
    for page in client.get_paginator(operation).paginate(**query):
        yield from page.get(key, ())


def find_instances(ec2: Any, criteria: Mapping[str, Iterable[str]]) -> list[dict[str, Any]]:
    """Return the instances that match all of these DescribeInstances filters."""
    filters = [{"Name": name, "Values": list(values)} for name, values in criteria.items()]
    reservations = paginate(ec2, "describe_instances", "Reservations", Filters=filters)
    return [instance for reservation in reservations for instance in reservation.get("Instances", ())]


def parse_tags(description: Mapping[str, Any]) -> dict[str, str]:
    """Return the tags in the description of an AWS resource as a dictionary."""
    return {tag["Key"]: tag.get("Value", "") for tag in description.get("Tags", ())}


def format_tags(tags: Mapping[str, str]) -> list[dict[str, str]]:
    """Convert a dictionary of tags into the list format of the AWS APIs."""
    return [{"Key": key, "Value": value} for key, value in tags.items()]


def build_update_parameters(changed: Mapping[str, str], existing: Iterable[str]) -> list[dict[str, Any]]:
    """Build the parameter list for a stack update in which all parameters except ``changed`` keep their values."""
    return [
        *({"ParameterKey": name, "ParameterValue": value} for name, value in changed.items()),
        *({"ParameterKey": name, "UsePreviousValue": True} for name in sorted(set(existing) - set(changed))),
    ]


def parse_stack_parameters(stack: Mapping[str, Any]) -> dict[str, str]:
    """Return the parameters of a stack in a DescribeStacks response as a dictionary."""
    return {entry["ParameterKey"]: entry.get("ParameterValue", "") for entry in stack.get("Parameters", [])}


def format_aws_error(exception: Exception) -> str:
    """Return the code and the message of an AWS error, for the end of an error message."""
    if isinstance(exception, ClientError):
        error = exception.response.get("Error", {})
        return sanitize_aws_message(f"{error.get('Code', 'error')}: {error.get('Message', '')}")
    return str(exception)
