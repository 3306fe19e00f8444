"""Test that the proxy function reports a relayed call as unsent only if no member has received it.

The command sends an unsent call to the next member, so a wrong report would apply a write twice.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from threading import Event

import grpc
import pytest

from etcd_resize.etcd.proxy_operations import MAX_RELAYED_BYTES, RelayCall, RelayReply
from etcd_resize.proxy import relay

from etcd3 import etcdrpc  # isort: skip # etcd_resize makes it loadable

TIMEOUT_MESSAGE = "etcdserver: request timed out"


class StubMember:
    """A gRPC server on a loopback address, which counts each write and then reports a timeout."""

    def __init__(self) -> None:
        self.writes = 0
        self.is_frozen = False

        self._server = grpc.server(ThreadPoolExecutor(2))
        self._add_method("etcdserverpb.Cluster", "MemberList", self._list_members)
        self._add_method("etcdserverpb.KV", "Put", self._put)
        self._add_method("etcdserverpb.KV", "Range", lambda *_: bytes(MAX_RELAYED_BYTES + 1))
        self._port = self._server.add_insecure_port("127.0.0.1:0")
        self._server.start()

    def build_put_request(self) -> RelayCall:
        return RelayCall(
            url=f"http://127.0.0.1:{self._port}",
            credentials=None,
            method="/etcdserverpb.KV/Put",
            message="",
            token="",
            timeout_seconds=30.0,
            needs_quorum=True,
        )

    def stop(self) -> None:
        self._server.stop(None).wait()

    def _add_method(self, service: str, name: str, method: object) -> None:
        handlers = {name: grpc.unary_unary_rpc_method_handler(method)}
        self._server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, handlers)])

    def _list_members(self, _request: bytes, context: grpc.ServicerContext) -> bytes:
        has_ended = Event()
        if self.is_frozen and context.add_callback(has_ended.set):
            has_ended.wait()
        return b""

    def _put(self, _request: bytes, context: grpc.ServicerContext) -> None:
        self.writes += 1
        context.abort(grpc.StatusCode.UNAVAILABLE, TIMEOUT_MESSAGE)


@pytest.fixture
def member() -> Iterator[StubMember]:
    member = StubMember()
    yield member
    member.stop()


def test_write_that_times_out_in_etcd_is_reported_as_failed_and_not_as_unsent(member: StubMember) -> None:
    reply = relay.relay_call(member.build_put_request())

    assert reply == RelayReply("failed", TIMEOUT_MESSAGE, "UNAVAILABLE")
    assert member.writes == 1


def test_frozen_member_gets_no_write(member: StubMember, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(relay, "CONNECT_TIMEOUT_SECONDS", 0.2)
    member.is_frozen = True

    reply = relay.relay_call(member.build_put_request())

    assert reply.outcome == "unreachable"
    assert member.writes == 0


@pytest.mark.parametrize(
    ("fields", "flags"),
    [
        ({"range_end": b"b"}, ["--limit", "--keys-only"]),
        ({"range_end": b"b", "keys_only": True, "revision": 2**40}, ["--limit"]),
        ({"range_end": b"\0", "limit": 257}, ["lower --limit", "--keys-only"]),
        ({"range_end": b"b", "limit": 100_000, "keys_only": True}, ["lower --limit"]),
        ({"range_end": b"b", "limit": 1}, ["VPC"]),
        ({}, ["VPC"]),
    ],
)
def test_advice_for_a_large_range_fits_the_request(
    member: StubMember, fields: dict[str, object], flags: list[str]
) -> None:
    message = b64encode(etcdrpc.RangeRequest(key=b"a", **fields).SerializeToString()).decode()

    reply = relay.relay_call(
        replace(member.build_put_request(), method="/etcdserverpb.KV/Range", message=message)
    )

    assert reply.outcome == "too-large"
    assert re.findall(r"(?:lower )?--[a-z-]+|VPC", reply.text) == flags
