"""Where Lambda enters: its handlers in template.yaml are the names in ``HANDLERS``.

A function that was deployed without its packages cannot import its own code. Lambda would write that into the log
alone, and CloudFormation would wait for each answer until its timeout. So this module needs nothing but Python's own
library, and says what is missing.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any, TypeAlias

from etcd_resize.cloudformation import response
from etcd_resize.cloudformation.request import answerable
from etcd_resize.errors import EtcdResizeError

Handler: TypeAlias = Callable[[object, Any], Any]

HANDLERS = {
    "provider": "etcd_resize.provider",
    "health": "etcd_resize.upkeep.health",
    "maintenance": "etcd_resize.upkeep.maintenance",
    "check": "etcd_resize.upkeep.snapshot_check",
    "inside": "etcd_resize.inside",
    "network": "etcd_resize.network",
}

logger = logging.getLogger(__name__)


class Unbuilt(EtcdResizeError):
    """The function was deployed without its packages."""

    def __init__(self, missing: ImportError) -> None:
        super().__init__(
            f"the function was deployed without its packages ({missing})",
            "run make build, then sam deploy without --template-file",
        )


def __getattr__(name: str) -> Handler:
    """The handler of that name. Lambda asks for one when it starts a function, so the others are not imported."""
    if name not in HANDLERS:
        raise AttributeError(name)
    try:
        handler: Handler = import_module(HANDLERS[name]).handler
    except ImportError as missing:
        return partial(refuse if name == "provider" else fail, Unbuilt(missing))
    return handler


def fail(reason: Unbuilt, _event: object, _context: Any) -> None:
    """Tell whoever invoked the function."""
    raise reason


def refuse(reason: Unbuilt, event: object, context: Any) -> None:
    """Tell CloudFormation at once.

    A Delete succeeds only for what was refused here, because there is nothing to delete. After any other Delete
    CloudFormation would terminate an instance whose member may still vote.
    """
    logger.error("%s", reason)
    response.check(event, context.invoked_function_arn, local=response.LOCAL in os.environ)
    envelope = answerable(event)
    refused = f"refused/{envelope['LogicalResourceId']}"
    physical_id = envelope.get("PhysicalResourceId") or refused
    deleted = envelope["RequestType"] == "Delete" and physical_id == refused
    response.reply(envelope, context, physical_id, str(reason), {}, failed=not deleted)
