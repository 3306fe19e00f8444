"""Forward one gRPC call of ``etcd-resize etcdctl`` to a member, with its bytes unchanged.

Each call opens its own connection, with the certificate and the token of the request. This module must never use the
proxy's cached etcd client, which is logged in as the functions' user. It logs nothing, because a call contains keys,
values or passwords.
"""

from __future__ import annotations

from base64 import b64decode, b64encode

import grpc
from etcd3 import etcdrpc

from etcd_resize.etcd.client.connection import create_client
from etcd_resize.etcd.proxy_operations import MAX_RELAYED_BYTES, RelayCall, RelayReply

CONNECT_TIMEOUT_SECONDS = 3.0
"""How long a member may take to respond at all. A dead member delays a command by this time."""
KEEPALIVE_INTERVAL_SECONDS = 10
"""The time between two pings during a call. By default, etcd disconnects a client that pings within five seconds."""
KEEPALIVE_TIMEOUT_SECONDS = 6
"""How long a member may take to answer a ping, which it also does while it is busy. Both values are etcdctl's."""

_CHANNEL_OPTIONS = (
    ("grpc.max_receive_message_length", MAX_RELAYED_BYTES),
    ("grpc.enable_retries", 0),
    ("grpc.enable_http_proxy", 0),
    # Otherwise, gRPC may share the connection with another channel of this process.
    ("grpc.use_local_subchannel_pool", 1),
    # A txn has no deadline, so only a ping notices that its member has frozen.
    ("grpc.keepalive_time_ms", KEEPALIVE_INTERVAL_SECONDS * 1000),
    ("grpc.keepalive_timeout_ms", KEEPALIVE_TIMEOUT_SECONDS * 1000),
    ("grpc.http2.ping_timeout_ms", KEEPALIVE_TIMEOUT_SECONDS * 1000),
    # Otherwise, gRPC pings only once a minute after the second ping.
    ("grpc.http2.max_pings_without_data", 0),
)
_RANGE_METHOD = "/etcdserverpb.KV/Range"
_PROBE_METHOD = "/etcdserverpb.Cluster/MemberList"
"""A call that etcd answers from memory. A learner rejects it, and so does a member without a leader if asked to."""
_NOT_SERVING_MESSAGES = {"etcdserver: no leader", "etcdserver: rpc not supported for learner"}
_REPLY_TOO_LARGE_MESSAGE = "Received message larger than max"
"""The words of the local gRPC library. etcd's message about a large request begins with a lowercase letter."""


def relay_call(request: RelayCall) -> RelayReply:
    """Send the call to the member at most once, and return etcd's response or its error.

    A failed call does not show whether etcd has received it. The member is therefore probed first, so that the
    caller can safely turn to another member if this one is down.
    """
    with create_client(request.url, request.credentials, _CHANNEL_OPTIONS) as client:
        if obstacle := _probe_member(client.channel, needs_quorum=request.needs_quorum):
            return obstacle

        call = client.channel.unary_unary(request.method)
        metadata = [("token", request.token)] if request.token else []
        try:
            response = call(b64decode(request.message), request.timeout_seconds, metadata)
        except grpc.RpcError as error:
            details = error.details() or ""
            if _REPLY_TOO_LARGE_MESSAGE in details:
                return RelayReply("too-large", _advise_on_large_range(request))
            return RelayReply("failed", details, error.code().name)

    return RelayReply("answered", b64encode(response).decode())


def _advise_on_large_range(request: RelayCall) -> str:
    """Name the flags that would make the reply to a read smaller, or return an empty string for any other call."""
    if request.method != _RANGE_METHOD:
        return ""

    read = etcdrpc.RangeRequest.FromString(b64decode(request.message))
    if not read.range_end or read.limit == 1:
        return "to read a single value of this size, run etcdctl on a host in the VPC"

    flag = "a lower --limit" if read.limit else "--limit"
    advice = f"read fewer keys at a time, with {flag}"
    return advice if read.keys_only else f"{advice}, or omit the values with --keys-only"


def _probe_member(channel: grpc.Channel, *, needs_quorum: bool) -> RelayReply | None:
    """Return the reason why the call must not be sent to this member, or None if it may be sent."""
    try:
        channel.unary_unary(_PROBE_METHOD)(b"", CONNECT_TIMEOUT_SECONDS, [("hasleader", "true")])
    except grpc.RpcError as error:
        details = error.details() or ""
        if details in _NOT_SERVING_MESSAGES:
            return RelayReply("not-serving", details) if needs_quorum else None
        if error.code() == grpc.StatusCode.DEADLINE_EXCEEDED:
            return RelayReply("unreachable", f"no response within {CONNECT_TIMEOUT_SECONDS:.0f} seconds")
        if error.code() == grpc.StatusCode.UNAVAILABLE:
            return RelayReply("unreachable", details)

    # Any other error, such as a missing login, is a response of etcd.
    return None
