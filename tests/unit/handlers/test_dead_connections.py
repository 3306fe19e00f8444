"""Test that no invocation uses a connection to AWS that died while Lambda had frozen the function.

``test_etcd_proxy.py`` tests the same for the connections to etcd. Each request to an agent has its own connection.
"""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from etcd_resize.engine.services import create_services
from etcd_resize.handlers import etcd_proxy
from etcd_resize.model.identity import Identity


class ForgetfulAws(ThreadingHTTPServer):
    """A server that accepts every call, but drops a request on a connection from before the last freeze."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), RequestHandler)
        self.freezes = 0
        self.outcomes: list[str] = []


class RequestHandler(BaseHTTPRequestHandler):
    """The handler of one connection. The client cannot tell that it is dead before it has sent a request."""

    protocol_version = "HTTP/1.1"
    server: ForgetfulAws

    def handle(self) -> None:
        self.freezes = self.server.freezes
        super().handle()

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.close_connection = self.freezes != self.server.freezes
        self.server.outcomes.append("dropped" if self.close_connection else "answered")
        if not self.close_connection:
            body = (
                json.dumps({"answer": None, "now": time.time()}).encode() if self.command == "POST" else b""
            )
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    def do_PUT(self) -> None:
        self.do_POST()

    def log_message(self, *_: object) -> None:
        """Suppress the request log."""


@pytest.fixture
def aws(monkeypatch: pytest.MonkeyPatch) -> Iterator[ForgetfulAws]:
    with ForgetfulAws() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        for name, value in {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{server.server_port}",
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
            "AWS_DEFAULT_REGION": "eu-west-1",
            "BUCKET": "bucket",
            "INSIDE": "etcd-etcd-inside",
        }.items():
            monkeypatch.setenv(name, value)
        monkeypatch.setattr("boto3.DEFAULT_SESSION", None)
        monkeypatch.setattr("gc.freeze", lambda: None)
        yield server
        server.shutdown()
    etcd_proxy._get_proxy.cache_clear()


def request_a_change() -> None:
    create_services().proxy.send_command(Identity("etcd", "etcd-1", "127.0.0.1"), "command")


def store_an_object() -> None:
    create_services().snapshots.upload_etcd_archive("etcd", "name", b"archive")


def upload_a_snapshot_from_the_proxy() -> None:
    etcd_proxy._get_proxy().upload_snapshot("etcd", "name", [b"snapshot"], "3.6.17", None)


@pytest.mark.parametrize("invocation", [request_a_change, store_an_object, upload_a_snapshot_from_the_proxy])
def test_invocation_after_a_freeze_uses_new_connections(
    aws: ForgetfulAws, invocation: Callable[[], None]
) -> None:
    invocation()
    aws.freezes += 1
    invocation()
    assert aws.outcomes == ["answered", "answered"]
