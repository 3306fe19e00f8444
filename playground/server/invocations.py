"""Faults of Lambda: orders that refuse a function's next invocations, or lose their answers.

Events of custom resources do not come through Lambda's API. `custom.py` has the orders for them.
"""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from pathlib import Path
from typing import Any

from hypercorn.protocol.events import StreamClosed

from playground.server.lambda_quotas import is_synchronous

PATH = re.compile(r"/2015-03-31/functions/(?:[^/]+:)?(?P<function>[^/:]+)/invocations")
TOO_MANY = {"Reason": "ConcurrentInvocationLimitExceeded", "Type": "User", "message": "Rate Exceeded."}


class Invocations:
    """An ASGI application that obeys the orders `throttle` and `unanswered`, and passes everything else on."""

    def __init__(self, app: Callable[..., Awaitable[None]], control: Path) -> None:
        self._app, self._control = app, control

    async def __call__(self, scope: dict[str, Any], receive: Any, send: Any) -> None:
        """Handle one request."""
        named = PATH.fullmatch(scope.get("path", ""))
        is_event = (b"x-amz-invocation-type", b"Event") in scope.get("headers", ())
        is_synchronous.set(bool(named) and not is_event)
        if named and self._take("throttle", named["function"]):
            kind = (b"x-amzn-errortype", b"TooManyRequestsException")
            status = HTTPStatus.TOO_MANY_REQUESTS
            await send({"type": "http.response.start", "status": status, "headers": [kind]})
            await send({"type": "http.response.body", "body": json.dumps(TOO_MANY).encode()})
        elif named and self._take("unanswered", named["function"]):
            await self._app(scope, receive, _lose)
            stream = send.__self__  # hypercorn's stream: ASGI has no way to close a connection
            await stream.send(StreamClosed(stream_id=stream.stream_id))
        else:
            await self._app(scope, receive, send)

    def _take(self, order: str, function: str) -> bool:
        """Whether a line of the order names the function. Delete this line."""
        file = self._control / order
        lines = file.read_text(encoding="utf-8").split() if file.exists() else []
        if function not in lines:
            return False
        lines.remove(function)
        file.write_text("\n".join(lines), encoding="utf-8")
        return True


async def _lose(_message: dict[str, Any]) -> None:
    """Send nothing."""
