"""Recognize the errors of etcd and gRPC, and translate them into problems that have a remedy."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import etcd3
import grpc

from etcd_resize.errors import REPAIR_COMMAND, Problem, Refused, Retryable
from etcd_resize.model.credentials import User
from etcd_resize.model.membership import TIMEOUT_PROBLEM, TLS_PROBLEM_PREFIX

_T = TypeVar("_T")

NO_USER_MESSAGE = "user name is empty"
"""etcd's error for a call that has neither a token nor a certificate with a user name."""
LOGIN_FAILED_MESSAGE = "authentication failed"
"""etcd's error for a login with a wrong user name or password."""
AUTH_DISABLED_MESSAGE = "authentication is not enabled"
"""etcd's error for any login while authentication is disabled."""
_UNHEALTHY_CLUSTER_MESSAGE = "unhealthy cluster"
"""etcd's refusal of a membership change that it has not proposed, because too few voters have been connected for
five seconds."""
_FORBIDDEN_MESSAGES = ("permission denied", "user name not found", "user not found")
"""etcd's errors for a user that lacks a permission, and for a certificate whose common name is not a user."""
_STALE_TOKEN_MESSAGES = ("invalid auth token", "revision of auth store is old", "revision in header is old")
"""etcd's errors for a stale token. A token is valid for a few minutes, and often becomes invalid after a restart or
a change of the users."""


def needs_login(message: str, *, logged_in: bool) -> bool:
    """Return whether logging in to etcd may fix the error ``message``.

    ``logged_in`` tells whether the failed call already had a token.
    """
    return any(
        text in message
        for text in (_STALE_TOKEN_MESSAGES if logged_in else (NO_USER_MESSAGE, *_FORBIDDEN_MESSAGES))
    )


def diagnose_auth_error(message: str, user: User | None) -> Problem | None:
    """Return a problem if the error message means that etcd rejects the user, or None for any other error."""
    if NO_USER_MESSAGE in message and user is None:
        return Problem("login", "etcd asks for a user and a password", "set EtcdUser and EtcdPasswordSecret")

    if user and LOGIN_FAILED_MESSAGE in message:
        remedy = (
            "correct EtcdUser or its secret, or let an administrator change the password"
            " (docs/guides/etcd-auth.md)"
        )
        return Problem("password", f"etcd does not accept the user {user.name} with this password", remedy)

    if any(text in message for text in _FORBIDDEN_MESSAGES):
        name = user.name if user else "the function"
        return Problem(
            "login", f"etcd does not let {name} see the members", _describe_permission_remedy(user)
        )
    return None


def _describe_permission_remedy(user: User | None) -> str:
    if user:
        return "the user in EtcdUser needs etcd's role root"
    return "set EtcdUser, or create an etcd user called etcd-resize with the role root"


_PERMANENT_ERROR_REMEDIES = {
    "given member URLs are invalid": "correct the member's peer URL",
    "not enough started members": f"run {REPAIR_COMMAND}",
    "database space exceeded": "see docs/incidents/database-full.md",
    "no space left on device": "the member's disk is full, so replace the member with a larger VolumeSize",
}
"""The errors that waiting does not resolve, with their remedies.

Most other errors are temporary: a learner is not in sync, the cluster is unhealthy (which etcd also reports for
five seconds after a new connection), another learner exists, or there is no leader.
"""


def call_and_translate_errors(action: str, call: Callable[[], _T], user: User | None) -> _T:
    """Return the result of ``call``, and translate gRPC errors into Refused or Retryable.

    The error message contains the attempted ``action`` and etcd's reason.
    """
    try:
        return call()
    except (grpc.RpcError, etcd3.Etcd3Exception) as problem:
        details = describe_rpc_error(unwrap_rpc_error(problem))
        remedies = _PERMANENT_ERROR_REMEDIES | dict.fromkeys(
            (NO_USER_MESSAGE, *_FORBIDDEN_MESSAGES), _describe_permission_remedy(user)
        )
        remedy = next((remedy for text, remedy in remedies.items() if text in details), "")
        text = f"cannot {action}: {details}"
        if remedy:
            raise Refused(text, remedy) from problem

        error = Retryable(text)
        error.may_have_disrupted = details != _UNHEALTHY_CLUSTER_MESSAGE
        raise error from problem


def unwrap_rpc_error(error: BaseException) -> grpc.RpcError:
    """Return the original gRPC error.

    etcd3 wraps some gRPC errors and drops their details, but the original error remains available as the
    exception's context.
    """
    if isinstance(error, grpc.RpcError):
        return error
    return error.__context__


_TLS_ERROR_EXPLANATIONS = (
    (
        "CERTIFICATE_VERIFY_FAILED",
        "the member's certificate is from another certificate authority, or has expired",
    ),
    ("Hostname Verification", "the member's certificate is for another address"),
    ("WRONG_VERSION_NUMBER", "the member does not use TLS"),
    ("Unwrap failed", "the member does not accept the function's certificate"),
)
"""Explanations for gRPC's TLS errors, which occur before etcd can respond."""


def describe_rpc_error(error: Any) -> str:
    """Return a short description of a gRPC error for the user, such as "cannot be reached"."""
    code = error.code().name.lower().replace("_", " ")
    details = error.details() or ""
    # etcd also knows the deadline, and its gRPC server can reset the stream before the client's own timer fires.
    is_reset_by_server = error.code() is grpc.StatusCode.CANCELLED and "RST_STREAM" in details
    if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED or is_reset_by_server:
        return TIMEOUT_PROBLEM
    if error.code() is grpc.StatusCode.UNAVAILABLE and "etcdserver" not in details:
        meaning = next((meaning for text, meaning in _TLS_ERROR_EXPLANATIONS if text in details), "")
        return f"{TLS_PROBLEM_PREFIX}{meaning}" if meaning else "cannot be reached"
    return details.removeprefix("etcdserver: ") or code
