"""Provide the Lambda entry points. The templates refer to the handlers by the names in ``HANDLERS``.

A function that was deployed without its dependencies cannot import its own code. Lambda would only log the error,
and CloudFormation would wait for each response until its timeout. This module therefore needs only the standard
library, and reports which package is missing.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any, TypeAlias

from etcd_resize.cloudformation import response
from etcd_resize.cloudformation.request import normalize_event
from etcd_resize.errors import EtcdResizeError
from etcd_resize.model.change_record import LOGGING_FUNCTIONS

Handler: TypeAlias = Callable[[object, Any], Any]

HANDLERS = {
    "provider": "etcd_resize.handlers.provider",
    "health": "etcd_resize.handlers.health",
    "maintenance": "etcd_resize.handlers.maintenance",
    "check": "etcd_resize.handlers.snapshot_check",
    "inside": "etcd_resize.handlers.etcd_proxy",
    "network": "etcd_resize.handlers.network",
}

logger = logging.getLogger(__name__)


class Unbuilt(EtcdResizeError):
    """The function was deployed without its dependencies."""

    def __init__(self, import_error: ImportError) -> None:
        super().__init__(
            f"the function was deployed without its packages ({import_error})",
            "run sam build, then sam deploy without --template-file",
        )


def __getattr__(name: str) -> Handler:
    """Import and return the Lambda handler with this name.

    Lambda requests one handler when it starts a function, so the other handlers are never imported. If the import
    fails, the returned handler reports the missing dependency. A function that can change the cluster also logs that.
    """
    if name not in HANDLERS:
        raise AttributeError(name)
    try:
        handler: Handler = import_module(HANDLERS[name]).handler
    except ImportError as import_error:
        return partial(
            report_missing_dependencies_to_cloudformation
            if name == "provider"
            else raise_missing_dependencies,
            Unbuilt(import_error),
        )

    if name not in LOGGING_FUNCTIONS:
        return handler

    from etcd_resize.change_log import handle_and_log_changes  # noqa: PLC0415 - only these functions need it

    return partial(handle_and_log_changes, LOGGING_FUNCTIONS[name], handler)


def raise_missing_dependencies(reason: Unbuilt, _event: object, _context: Any) -> None:
    """Raise ``reason``, as the stand-in handler of a Lambda function whose packages cannot be imported."""
    raise reason


def report_missing_dependencies_to_cloudformation(reason: Unbuilt, event: object, context: Any) -> None:
    """Tell CloudFormation that the Lambda function lacks its packages, so that the stack does not hang.

    The response is FAILED, with one exception. A Delete succeeds if this handler refused to create the resource,
    because there is nothing to delete. If any other Delete succeeded, CloudFormation would terminate an instance
    whose member may still vote.
    """
    logger.error("%s", reason)
    response.check_event_origin(
        event, context.invoked_function_arn, local=response.LOOPBACK_RESPONSES_VARIABLE in os.environ
    )
    envelope = normalize_event(event)
    refused_id = f"refused/{envelope['LogicalResourceId']}"
    physical_id = envelope.get("PhysicalResourceId") or refused_id
    is_harmless_delete = envelope["RequestType"] == "Delete" and physical_id == refused_id
    response.respond_to_event(envelope, context, physical_id, str(reason), {}, failed=not is_harmless_delete)
