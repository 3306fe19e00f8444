"""Read and write keys through one chosen member of a cluster.

Each endpoint has its own gRPC channel, so the responses of two members are never mixed. The caller chooses the
endpoint. For membership changes, see ``etcd_resize.etcd.client``.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from typing import Any, TypeVar

import grpc

from etcd_resize.errors import Refused
from etcd_resize.etcd import client as gateway
from etcd_resize.model.urls import is_tls
from playground.load.client_bundle import ClientBundleLoader, load_no_bundle

from etcd3 import etcdrpc  # isort: skip # etcd_resize makes it loadable

CHANNEL_OPTIONS = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
    # A write must reach a restarted member, or a new member at an old address, before the write times out.
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 1000),  # This is also the timeout of one connection attempt.
    ("grpc.max_reconnect_backoff_ms", 1000),
    # The DNS name of a replaced member gets a new address. By default, gRPC resolves a name at most every 30
    # seconds.
    ("grpc.dns_min_time_between_resolutions_ms", 500),
)

T = TypeVar("T")


class NoResponseError(Exception):
    """An endpoint rejected a request or did not respond. The message gives the reason."""


def call_with_failover(urls: Iterable[str], call: Callable[[str], T]) -> T:
    """Invoke ``call`` with one endpoint URL after another, and return the first successful result.

    Raise NoResponseError if the call fails for all endpoints.
    """
    reason = "there is no endpoint"
    for url in urls:
        try:
            return call(url)
        except NoResponseError as error:
            reason = f"{url}: {error}"
    raise NoResponseError(reason)


class Connections:
    """A pool with one client for each endpoint.

    Timeouts are in seconds. A request that fails or gets no response raises ``NoResponseError``.
    """

    def __init__(self, client_bundle: ClientBundleLoader = load_no_bundle) -> None:
        """Create an empty pool. ``client_bundle`` returns the certificates for members that use TLS."""
        self._client_bundle = client_bundle
        self.name_server = ""
        """The name server that resolves the members' DNS names. If it is empty, the host's resolver is used."""
        self._clients: dict[str, Any] = {}
        self._lock = threading.Lock()

    def put(self, url: str, key: bytes, value: bytes, timeout: float | None) -> None:
        """Write one key. Without a timeout, wait for as long as the connection stays open."""
        self._call_kv_service(url, lambda kv: kv.Put(etcdrpc.PutRequest(key=key, value=value), timeout))

    def put_all(self, url: str, pairs: Iterable[tuple[bytes, bytes]], timeout: float) -> None:
        """Write keys in one transaction. By default, etcd accepts at most 128 keys."""
        puts = [
            etcdrpc.RequestOp(request_put=etcdrpc.PutRequest(key=key, value=value)) for key, value in pairs
        ]
        self._call_kv_service(url, lambda kv: kv.Txn(etcdrpc.TxnRequest(success=puts), timeout))

    def read(self, url: str, first: bytes, end: bytes, timeout: float, limit: int = 0) -> dict[bytes, bytes]:
        """Return the keys from ``first`` up to ``end`` (exclusive) in order, using a linearizable read.

        A ``limit`` of 0 means no limit. If ``end`` is a single zero byte, the range extends to the last key.
        """
        request = etcdrpc.RangeRequest(key=first, range_end=end, limit=limit)
        response = self._call_kv_service(url, lambda kv: kv.Range(request, timeout))
        return {pair.key: pair.value for pair in response.kvs}

    def count(self, url: str, first: bytes, end: bytes, timeout: float) -> int:
        """Count this member's keys from ``first`` up to ``end`` (exclusive), using a linearizable read."""
        return int(self._send_count_request(url, first, end, timeout).count)

    def read_revision(self, url: str, timeout: float) -> int:
        """Return the current revision of the key-value store, using a linearizable read."""
        return int(self._send_count_request(url, b"\0", b"\0", timeout).header.revision)

    def close(self) -> None:
        """Close all connections."""
        with self._lock:
            clients = list(self._clients.values())
            self._clients.clear()
        for client in clients:
            client.close()

    def _send_count_request(self, url: str, first: bytes, end: bytes, timeout: float) -> Any:
        """Send a count-only range request, and return etcd's whole response, including its header."""
        request = etcdrpc.RangeRequest(key=first, range_end=end, count_only=True)
        return self._call_kv_service(url, lambda kv: kv.Range(request, timeout))

    def _call_kv_service(self, url: str, call: Callable[[Any], Any]) -> Any:
        """Invoke ``call`` with the gRPC stub of an endpoint's KV service, and translate errors to NoResponseError."""
        try:
            return call(self._get_or_create_client(url).kvstub)
        except grpc.RpcError as error:
            raise NoResponseError(f"{error.code().name}: {error.details()}") from error
        except Refused as error:
            raise NoResponseError(str(error)) from error

    def _get_or_create_client(self, url: str) -> Any:
        with self._lock:
            if url not in self._clients:
                client_bundle = self._client_bundle() if is_tls(url) else None
                self._clients[url] = gateway.create_client(
                    url, client_bundle, CHANNEL_OPTIONS, name_server=self.name_server
                )
            return self._clients[url]
