"""AWS, as the functions need it.

Only this package imports boto3. Here is how AWS is called, and what its errors mean.
"""

from __future__ import annotations

import logging
import socket
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import cached_property
from typing import Any, TypeVar

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.errors import LATER, Problem, Refused, Retryable
from etcd_resize.model.plan import Clock

CONFIG = Config(connect_timeout=3, read_timeout=20, retries={"total_max_attempts": 3, "mode": "standard"})
"""If a service does not answer, there must soon be an error message."""

PROVIDER = "etcd-resize:provider"
"""The tag of a stack's instances, without which its functions may not change them."""
PRESENT = {"instance-state-name": ("pending", "running", "stopping", "stopped")}
"""The filter for instances that are not terminated."""

_THROTTLED = {"RequestLimitExceeded", "Throttling", "ThrottlingException", "TooManyRequestsException"}
"""What EC2, CloudFormation and Lambda say if the account makes too many calls."""
_THROTTLED_TRIES, _THROTTLED_PAUSE = 8, 2.0
"""The attempts of a call that is throttled, and the seconds between the later ones."""

KEEPALIVE_SECONDS = 60
"""A NAT gateway drops a connection that is idle for 350 seconds
(https://docs.aws.amazon.com/vpc/latest/userguide/nat-gateway-troubleshooting.html)."""
_IDLE = getattr(socket, "TCP_KEEPIDLE", None) or getattr(socket, "TCP_KEEPALIVE", None)
"""macOS has another name for it."""

_T = TypeVar("_T")
logger = logging.getLogger(__name__)

_DENIED = {"AccessDenied", "AccessDeniedException", "UnauthorizedOperation"}
_ALLOW = "check PermissionsBoundary and your service control policies, then run etcd-resize status"


class Forbidden(Refused):
    """The function has no permission for the call. So nothing is known: this is neither an absence nor an outage."""


def lazy(service: str, config: Config = CONFIG, *, patient: bool = False) -> Any:
    """An attribute with a client, which is made when it is first used.

    A ``patient`` one tries for ten seconds longer if AWS throttles its calls. AWS counts the calls of everybody in the
    account together, and CloudFormation itself makes many during an update.
    """

    def client(_: object) -> Any:
        new = boto3.client(service, config=config)
        if patient:
            new.meta.events.register("needs-retry", retry_throttled)
        return new

    return cached_property(client)


def retry_throttled(attempts: int, response: tuple[Any, Any] | None, **_: object) -> float | None:
    """The pause before boto3 tries again; None for no retry. boto3 asks after its own retries."""
    throttled = response is not None and response[1].get("Error", {}).get("Code") in _THROTTLED
    return _THROTTLED_PAUSE if throttled and attempts < _THROTTLED_TRIES else None


def kept_alive(client: Any) -> Any:
    """The same new client, whose connections survive a long wait for an answer behind a NAT gateway.

    botocore's ``tcp_keepalive`` only turns keep-alive on, and has no setting for its interval. Linux begins after two
    hours. This changes the list of options that botocore gives to each new connection.
    """
    options = [(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1), (socket.IPPROTO_TCP, _IDLE, KEEPALIVE_SECONDS)]
    client._endpoint.http_session._socket_options.extend(options)  # noqa: SLF001 - there is no public way
    return client


@contextmanager
def calling(action: str, remedy: str = "", command: str = "") -> Iterator[None]:
    """Raises Refused if AWS refuses ``action``, or does not answer. Forbidden is one of these.

    ``command``: what gives the function the permission.
    """
    try:
        yield
    except ClientError as error:
        text = f"cannot {action}: {cause(error)}"
        if code(error) in _DENIED:
            raise Forbidden.of(Problem("refused", text, remedy or _ALLOW, command)) from error
        raise Refused(text, remedy or f"correct that, or {LATER}") from error
    except BotoCoreError as error:
        raise Refused(f"cannot {action}: AWS gave no answer ({type(error).__name__})", LATER) from error


@contextmanager
def refusing(action: str, remedy: str, *, passing: str = "") -> Iterator[None]:
    """The same with one ``remedy`` for each error. Raises Retryable for the one whose code is ``passing``."""
    try:
        yield
    except (ClientError, BotoCoreError) as error:
        kind = Retryable if passing and code(error) == passing else Refused
        raise kind(f"cannot {action}: {cause(error)}", remedy) from error


def code(problem: BaseException | None) -> str:
    """AWS's name for an error, or for the cause of a refusal, for instance AccessDenied; empty if there is none."""
    error = problem.__cause__ if isinstance(problem, Refused) else problem
    return str(error.response.get("Error", {}).get("Code", "")) if isinstance(error, ClientError) else ""


def retried(
    call: Callable[[], _T],
    errors: tuple[type[Exception], ...],
    seconds: float,
    pause: float,
    clock: Clock = time,
) -> _T:
    """The result of a call, which is repeated for so many seconds while it raises one of these errors.

    AWS applies a permission or a change only after a while. What is still Retryable then is Refused.
    """
    end = clock.monotonic() + seconds
    while True:
        try:
            return call()
        except errors as error:
            if clock.monotonic() < end:
                logger.info("%s", error)
            elif isinstance(error, Retryable):
                raise Refused.of(error.problem) from error
            else:
                raise
        clock.sleep(pause)


def entries(client: Any, operation: str, key: str, **query: object) -> Iterator[Any]:
    """The entries under ``key`` in all pages of an answer. The next page is read only when it is needed."""
    for page in client.get_paginator(operation).paginate(**query):
        yield from page.get(key, ())


def instances_with(ec2: Any, criteria: Mapping[str, Iterable[str]]) -> list[dict[str, Any]]:
    """The instances that fit all of these filters of DescribeInstances."""
    filters = [{"Name": name, "Values": [*values]} for name, values in criteria.items()]
    reservations = entries(ec2, "describe_instances", "Reservations", Filters=filters)
    return [instance for reservation in reservations for instance in reservation.get("Instances", ())]


def tags_of(described: Mapping[str, Any]) -> dict[str, str]:
    """The tags of anything that AWS has described."""
    return {tag["Key"]: tag.get("Value", "") for tag in described.get("Tags", ())}


def as_tags(tags: Mapping[str, str]) -> list[dict[str, str]]:
    """Tags as AWS takes them."""
    return [{"Key": key, "Value": value} for key, value in tags.items()]


def as_parameters(changed: Mapping[str, str], existing: Iterable[str]) -> list[dict[str, Any]]:
    """The parameters of an update in which the other ``existing`` ones keep their values."""
    return [
        *({"ParameterKey": name, "ParameterValue": value} for name, value in changed.items()),
        *({"ParameterKey": name, "UsePreviousValue": True} for name in sorted({*existing} - {*changed})),
    ]


def parameters_of(stack: Mapping[str, Any]) -> dict[str, str]:
    """The parameters of a stack that DescribeStacks has described."""
    return {entry["ParameterKey"]: entry.get("ParameterValue", "") for entry in stack.get("Parameters", [])}


def cause(problem: Exception) -> str:
    """The cause, for the end of an error message."""
    if isinstance(problem, ClientError):
        error = problem.response.get("Error", {})
        return f"{error.get('Code', 'error')}: {error.get('Message', '')}"
    return str(problem)
