"""Test that the playground sends a large response in pieces, without changing it."""

from __future__ import annotations

import asyncio
import os
from typing import Any

import pytest

from playground.server.s3.large_responses import PIECE_BYTES, LargeResponseMiddleware


@pytest.mark.parametrize("size", [0, PIECE_BYTES, PIECE_BYTES + 1, 3 * PIECE_BYTES])
@pytest.mark.parametrize("more_body", [False, True])
def test_body_is_sent_in_pieces_and_only_the_last_can_end_the_response(size: int, *, more_body: bool) -> None:
    body, sent = os.urandom(size), list[dict[str, Any]]()

    async def respond(_scope: object, _receive: object, send: Any) -> None:
        await send({"type": "http.response.body", "body": body, "more_body": more_body})

    async def record(message: dict[str, Any]) -> None:
        sent.append(message)

    asyncio.run(LargeResponseMiddleware(respond)({"type": "http"}, None, record))
    assert b"".join(message["body"] for message in sent) == body
    assert all(len(message["body"]) <= PIECE_BYTES for message in sent)
    assert [message["more_body"] for message in sent] == [*[True] * (len(sent) - 1), more_body]
