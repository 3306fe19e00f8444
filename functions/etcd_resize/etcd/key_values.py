"""Read, measure and write the keys of clients. This runs in the proxy function.

The requests are small and sequential, so that the cluster's other clients are not delayed. The functions take and
return keys in base64. No value is logged or appears in an error.
"""

from __future__ import annotations

import hashlib
import time
import urllib.request
from collections.abc import Sequence
from http.client import HTTPException
from typing import Any

import grpc
from etcd3 import etcdrpc

from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd.client import EtcdClient
from etcd_resize.etcd.client.connection import CHANGE_TIMEOUT_SECONDS, MAX_RESPONSE_BYTES
from etcd_resize.instance.reachability import close_error_response
from etcd_resize.model.probes.key_values import (
    EncodedKeyPage,
    GuardedWrite,
    RejectedWrites,
    decode_key,
    deserialize_writes,
    encode_key,
    group_writes,
)
from etcd_resize.model.probes.load import LiveData

FIRST_RANGE_KEYS = 8
"""The number of keys in the first read."""
MAX_RANGE_KEYS = 256
"""The highest number of keys in one read."""
RANGE_BYTES = 2 * 1024**2
"""The target size of a read. etcd can limit only the number of keys, so that number adapts to the values."""
PAGE_KEYS = 5000
"""The number of keys at which a page ends."""
PAGE_KEY_BYTES = 1024**2
"""The total size of keys at which a page ends, so that it stays within Lambda's limit for a response."""
PAGE_VALUE_BYTES = 64 * 1024**2
"""The total size of values at which a page ends, so that an invocation stays within its timeout."""
TRANSACTION_KEYS = 100
"""The limit for the keys of one transaction. etcd accepts 128 operations by default."""
TRANSACTION_BYTES = 128 * 1024
"""The size limit of one transaction. etcd keeps thousands of transactions in memory for members that lag behind."""
MAX_RETURNED_KEY_BYTES = 1024
"""The length at which the key of a rejected write is truncated. It is needed only for a message."""
MEASUREMENT_SECONDS = 2.0
"""The time limit of a measurement of the live data. It is short, because the cluster is already in trouble then."""
MEASUREMENT_BYTES = 128 * 1024**2
"""The amount of data after which a measurement ends."""
MEASUREMENT_RANGE_KEYS = 64
"""The highest number of keys in one read of a measurement."""
ENTRY_OVERHEAD_BYTES = 33
"""What the database stores for each key apart from its protobuf message: a revision, and the header of the entry."""
DOWNLOAD_TIMEOUT_SECONDS = 10.0
_SIZE_LIMIT_MESSAGES = ("request is too large", "message larger than max", "too many operations in txn")
"""The errors of etcd and gRPC for a message that exceeds a limit. Such a request has changed nothing."""


