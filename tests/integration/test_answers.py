"""The real handler and crhelper send the answer for CloudFormation to a server that may be dead, slow or refuse it.

In each case, the function ends before Lambda's timeout, and logs whether the answer has arrived. The presigned URL is
in no log.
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
from etcd_resize.cloudformation.request import CLUSTER, SETTINGS
from etcd_resize.errors import Unfinished
from playground.faults.mailbox import HOST
from playground.host.waiting import wait_until
from tests.support import events
from tests.support.fake_stack import FakeStack

pytestmark = [pytest.mark.integration, pytest.mark.timeout(30)]

SECRET = "X-Amz-Signature=0123456789abcdef"  # noqa: S105 — what must never be in a log


class Context:
    """Lambda's context object, with this many seconds until the timeout."""

    aws_request_id = "request"
    invoked_function_arn = events.FUNCTION

    def __init__(self, seconds: float) -> None:
        self._end = time.monotonic() + seconds

    @property
    def left(self) -> float:
        return self._end - time.monotonic()

    def get_remaining_time_in_millis(self) -> int:
        return int(self.left * 1000)


class Answers:
    """The HTTPS server that takes the answers. It returns each of the ``statuses`` once, and then always 200."""

    def __init__(self, certificate: tuple[Path, Path]) -> None:
        self.statuses: list[int] = []
        self.taken: list[dict[str, Any]] = []
        self.asked = 0
        self.silent = threading.Event()
        self.silent.set()
        answers = self

        class Handler(BaseHTTPRequestHandler):
            def do_PUT(self) -> None:
                answers.asked += 1
                body = self.rfile.read(int(self.headers["Content-Length"]))
                answers.silent.wait(20)
                status = answers.statuses.pop(0) if answers.statuses else 200
                if status == 200:
                    assert self.headers["Content-Type"] == ""
                    assert self.path.endswith(f"/answer?{SECRET}")
                    answers.taken.append(json.loads(body))
                self.send_response(status)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *_: object) -> None:
                pass

        class Server(ThreadingHTTPServer):
            daemon_threads = True

            def handle_error(self, *_: object) -> None:
                pass  # a client closed the connection too early

        self.server = Server((HOST, 0), Handler)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*certificate)
        self.server.socket = context.wrap_socket(
            self.server.socket, server_side=True, do_handshake_on_connect=False
        )
        self.thread = threading.Thread(target=self.server.serve_forever, args=(0.05,), daemon=True)
        self.thread.start()

    def stop(self) -> None:
        self.silent.set()
        self.server.shutdown()
        self.thread.join()
        self.server.server_close()


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    """A self-signed certificate and its key."""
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
def answers(certificate: tuple[Path, Path], monkeypatch: pytest.MonkeyPatch) -> Iterator[Answers]:
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate[0]))
    response._trusting.cache_clear()
    server = Answers(certificate)
    yield server
    server.stop()
    response._trusting.cache_clear()


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> Iterator[Callable[..., None]]:
    """Run the handler with an event whose answer goes to ``port``. The default event creates a stack's settings."""
    monkeypatch.setenv("AWS_REGION", "eu-west-1")
    monkeypatch.setenv("ANSWERS_ON_LOOPBACK", "1")
    from etcd_resize import provider  # noqa: PLC0415 — crhelper needs a region

    caplog.set_level(logging.DEBUG)

    def handle(
        port: int,
        seconds: float,
        world: FakeStack | None = None,
        sent: dict[str, Any] | None = None,
    ) -> None:
        monkeypatch.setattr(provider, "real_services", (world or FakeStack()).services)
        sent = sent or events.event("Create", SETTINGS, events.SETTINGS)
        context = Context(seconds)
        try:
            provider.handler(sent | {"ResponseURL": f"https://{HOST}:{port}/some/answer?{SECRET}"}, context)
        finally:
            assert context.left > 0, "Lambda would have ended it"

    yield handle
    assert SECRET not in caplog.text
    wait_until(no_alarm, "crhelper's alarm is off")


