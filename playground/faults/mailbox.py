"""Receive the function's responses to the events that a fault sends directly.

This is a small HTTPS server on the loopback interface that only stores the responses. It uses the certificate of
the local AWS, which the function trusts.
"""

from __future__ import annotations

import json
import ssl
import threading
import uuid
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Self

HOST = "127.0.0.1"


class ResponseMailbox:
    """An HTTPS server that stores custom resource responses. Use it as a context manager."""

    def __init__(self, certificate: Path) -> None:
        """Create the server. The key of ``certificate`` must be in the same folder, in ``server.key``."""
        responses: dict[str, dict[str, Any]] = {}
        response_arrived = threading.Condition()
        self._responses, self._response_arrived = responses, response_arrived

        class Handler(BaseHTTPRequestHandler):
            """A handler that receives one response in each PUT request."""

            def do_PUT(self) -> None:
                """Store the response, and wake up the threads that wait for one."""
                body = self.rfile.read(int(self.headers["Content-Length"]))
                with response_arrived:
                    responses[self.path.partition("?")[0]] = json.loads(body)
                    response_arrived.notify_all()
                self.send_response(200)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_: object) -> None:
                """Suppress the request log."""

        self._server = ThreadingHTTPServer((HOST, 0), Handler)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, certificate.with_name("server.key"))
        self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self._thread = threading.Thread(target=self._server.serve_forever, name="mailbox", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()

    def create_response_url_and_waiter(self) -> tuple[str, Callable[[float], dict[str, Any]]]:
        """Return a new URL for a custom resource response, and a function that waits for that response.

        The returned function takes a timeout in seconds, and returns an empty dictionary if no response arrives.
        """
        path = f"/{uuid.uuid4()}"

        def wait_for_response(seconds: float) -> dict[str, Any]:
            with self._response_arrived:
                self._response_arrived.wait_for(lambda: path in self._responses, seconds)
                return self._responses.get(path, {})

        return f"https://{HOST}:{self._server.server_address[1]}{path}?Signature=none", wait_for_response
