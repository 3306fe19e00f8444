"""Inject faults into Lambda's Invoke API, by throttling an invocation or dropping its response.

Custom resource events do not pass through this API, so `cloudformation/custom_resources.py` injects their faults.
"""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from pathlib import Path
from typing import Any

from hypercorn.protocol.events import StreamClosed

from playground.server.aws_lambda.quotas import is_synchronous

INVOKE_PATH_PATTERN = re.compile(r"/2015-03-31/functions/(?:[^/]+:)?(?P<function>[^/:]+)/invocations")
THROTTLING_ERROR_BODY = {
    "Reason": "ConcurrentInvocationLimitExceeded",
    "Type": "User",
    "message": "Rate Exceeded.",
}


class LambdaFaultMiddleware:
    """ASGI middleware that applies the control files `throttle` and `unanswered` to Lambda invocations."""

    def __init__(self, app: Callable[..., Awaitable[None]], control_dir: Path) -> None:
        self._app, self._control_dir = app, control_dir

    async def __call__(self, scope: dict[str, Any], receive: Any, send: Any) -> None:
        """Throttle a Lambda invocation or drop its response, if a test has requested that fault for the function.

        All other requests are passed to the wrapped application. The context variable `is_synchronous` is set for
        every request.
        """
        match = INVOKE_PATH_PATTERN.fullmatch(scope.get("path", ""))
        is_event = (b"x-amz-invocation-type", b"Event") in scope.get("headers", ())
        is_synchronous.set(bool(match) and not is_event)
        if match and self._consume_fault("throttle", match["function"]):
            error_type_header = (b"x-amzn-errortype", b"TooManyRequestsException")
            status = HTTPStatus.TOO_MANY_REQUESTS
            await send({"type": "http.response.start", "status": status, "headers": [error_type_header]})
            await send({"type": "http.response.body", "body": json.dumps(THROTTLING_ERROR_BODY).encode()})
        elif match and self._consume_fault("unanswered", match["function"]):
            await self._app(scope, receive, _discard_message)
            # Use hypercorn's stream, because ASGI cannot close a connection.
            stream = send.__self__
            await stream.send(StreamClosed(stream_id=stream.stream_id))
        else:
            await self._app(scope, receive, send)

    def _consume_fault(self, file_name: str, function: str) -> bool:
        """Return whether a test has requested a fault for this Lambda function, and use up that request.

        Each entry with the function's name in the control file `file_name` requests one fault. One such entry is
        removed.
        """
        file = self._control_dir / file_name
        lines = file.read_text(encoding="utf-8").split() if file.exists() else []
        if function not in lines:
            return False
        lines.remove(function)
        file.write_text("\n".join(lines), encoding="utf-8")
        return True


async def _discard_message(_message: dict[str, Any]) -> None:
    """Discard an ASGI message instead of sending it."""