def no_alarm() -> bool:
    return not any(isinstance(thread, threading.Timer) for thread in threading.enumerate())


def test_the_answer_is_told(answers: Answers, run: Callable[..., None]) -> None:
    run(answers.server.server_port, 30)
    (answer,) = answers.taken
    assert (answer["Status"], answer["PhysicalResourceId"]) == ("SUCCESS", events.PREFIX)
    assert answer["Data"]["Digest"]


def test_an_answer_that_is_refused_at_first_is_told_once(answers: Answers, run: Callable[..., None]) -> None:
    answers.statuses = [503]
    run(answers.server.server_port, 30)
    assert [answer["Status"] for answer in answers.taken] == ["SUCCESS"]


UNTOLD = "CloudFormation did not get the answer"
"""The function raises an error with this text, and Lambda runs the event again."""


@pytest.mark.parametrize("status", [403, 500])
def test_a_refusing_url(
    answers: Answers, run: Callable[..., None], caplog: pytest.LogCaptureFixture, status: int
) -> None:
    answers.statuses = [status] * 100
    with pytest.raises(Unfinished, match=UNTOLD):
        run(answers.server.server_port, 5)
    assert answers.asked > 1
    assert f"{UNTOLD}: HTTP status {status}" in caplog.text


def test_a_dead_url(run: Callable[..., None], caplog: pytest.LogCaptureFixture) -> None:
    with socket.socket() as unused:  # bound, but it does not listen
        unused.bind((HOST, 0))
        with pytest.raises(Unfinished, match=UNTOLD):
            run(unused.getsockname()[1], 4)
    assert f"{UNTOLD}: Connection refused" in caplog.text


def test_a_url_that_takes_the_connection_and_never_says_a_word(
    run: Callable[..., None], caplog: pytest.LogCaptureFixture
) -> None:
    with socket.create_server((HOST, 0)) as silent, pytest.raises(Unfinished, match=UNTOLD):
        run(silent.getsockname()[1], 4)
    assert f"{UNTOLD}: no answer in time" in caplog.text


def test_a_url_that_takes_the_answer_and_never_says_a_word(
    answers: Answers, run: Callable[..., None], caplog: pytest.LogCaptureFixture
) -> None:
    answers.silent.clear()
    with pytest.raises(Unfinished, match=UNTOLD):
        run(answers.server.server_port, 4)
    assert answers.asked
    assert f"{UNTOLD}: no answer in time" in caplog.text


def test_a_certificate_that_nobody_vouches_for(
    answers: Answers,
    run: Callable[..., None],
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delenv("SSL_CERT_FILE")
    response._trusting.cache_clear()
    with pytest.raises(Unfinished, match=UNTOLD):
        run(answers.server.server_port, 4)
    assert not answers.asked
    assert f"{UNTOLD}: " in caplog.text


def test_lambda_s_time_runs_out_while_the_service_works(
    answers: Answers, run: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    world = FakeStack()
    monkeypatch.setattr(
        world.instances,
        "check",
        lambda: wait_until(lambda: bool(answers.taken), "crhelper's alarm has told it"),
    )
    run(answers.server.server_port, 2, world)
    first = answers.taken[0]
    assert (first["Status"], first["Reason"]) == ("FAILED", "Execution timed out")
    assert first["PhysicalResourceId"] == events.PREFIX


def test_a_resize_that_needs_longer_than_lambda_gives_is_answered_by_its_third_life(
    answers: Answers, run: Callable[..., None]
) -> None:
    """If the function raises an error, Lambda runs the event again, at most twice."""
    world = FakeStack(boot_seconds=500)
    sent = events.event("Create", CLUSTER, events.cluster_properties([world.launch("etcd-1")]))
    for _ in range(2):
        with pytest.raises(Unfinished, match="etcd-1 is still installing etcd"):
            run(answers.server.server_port, 25, world, sent)
    assert not answers.taken
    run(answers.server.server_port, 25, world, sent)
    (answer,) = answers.taken
    assert answer["Status"] == "FAILED"
    assert "etcd-1 is still installing etcd" in answer["Reason"]
