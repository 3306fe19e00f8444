"""Serve scripted responses to real boto3 clients, whose retries take time only on a fake clock."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import NamedTuple
from urllib.parse import parse_qsl

import pytest

from tests.support.fakes.clock import FakeClock

MODULES_THAT_WAIT = (
    *("botocore.endpoint", "botocore.waiter", "etcd_resize.aws.retries"),
    *(
        f"etcd_resize_cli.cloud.{name}"
        for name in ("session.outages", "functions.invocations", "stack_watcher")
    ),
)


class Response(NamedTuple):
    body: str = ""
    status: int = 200
    headers: tuple[tuple[str, str], ...] = (("ETag", '"1"'),)


def build_error(code: str, status: int = 400) -> Response:
    """Return an error in a form that the clients of CloudFormation, EC2 and S3 all understand."""
    error = f"<Error><Code>{code}</Code><Message>{code}</Message></Error>"
    return Response(f"<ErrorResponse>{error}<Errors>{error}</Errors></ErrorResponse>", status)


def build_result(action: str, content: str = "") -> Response:
    """Return a successful response of CloudFormation."""
    return Response(f"<Response><{action}Result>{content}</{action}Result></Response>")


SERVER_ERROR = build_error("Unavailable", 503)
each_failure = pytest.mark.parametrize("failure", [None, SERVER_ERROR], ids=["lost response", "server error"])


class ScriptedAws(HTTPServer):
    """A server that passes the parameters of each request to ``respond``. None drops the connection."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _RequestHandler)
        self.clock = FakeClock(now=0)
        self.requests: list[dict[str, str]] = []
        self.respond: Callable[[dict[str, str]], Response | None] = lambda _: None

    def fail_for(self, seconds: float, failure: Response | None, then: Response) -> None:
        """Begin an outage, and send the response ``then`` after it."""
        end = self.clock.now + seconds
        self.respond = lambda _: failure if self.clock.now < end else then

    def send_in_order(self, *responses: Response | None) -> None:
        remaining = iter(responses)
        self.respond = lambda _: next(remaining)


class _RequestHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"  # The S3 client waits for the response to "Expect: 100-continue".
    server: ScriptedAws

    def do_POST(self) -> None:
        parameters = dict(parse_qsl(self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()))
        self.server.requests.append(parameters)
        self.close_connection = True
        if response := self.server.respond(parameters):
            self.send_response_only(response.status)
            for header in (
                *response.headers,
                ("Content-Length", str(len(response.body))),
                ("Connection", "close"),
            ):
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(response.body.encode())

    do_GET = do_PUT = do_POST  # noqa: N815 - http.server chooses these names.


@contextmanager
def serve_scripted_aws() -> Iterator[ScriptedAws]:
    """Direct all new boto3 clients to a new server."""
    with ScriptedAws() as server, pytest.MonkeyPatch.context() as patch:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        patch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
        patch.setenv("AWS_DEFAULT_REGION", "eu-west-1")
        for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
            patch.setenv(name, "x")
        for module in MODULES_THAT_WAIT:
            patch.setattr(f"{module}.time", server.clock)
        try:
            yield server
        finally:
            server.shutdown()
