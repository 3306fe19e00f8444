"""A client for each endpoint of a cluster, to write and to read through this one member.

Each endpoint has its own channel, so the answers of two members are never mixed. The caller chooses the endpoint. For
changes of the membership, see ``etcd_resize.etcd.client``.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from typing import Any, TypeVar

import grpc

from etcd_resize.errors import Refused
from etcd_resize.etcd import client as gateway
from etcd_resize.model.membership import is_tls
from playground.load.client_bundle import ClientBundle, none

from etcd3 import etcdrpc  # isort: skip # etcd_resize makes it loadable

CHANNEL_OPTIONS = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
    # A write must reach a restarted member, or a new member at an old address, before the write times out.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 1000),  # also the time limit for one attempt to connect
    ("grpc.max_reconnect_backoff_ms", 1000),
    # When a member is replaced, its DNS name gets a new address. By default, gRPC asks only every 30 seconds.
    ("grpc.dns_min_time_between_resolutions_ms", 500),
)

T = TypeVar("T")


class NoAnswerError(Exception):
    """An endpoint refused the call, or did not answer. The message says why."""


def first_answer(urls: Iterable[str], call: Callable[[str], T]) -> T:
    """Call one endpoint after the other, and return the first answer. Raises NoAnswerError if none answers."""
    reason = "there is no endpoint"
    for url in urls:
        try:
            return call(url)
        except NoAnswerError as error:
            reason = f"{url}: {error}"
    raise NoAnswerError(reason)


class Connections:
    """Calls to single endpoints. Timeouts are in seconds. A call without an answer raises ``NoAnswerError``."""

    def __init__(self, client_bundle: ClientBundle = none) -> None:
        """``client_bundle``: the certificates for members with TLS."""
        self._papers = client_bundle
        self.name_server = ""
        """The name server for the members' DNS names. If this is empty, it is this machine's own."""
        self._clients: dict[str, Any] = {}
        self._lock = threading.Lock()

    def put(self, url: str, key: bytes, value: bytes, timeout: float | None) -> None:
        """Write one key. Without a timeout, this waits as long as the connection exists."""
        self._call(url, lambda kv: kv.Put(etcdrpc.PutRequest(key=key, value=value), timeout))

    def put_all(self, url: str, pairs: Iterable[tuple[bytes, bytes]], timeout: float) -> None:
        """Write keys in one transaction. By default, etcd accepts at most 128 keys."""
        puts = [
            etcdrpc.RequestOp(request_put=etcdrpc.PutRequest(key=key, value=value)) for key, value in pairs
        ]
        self._call(url, lambda kv: kv.Txn(etcdrpc.TxnRequest(success=puts), timeout))

    def read(self, url: str, first: bytes, end: bytes, timeout: float, limit: int = 0) -> dict[bytes, bytes]:
        r"""The keys from ``first`` up to ``end`` (exclusive), in order, by a linearizable read.

        A ``limit`` of 0 means no limit, and an ``end`` of ``b"\0"`` means up to the last key.
        """
        request = etcdrpc.RangeRequest(key=first, range_end=end, limit=limit)
        answer = self._call(url, lambda kv: kv.Range(request, timeout))
        return {pair.key: pair.value for pair in answer.kvs}

    def count(self, url: str, first: bytes, end: bytes, timeout: float) -> int:
        """How many keys this member has from ``first`` up to ``end`` (exclusive), by a linearizable read."""
        return int(self._counted(url, first, end, timeout).count)

    def revision(self, url: str, timeout: float) -> int:
        """The revision of the keys, by a linearizable read."""
        return int(self._counted(url, b"\0", b"\0", timeout).header.revision)

    def close(self) -> None:
        """Close all connections."""
        with self._lock:
            clients = list(self._clients.values())
            self._clients.clear()
        for client in clients:
            client.close()

    def _counted(self, url: str, first: bytes, end: bytes, timeout: float) -> Any:
        request = etcdrpc.RangeRequest(key=first, range_end=end, count_only=True)
        return self._call(url, lambda kv: kv.Range(request, timeout))

    def _call(self, url: str, call: Callable[[Any], Any]) -> Any:
        try:
            return call(self._client(url).kvstub)
        except grpc.RpcError as error:
            raise NoAnswerError(f"{error.code().name}: {error.details()}") from error
        except Refused as error:
            raise NoAnswerError(str(error)) from error

    def _client(self, url: str) -> Any:
        with self._lock:
            if url not in self._clients:
                client_bundle = self._papers() if is_tls(url) else None
                self._clients[url] = gateway.client(
                    url, client_bundle, CHANNEL_OPTIONS, name_server=self.name_server
                )
            return self._clients[url]
