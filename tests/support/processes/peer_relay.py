"""Relay the peer traffic of etcd processes on loopback addresses, so that a test can cut or delay it without root."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from queue import SimpleQueue

from etcd_resize.model.urls import PEER_PORT

RELAYED_PEER_PORT = 12380
"""The port on which etcd must listen for its peers, while it advertises the usual one."""


def _start_thread(target: Callable[..., None], *arguments: object) -> None:
    """Run ``target`` in the background, until it returns or one of its sockets is closed."""

    def run() -> None:
        with suppress(OSError):
            target(*arguments)

    threading.Thread(target=run, daemon=True).start()


class PeerRelay:
    """A TCP relay in front of each member's peer port. It holds all data back while ``connected`` is cleared."""

    def __init__(self, addresses: Iterable[str]) -> None:
        self.delay_seconds = 0.0
        self.connected = threading.Event()
        self.connected.set()
        self._sockets = [socket.create_server((address, PEER_PORT)) for address in addresses]
        for listener in tuple(self._sockets):
            _start_thread(self._accept_connections, listener)

    def close(self) -> None:
        """Close all sockets, which ends the threads."""
        self.connected.set()
        for connection in self._sockets:
            with connection, suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def _accept_connections(self, listener: socket.socket) -> None:
        while True:
            peer, _ = listener.accept()
            try:
                member = socket.create_connection((listener.getsockname()[0], RELAYED_PEER_PORT))
            except OSError:
                peer.close()
                continue
            self._sockets += [peer, member]
            for source, target in ((peer, member), (member, peer)):
                chunks = SimpleQueue[tuple[float, bytes]]()
                _start_thread(self._receive_chunks, source, chunks)
                _start_thread(self._send_chunks, chunks, target)

    def _receive_chunks(self, source: socket.socket, chunks: SimpleQueue[tuple[float, bytes]]) -> None:
        try:
            while chunk := source.recv(65536):
                chunks.put((time.monotonic() + self.delay_seconds, chunk))
        finally:
            chunks.put((0.0, b""))

    def _send_chunks(self, chunks: SimpleQueue[tuple[float, bytes]], target: socket.socket) -> None:
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for due_time, chunk in iter(chunks.get, (0.0, b"")):
            time.sleep(max(0.0, due_time - time.monotonic()))
            self.connected.wait()
            target.sendall(chunk)
        target.shutdown(socket.SHUT_WR)
