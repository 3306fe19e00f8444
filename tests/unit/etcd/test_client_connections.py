"""Test how the client connects to a member."""

from __future__ import annotations

import socket
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

from etcd_resize.certificates import pki
from etcd_resize.errors import Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.etcd.client.http_probes import create_tls_context, fetch_http_page
from etcd_resize.model.credentials import Credentials

# Test that the client reaches a member with high latency, although connecting takes several round trips.


ONE_WAY_DELAY_SECONDS = 0.2
"""The network delay in each direction."""


@pytest.fixture
def distant_url() -> Iterator[str]:
    """Yield the URL of a slow relay to a gRPC server that has no methods."""
    server = grpc.server(ThreadPoolExecutor(1))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=_accept_connections, args=(listener, port), daemon=True).start()
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        listener.shutdown(socket.SHUT_RDWR)
    server.stop(None).wait()


def _accept_connections(listener: socket.socket, port: int) -> None:
    while True:
        try:
            near, _ = listener.accept()
        except OSError:
            return
        time.sleep(2 * ONE_WAY_DELAY_SECONDS)  # Simulate the TCP handshake.
        try:
            far = socket.create_connection(("127.0.0.1", port))
        except OSError:
            near.close()
            return
        for source, target in ((near, far), (far, near)):
            threading.Thread(target=_forward_with_delay, args=(source, target), daemon=True).start()


def _forward_with_delay(source: socket.socket, target: socket.socket) -> None:
    """Delay each packet from its own arrival, so that the delays of consecutive packets do not add up."""

    def send(data: bytes, due_at: float) -> None:
        time.sleep(max(0.0, due_at - time.monotonic()))
        target.sendall(data)

    with source, target, ThreadPoolExecutor(1) as sender:
        try:
            while data := source.recv(65536):
                sender.submit(send, data, time.monotonic() + ONE_WAY_DELAY_SECONDS)
        except (OSError, RuntimeError):
            return  # The thread for the other direction has closed the socket, or Python is exiting.


def test_a_member_200_ms_away_is_reached(distant_url: str) -> None:
    gateway = EtcdClient([distant_url])
    try:
        with pytest.raises(Retryable, match="Method not found"):  # the server has answered
            gateway.observe_cluster()
    finally:
        gateway.close()


# Test the TLS context with which the members' certificates and metrics are read.


@pytest.fixture
def credentials() -> Credentials:
    authority = pki.create_ca("etcd", time.time())
    signed = pki.issue_client_certificate(authority, pki.FUNCTION_SUBJECT, time.time())
    return Credentials(authority=authority.certificate, certificate=signed.certificate, key=signed.key)


def test_key_is_loaded_without_memfd_create_and_leaves_no_file(
    credentials: Credentials, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.delattr("os.memfd_create", raising=False)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    assert create_tls_context(credentials).get_ca_certs()
    assert not any(tmp_path.iterdir())


def test_page_is_unknown_if_the_key_cannot_be_loaded(
    credentials: Credentials, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    assert fetch_http_page("https://127.0.0.1:2379", "/metrics", credentials) is None
