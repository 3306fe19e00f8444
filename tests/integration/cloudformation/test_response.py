"""Test how the real handler and crhelper send CloudFormation's response to a dead, slow or refusing server.

In each case, the function must return before Lambda's timeout and log whether the response was delivered. The
presigned URL must not appear in any log.
"""

from __future__ import annotations

import json
import logging
import shutil
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from etcd_resize.cloudformation import response
from etcd_resize.cloudformation.properties import CLUSTER_RESOURCE_TYPE, SETTINGS_RESOURCE_TYPE
from etcd_resize.errors import Unfinished
from playground.faults.mailbox import HOST
from playground.host.waiting import wait_until
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.stack import FakeStack

pytestmark = [pytest.mark.integration, pytest.mark.timeout(30)]

SECRET_SIGNATURE = "X-Amz-Signature=0123456789abcdef"  # noqa: S105 — what must never be in a log


class FakeLambdaContext:
    """A Lambda context whose timeout expires after the given number of seconds."""

    aws_request_id = "request"
    invoked_function_arn = events.FUNCTION_ARN

    def __init__(self, seconds: float) -> None:
        self._deadline = time.monotonic() + seconds

    @property
    def remaining_seconds(self) -> float:
        return self._deadline - time.monotonic()

    def get_remaining_time_in_millis(self) -> int:
        return int(self.remaining_seconds * 1000)


class ResponseServer:
    """An HTTPS server that receives responses. It returns each of ``statuses`` once, and then always 200."""

    def __init__(self, certificate: tuple[Path, Path]) -> None:
        self.statuses: list[int] = []
        self.accepted: list[dict[str, Any]] = []
        self.request_count = 0
        self.may_reply = threading.Event()
        self.may_reply.set()
        answers = self

        class Handler(BaseHTTPRequestHandler):
            def do_PUT(self) -> None:
                answers.request_count += 1
                body = self.rfile.read(int(self.headers["Content-Length"]))
                answers.may_reply.wait(20)
                status = answers.statuses.pop(0) if answers.statuses else 200
                if status == 200:
                    assert self.headers["Content-Type"] == ""
                    assert self.path.endswith(f"/answer?{SECRET_SIGNATURE}")
                    answers.accepted.append(json.loads(body))
                self.send_response(status)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_: object) -> None:
                pass

        class Server(ThreadingHTTPServer):
            daemon_threads = True

            def handle_error(self, *_: object) -> None:
                pass  # A client has closed the connection too early.

        self.server = Server((HOST, 0), Handler)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*certificate)
        self.server.socket = context.wrap_socket(
            self.server.socket, server_side=True, do_handshake_on_connect=False
        )
        self.thread = threading.Thread(target=self.server.serve_forever, args=(0.05,), daemon=True)
        self.thread.start()

    def stop(self) -> None:
        self.may_reply.set()
        self.server.shutdown()
        self.thread.join()
        self.server.server_close()


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    """Create a self-signed certificate, and return the paths of the certificate and its key."""
    if not shutil.which("openssl"):
        pytest.skip("there is no openssl to make a certificate with")
    folder = tmp_path_factory.mktemp("certificate")
    certificate_file, key = folder / "server.crt", folder / "server.key"
    command = [
        "openssl",
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:prime256v1",
        "-nodes",
        "-days",
        "2",
    ]
    names = ["-subj", f"/CN={HOST}", "-addext", f"subjectAltName=IP:{HOST}"]
    subprocess.run(
        [*command, *names, "-keyout", key, "-out", certificate_file], check=True, capture_output=True
    )
    return certificate_file, key


@pytest.fixture
def answers(certificate: tuple[Path, Path], monkeypatch: pytest.MonkeyPatch) -> Iterator[ResponseServer]:
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate[0]))
    response._get_ssl_context.cache_clear()
    server = ResponseServer(certificate)
    yield server
    server.stop()
    response._get_ssl_context.cache_clear()


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> Iterator[Callable[..., None]]:
    """Yield a function that runs the handler with a response URL that points to ``port``.

    The default event creates the settings of a stack.
    """
    monkeypatch.setenv("AWS_REGION", "eu-west-1")
    monkeypatch.setenv("ANSWERS_ON_LOOPBACK", "1")
    from etcd_resize.handlers import provider  # noqa: PLC0415 — crhelper needs a region

    caplog.set_level(logging.DEBUG)

    def run_handler(
        port: int,
        seconds: float,
        world: FakeStack | None = None,
        sent: dict[str, Any] | None = None,
    ) -> None:
        world = world or FakeStack()
        monkeypatch.setattr(provider, "create_services", world.create_services)
        sent = sent or events.build_event("Create", SETTINGS_RESOURCE_TYPE, events.SETTINGS)
        context = FakeLambdaContext(seconds)
        try:
            with world.sending_events():
                world.stacks.begin_turn(sent, world.clock)
                provider.handler(
                    sent | {"ResponseURL": f"https://{HOST}:{port}/some/answer?{SECRET_SIGNATURE}"}, context
                )
        finally:
            assert context.remaining_seconds > 0, "Lambda would have ended it"

    yield run_handler
    assert SECRET_SIGNATURE not in caplog.text
    wait_until(is_timer_cancelled, "crhelper's alarm is off")


