"""Retry calls to AWS while a permission from the same stack update has not taken effect yet."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from etcd_resize.aws import call_with_retries
from etcd_resize.engine.services import Services
from etcd_resize.errors import Forbidden, Refused, Retryable

PERMISSION_TIMEOUT_SECONDS = 20.0
"""How long a denied call is retried, because a permission from the same update takes time to apply."""
PERMISSION_RETRY_INTERVAL_SECONDS = 4.0
"""The pause before a denied call is retried."""
_T = TypeVar("_T")


def retry_until_permitted(
    services: Services, call: Callable[[], _T], error_type: type[Refused] = Forbidden
) -> _T:
    """Return the result of ``call``, and retry it while a new IAM permission has not taken effect yet.

    The call is retried after Retryable or ``error_type``. Raises Refused after ``PERMISSION_TIMEOUT_SECONDS``.
    """
    return call_with_retries(
        call,
        (error_type, Retryable),
        PERMISSION_TIMEOUT_SECONDS,
        PERMISSION_RETRY_INTERVAL_SECONDS,
        services.clock,
    )