class EtcdKeyStore:
    """Reads and deletes single keys. Reads are served locally by one voter, so they do not wait for a slow disk."""

    def __init__(self, etcd: EtcdClient) -> None:
        self._etcd = etcd

    def list_keys(self, start: bytes, end: bytes) -> list[bytes]:
        """Return the keys from ``start`` up to, but not including, ``end``."""
        return [pair.key for pair in self._read_pairs(key=start, range_end=end, keys_only=True)]

    def read_value(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None if it does not exist."""
        return next((pair.value for pair in self._read_pairs(key=key)), None)

    def delete_key(self, key: bytes) -> None:
        """Delete a key if it exists."""
        self._etcd.delete_key(key)

    def _read_pairs(self, **fields: object) -> Any:
        request = etcdrpc.RangeRequest(serializable=True, **fields)
        return self._etcd.call_kv_service(
            "read keys", lambda stub: stub.Range(request, CHANGE_TIMEOUT_SECONDS)
        ).kvs


def read_key_page(etcd: EtcdClient, start: str, end: str) -> EncodedKeyPage:
    """Read the first keys of a range, each with the checksum of its value, its revision and its lease.

    The range includes ``start`` and excludes ``end``.
    """
    rows = list[tuple[str, str, int, int]]()
    next_key = decode_key(start)
    limit = FIRST_RANGE_KEYS
    key_bytes = 0
    value_bytes = 0
    revision = 0

    while (
        next_key and len(rows) < PAGE_KEYS and key_bytes < PAGE_KEY_BYTES and value_bytes < PAGE_VALUE_BYTES
    ):
        response = _read_range(etcd, next_key, decode_key(end), limit)
        largest = 1
        for pair in response.kvs:
            rows.append(
                (encode_key(pair.key), hashlib.sha256(pair.value).hexdigest(), pair.mod_revision, pair.lease)
            )
            key_bytes += len(pair.key)
            value_bytes += len(pair.value)
            largest = max(largest, len(pair.key) + len(pair.value))

        next_key = response.kvs[-1].key + b"\0" if response.more else b""
        limit = max(1, min(MAX_RANGE_KEYS, 4 * len(response.kvs), RANGE_BYTES // largest))
        revision = response.header.revision

    return EncodedKeyPage(rows, encode_key(next_key), revision)


def measure_live_data(etcd: EtcdClient) -> LiveData:
    """Add up the sizes of the current keys and values, which etcd does not report, until a limit is reached."""
    deadline = time.monotonic() + MEASUREMENT_SECONDS
    next_key = b"\0"
    limit = FIRST_RANGE_KEYS
    keys = 0
    size = 0

    while True:
        response = _read_range(etcd, next_key, b"\0", limit)
        sizes = [pair.ByteSize() + ENTRY_OVERHEAD_BYTES for pair in response.kvs]
        total_keys = keys + response.count
        keys = keys + len(sizes)
        size = size + sum(sizes)
        if not response.more or size >= MEASUREMENT_BYTES or time.monotonic() >= deadline:
            return LiveData(total_keys, keys, size)

        next_key = response.kvs[-1].key + b"\0"
        limit = max(1, min(MEASUREMENT_RANGE_KEYS, 4 * len(sizes), RANGE_BYTES // max(sizes)))


def _read_range(etcd: EtcdClient, start: bytes, end: bytes = b"", limit: int = 1) -> Any:
    """Read up to ``limit`` keys of a range, or fewer if the response is too large. Without ``end``, read one key."""
    while limit:
        request = etcdrpc.RangeRequest(key=start, range_end=end, limit=limit)
        if (response := _call_unless_too_large(etcd, "read keys", "Range", request)) is not None:
            return response
        limit //= 2
    raise Refused(
        f"the cluster has a value of more than {MAX_RESPONSE_BYTES:,} bytes, which cannot be compared",
        "choose a prefix without that key",
    )


def write_batch(etcd: EtcdClient, url: str, sha256: str) -> RejectedWrites:
    """Download a batch of guarded writes from a presigned URL, apply it, and return the writes that were rejected.

    The batch is not part of the event, because a value can exceed Lambda's limit for an event. Applying a batch
    again is harmless: a key that already has the batch's value does not count as rejected.
    """
    conflicting = list[GuardedWrite]()
    too_large = list[GuardedWrite]()
    writes = deserialize_writes(_download_batch(url, sha256))
    pending = list(group_writes(writes, TRANSACTION_KEYS, TRANSACTION_BYTES))

    while pending:
        group = pending.pop(0)
        response = _call_unless_too_large(etcd, "write keys", "Txn", _build_transaction(group))
        if response is not None:
            conflicting += (
                write
                for write, result in zip(group, response.responses, strict=True)
                if not result.response_txn.succeeded and not _has_value(etcd, write)
            )
        elif middle := len(group) // 2:
            pending[:0] = group[:middle], group[middle:]
        else:
            too_large += group

    return RejectedWrites(_encode_truncated_keys(conflicting), _encode_truncated_keys(too_large))


def _build_transaction(writes: Sequence[GuardedWrite]) -> Any:
    """Build a transaction with a nested transaction for each write, so that a conflict rejects only that write."""
    transaction = etcdrpc.TxnRequest()
    for key, value, mod_revision in writes:
        nested = transaction.success.add().request_txn
        nested.compare.add(key=key, target=etcdrpc.Compare.MOD, mod_revision=mod_revision)
        put = nested.success.add().request_put
        put.key = key
        put.value = value
    return transaction


def _has_value(etcd: EtcdClient, write: GuardedWrite) -> bool:
    """Return whether the key is as the write would have left it, which is the case after a lost response."""
    return any(pair.value == write.value and not pair.lease for pair in _read_range(etcd, write.key).kvs)


def _encode_truncated_keys(writes: Sequence[GuardedWrite]) -> tuple[str, ...]:
    return tuple(encode_key(write.key[:MAX_RETURNED_KEY_BYTES]) for write in writes)


def _call_unless_too_large(etcd: EtcdClient, action: str, method: str, request: Any) -> Any:
    """Call a method of etcd's KV service. Return its response, or None if a message exceeds a size limit."""

    def call(stub: Any) -> Any:
        try:
            return getattr(stub, method)(request, CHANGE_TIMEOUT_SECONDS)
        except grpc.RpcError as error:
            if any(message in (error.details() or "") for message in _SIZE_LIMIT_MESSAGES):
                return None
            raise

    return etcd.call_kv_service(action, call)


def _download_batch(url: str, sha256: str) -> bytes:
    """Download a batch, and verify that it is the one that was planned."""
    try:
        with (
            close_error_response(),
            urllib.request.urlopen(url, timeout=DOWNLOAD_TIMEOUT_SECONDS) as response,  # noqa: S310 - This is a presigned S3 URL.
        ):
            content: bytes = response.read()
    except (OSError, HTTPException) as error:
        raise Retryable(
            f"cannot download the planned writes from the stack's bucket ({error})",
            "check that the policy of the subnets' S3 endpoint allows s3:GetObject",
        ) from error

    if hashlib.sha256(content).hexdigest() != sha256:
        raise Refused("the planned writes in the stack's bucket were modified", "run the command again")
    return content