def is_timer_cancelled() -> bool:
    return not any(isinstance(thread, threading.Timer) for thread in threading.enumerate())


def test_response_is_delivered(answers: ResponseServer, run: Callable[..., None]) -> None:
    run(answers.server.server_port, 30)
    (answer,) = answers.accepted
    assert (answer["Status"], answer["PhysicalResourceId"]) == ("SUCCESS", events.STATE_PREFIX)
    assert answer["Data"]["Digest"]


def test_refused_response_is_retried_and_delivered_once(
    answers: ResponseServer, run: Callable[..., None]
) -> None:
    answers.statuses = [503]
    run(answers.server.server_port, 30)
    assert [answer["Status"] for answer in answers.accepted] == ["SUCCESS"]


UNDELIVERED_MESSAGE = "CloudFormation did not get the answer"
"""The function raises an error with this text, which makes Lambda retry the event."""


@pytest.mark.long
@pytest.mark.parametrize("status", [403, 500])
def test_delivery_fails_if_the_server_keeps_returning_errors(
    answers: ResponseServer, run: Callable[..., None], caplog: pytest.LogCaptureFixture, status: int
) -> None:
    answers.statuses = [status] * 100
    with pytest.raises(Unfinished, match=UNDELIVERED_MESSAGE):
        run(answers.server.server_port, 5)
    assert answers.request_count > 1
    assert f"{UNDELIVERED_MESSAGE}: HTTP status {status}" in caplog.text


@pytest.mark.long
def test_delivery_fails_if_the_connection_is_refused(
    run: Callable[..., None], caplog: pytest.LogCaptureFixture
) -> None:
    with socket.socket() as unused:  # The socket is bound, but does not listen.
        unused.bind((HOST, 0))
        with pytest.raises(Unfinished, match=UNDELIVERED_MESSAGE):
            run(unused.getsockname()[1], 4)
    assert f"{UNDELIVERED_MESSAGE}: Connection refused" in caplog.text


@pytest.mark.long
def test_delivery_times_out_if_the_server_hangs_after_connecting(
    run: Callable[..., None], caplog: pytest.LogCaptureFixture
) -> None:
    with socket.create_server((HOST, 0)) as silent, pytest.raises(Unfinished, match=UNDELIVERED_MESSAGE):
        run(silent.getsockname()[1], 4)
    assert f"{UNDELIVERED_MESSAGE}: no answer in time" in caplog.text


@pytest.mark.ci
def test_delivery_times_out_if_the_server_hangs_after_the_request(
    answers: ResponseServer, run: Callable[..., None], caplog: pytest.LogCaptureFixture
) -> None:
    answers.may_reply.clear()
    with pytest.raises(Unfinished, match=UNDELIVERED_MESSAGE):
        run(answers.server.server_port, 4)
    assert answers.request_count
    assert f"{UNDELIVERED_MESSAGE}: no answer in time" in caplog.text


@pytest.mark.ci
def test_delivery_fails_if_the_server_certificate_is_untrusted(
    answers: ResponseServer,
    run: Callable[..., None],
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delenv("SSL_CERT_FILE")
    response._get_ssl_context.cache_clear()
    with pytest.raises(Unfinished, match=UNDELIVERED_MESSAGE):
        run(answers.server.server_port, 4)
    assert not answers.request_count
    assert f"{UNDELIVERED_MESSAGE}: " in caplog.text


def test_failure_is_reported_just_before_the_lambda_timeout(
    answers: ResponseServer, run: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    world = FakeStack()
    monkeypatch.setattr(
        world.instances,
        "raise_if_broken",
        lambda: wait_until(lambda: bool(answers.accepted), "crhelper's alarm has told it"),
    )
    run(answers.server.server_port, 2, world)
    first = answers.accepted[0]
    assert (first["Status"], first["Reason"]) == ("FAILED", "Execution timed out")
    assert first["PhysicalResourceId"] == events.STATE_PREFIX


def test_resize_that_outlasts_the_lambda_timeout_responds_on_the_third_attempt(
    answers: ResponseServer, run: Callable[..., None]
) -> None:
    """If the function raises an error, Lambda retries the event at most twice."""
    world = FakeStack(boot_seconds=500)
    sent = events.build_event(
        "Create", CLUSTER_RESOURCE_TYPE, events.build_cluster_properties([world.launch_member("etcd-1")])
    )
    for _ in range(2):
        with pytest.raises(Unfinished, match="etcd-1 is still installing etcd"):
            run(answers.server.server_port, 25, world, sent)
    assert not answers.accepted
    run(answers.server.server_port, 25, world, sent)
    (answer,) = answers.accepted
    assert answer["Status"] == "FAILED"
    assert "etcd-1 is still installing etcd" in answer["Reason"]
