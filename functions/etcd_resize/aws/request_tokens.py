"""Make requests to CloudFormation idempotent, so that boto3 can repeat one whose response was lost.

Without a token, CloudFormation refuses the repetition, because the first attempt has already changed the stack.
"""

from __future__ import annotations

import uuid
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any

_TOKEN_PARAMETERS = ("ClientRequestToken", "ClientToken")


def register_handlers(events: Any) -> None:
    """Add tokens to the requests of the boto3 client or session that has this event system."""
    events.register("before-parameter-build.cloudformation", _add_token)
    events.register("after-call.cloudformation", _accept_repeated_token)


def find_token_parameter(operation: Any) -> str:
    """Return the name of the parameter for an operation's token, or an empty string if it has none."""
    parameters = operation.input_shape.members if operation.input_shape else ()
    return next((name for name in _TOKEN_PARAMETERS if name in parameters), "")


def _add_token(params: dict[str, Any], model: Any, **_: object) -> None:
    """Give a request a new token, unless the caller has chosen one. All attempts of the request share it."""
    if name := find_token_parameter(model):
        params.setdefault(name, f"etcd-resize-{uuid.uuid4()}")


def _accept_repeated_token(http_response: Any, parsed: Mapping[str, Any], **_: object) -> None:
    """Treat a retry as successful if CloudFormation refuses it because it has accepted an earlier attempt.

    The caller then gets a response without any result, such as the stack's ID.
    """
    is_retry = parsed.get("ResponseMetadata", {}).get("RetryAttempts", 0) > 0
    if is_retry and parsed.get("Error", {}).get("Code") == "TokenAlreadyExistsException":
        http_response.status_code = HTTPStatus.OK
