"""AWS, as the functions need it.

Only this package imports boto3. Here is how AWS is called, and what its errors mean.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cached_property
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from etcd_resize.errors import LATER, Problem, Refused

CONFIG = Config(connect_timeout=3, read_timeout=20, retries={"total_max_attempts": 3, "mode": "standard"})
"""If a service does not answer, there must soon be an error message."""

_THROTTLED = {"RequestLimitExceeded", "Throttling", "ThrottlingException"}
"""What EC2 and CloudFormation say if the account makes too many calls."""
_THROTTLED_TRIES, _THROTTLED_PAUSE = 8, 2.0
"""The attempts of a call that is throttled, and the seconds between the later ones."""

KEEPALIVE_SECONDS = 60
"""A NAT gateway drops a connection that is idle for 350 seconds
(https://docs.aws.amazon.com/vpc/latest/userguide/nat-gateway-troubleshooting.html)."""
_IDLE = getattr(socket, "TCP_KEEPIDLE", None) or getattr(socket, "TCP_KEEPALIVE", None)
"""macOS has another name for it."""

_DENIED = {"AccessDenied", "AccessDeniedException", "UnauthorizedOperation"}
_ALLOW = "check PermissionsBoundary and your service control policies, then run etcd-resize status"


class Forbidden(Refused):
    """The function has no permission for the call. So nothing is known: this is neither an absence nor an outage."""


def lazy(service: str, config: Config = CONFIG) -> Any:
    """An attribute with a client, which is made when it is first used."""
    return cached_property(lambda _: boto3.client(service, config=config))


def patient(service: str) -> Any:
    """A new client that tries for ten seconds longer if AWS throttles its calls.

    AWS counts the calls of everybody in the account together, and CloudFormation itself makes many during an update.
    """
    client = boto3.client(service, config=CONFIG)
    client.meta.events.register("needs-retry", _retry_throttled)
    return client


def _retry_throttled(attempts: int, response: tuple[Any, Any] | None, **_: object) -> float | None:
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


def code(problem: BaseException | None) -> str:
    """AWS's name for an error, or for the cause of a refusal, for instance AccessDenied; empty if there is none."""
    error = problem.__cause__ if isinstance(problem, Refused) else problem
    return str(error.response.get("Error", {}).get("Code", "")) if isinstance(error, ClientError) else ""


def parameters_of(stack: Mapping[str, Any]) -> dict[str, str]:
    """The parameters of a stack that DescribeStacks has described."""
    return {entry["ParameterKey"]: entry.get("ParameterValue", "") for entry in stack.get("Parameters", [])}


def cause(problem: Exception) -> str:
    """The cause, for the end of an error message."""
    if isinstance(problem, ClientError):
        error = problem.response.get("Error", {})
        return f"{error.get('Code', 'error')}: {error.get('Message', '')}"
    return str(problem)
