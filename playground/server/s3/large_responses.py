"""Send large response bodies in pieces, so that the local S3 can serve a snapshot of several gigabytes.

ministack passes a whole object to the HTTP server at once. The server would then encrypt all of it before it sends the
first byte, which blocks all other requests, and needs five times the object's size in memory.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

PIECE_BYTES = 256 * 1024


class LargeResponseMiddleware:
    """ASGI middleware that splits a response body into messages of at most `PIECE_BYTES`."""

    def __init__(self, app: Callable[..., Awaitable[None]]) -> None:
        self._app = app

    async def __call__(self, scope: dict[str, Any], receive: Any, send: Any) -> None:
        """Pass a request to the wrapped application, and send its response in pieces."""

        async def send_in_pieces(message: dict[str, Any]) -> None:
            body = message.get("body", b"")
            if message["type"] != "http.response.body" or len(body) <= PIECE_BYTES:
                await send(message)
                return
            for offset in range(0, len(body), PIECE_BYTES):
                end = offset + PIECE_BYTES
                more_body = end < len(body) or message.get("more_body", False)
                await send({**message, "body": body[offset:end], "more_body": more_body})
                await asyncio.sleep(0)  # Let other requests run, even if the client reads without a pause.

        await self._app(scope, receive, send_in_pieces)
