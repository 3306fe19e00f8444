"""Repeat a step of a recovery or a deletion while its calls to AWS fail."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable
from typing import TypeVar

from etcd_resize.errors import EtcdResizeError, Forbidden, Refused, Retryable, Unavailable, Unreached
from etcd_resize.model.plan import WAIT_LOG_PREFIX, Clock

RETRY_TIMEOUT_SECONDS = 30.0
"""How long a step is repeated after its first failure. etcd may be down meanwhile, and the user is waiting."""
RETRY_INTERVAL_SECONDS = 3.0

_T = TypeVar("_T")

logger = logging.getLogger(__name__)


def is_failed_call(error: EtcdResizeError) -> bool:
    """Return whether an error comes from a call to AWS that was throttled, failed, denied or unanswered."""
    return any(isinstance(cause, Forbidden | Unavailable | Unreached) for cause in error.list_causes())


def is_outage(error: EtcdResizeError) -> bool:
    """Return whether an error comes from a transient failure of AWS, as opposed to a denial."""
    causes = error.list_causes()
    return error.problem.kind != Forbidden.kind and any(
        isinstance(cause, Unavailable | Unreached) for cause in causes
    )


def retry_during_outage(step: Callable[[], _T], clock: Clock, deadline: float) -> _T:
    """Repeat a step until the deadline while AWS has an outage. A denial is raised at once."""
    return retry_failed_calls(step, clock, deadline, timeout=math.inf, should_retry=is_outage)


def retry_failed_calls(
    step: Callable[[], _T],
    clock: Clock,
    deadline: float,
    *,
    timeout: float = RETRY_TIMEOUT_SECONDS,
    should_retry: Callable[[EtcdResizeError], bool] = is_failed_call,
) -> _T:
    """Return the result of a step that is safe to repeat, and repeat it for a while after a failed call to AWS.

    A step can take minutes, so it is not retried if less time remains than the previous attempt took. ``deadline`` is
    in monotonic seconds. The last error is raised unchanged.
    """
    retry_until = math.inf
    while True:
        started_at = clock.monotonic()
        try:
            return step()
        except (Refused, Retryable) as error:
            now = clock.monotonic()
            retry_until = min(retry_until, now + timeout, deadline - (now - started_at))
            if not should_retry(error) or now + RETRY_INTERVAL_SECONDS > retry_until:
                raise
            logger.info("%s%s", WAIT_LOG_PREFIX, error.problem.text)
        clock.sleep(RETRY_INTERVAL_SECONDS)
