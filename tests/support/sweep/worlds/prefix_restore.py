"""Define the worlds of ``restore --prefix``, and give the fake etcd the few keys that they need."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any
from unittest.mock import patch

from etcd3 import etcdrpc

from etcd_resize.aws.prefix_restore_folder import PrefixRestoreFolder
from etcd_resize.etcd import key_values
from etcd_resize.model.recovery.prefix_restore import PrefixRestoreRequest
from etcd_resize.recovery.prefix_restore import handle_prefix_restore_request
from tests.support.account.services import Document
from tests.support.fakes.builders.snapshots import build_snapshot
from tests.support.fakes.services.etcd import FakeGateway
from tests.support.fakes.services.s3 import BUCKET_NAME
from tests.support.sweep.operations import Operation, SweptWorld
from tests.support.sweep.outcomes import Outcome
from tests.support.sweep.stack import SweptStack
from tests.support.sweep.worlds import situations

_SNAPSHOT_KEYS = dict.fromkeys((b"/app/changed", b"/app/deleted", b"/app/pg/leader", b"/other"), b"old")
_LIVE_KEYS = {
    b"/app/added": b"new",
    b"/app/changed": b"new",
    b"/app/pg/config": b'{"ttl": 30, "loop_wait": 10}',
    b"/app/pg/initialize": b"7000000000000000001",
    b"/other": b"new",
}
"""The keys of the cluster. Only they show that ``/app/pg/`` belongs to Patroni, whose keys are never restored."""


@dataclass
class _KeyValueStub:
    """The two methods of etcd's KV service that the restore calls."""

    entries: dict[bytes, tuple[bytes, int]]
    """The value and the revision of each key."""
    revision: int = 2

    def Range(self, request: Any, _timeout: float) -> Any:  # noqa: N802 - gRPC names the method.
        response = etcdrpc.RangeResponse(header={"revision": self.revision})
        for key, (value, revision) in sorted(self.entries.items()):
            if key == request.key or request.key < key < request.range_end:
                response.kvs.add(key=key, value=value, mod_revision=revision)
        return response

    def Txn(self, request: Any, _timeout: float) -> Any:  # noqa: N802 - gRPC names the method.
        response = etcdrpc.TxnResponse()
        self.revision += 1
        for operation in request.success:
            guard, put = operation.request_txn.compare[0], operation.request_txn.success[0].request_put
            if is_unchanged := self.entries.get(guard.key, (b"", 0))[1] == guard.mod_revision:
                self.entries[put.key] = (put.value, self.revision)
            response.responses.add().response_txn.succeeded = is_unchanged
        return response


class _FakeFolder(PrefixRestoreFolder):
    """The product's folder over the fake S3, which can neither stream nor presign."""

    def stream_object(self, key: str) -> Iterator[bytes]:
        yield self.read_object(key) or b""

    def presign_object(self, key: str) -> str:
        return key


class _PrefixRestore(Operation):
    """A restore of ``/app/`` that overwrites a changed key."""

    def __init__(self, world: SweptStack) -> None:
        super().__init__(world, "restore s3://backups/old.db --prefix /app/ --overwrite --yes")
        self._stub = _KeyValueStub({key: (value, 2) for key, value in _LIVE_KEYS.items()})
        self._saved_entries: set[object] = set()
        self._snapshot_count = len(world.bucket.snapshots)
        self.cluster.account.s3.add_object("backups", "old.db", build_snapshot(keys=_SNAPSHOT_KEYS))
        functions = self.cluster.account.lambda_.functions
        self._invoke_recovery = functions["etcd-etcd-resize"]
        functions["etcd-etcd-resize"] = self._invoke_provider

    @contextmanager
    def replace_edges(self) -> Iterator[None]:
        with (
            super().replace_edges(),
            patch.object(FakeGateway, "call_kv_service", self._call_kv_service),
            patch.object(key_values, "_download_batch", lambda key, _: self.world.bucket.s3.objects[key]),
        ):
            yield

    def _call_kv_service(self, _action: str, call: Callable[[_KeyValueStub], Any]) -> Any:
        if self._snapshot_count < (count := len(self.world.bucket.snapshots)):
            self._snapshot_count = count
            self._saved_entries |= self._read_entries()
        return call(self._stub)

    def _invoke_provider(self, event: Document) -> object:
        if PrefixRestoreRequest.envelope not in event:  # A refusal can advise a repair.
            return self._invoke_recovery(event)

        world, create_real = self.world, partial(PrefixRestoreFolder, BUCKET_NAME)
        folder = self.interceptor.wrap_adapter(
            "folder", _FakeFolder(BUCKET_NAME, client=world.bucket.s3), create_real
        )
        request = event[PrefixRestoreRequest.envelope]
        with world.lambda_limit.limit_invocation():
            return handle_prefix_restore_request(world.create_services(), folder, request, world.budget)

    def _read_entries(self) -> frozenset[object]:
        return frozenset((key, value) for key, (value, _) in self._stub.entries.items())

    def observe_outcome(self) -> Outcome:
        entries = self._read_entries()
        return replace(
            super().observe_outcome(), served_data=entries, kept_data=entries | self._saved_entries
        )


def _define_world(name: str, arrange: Callable[[], SweptStack], **options: bool) -> SweptWorld:
    return SweptWorld(f"prefix-{name}", lambda: _PrefixRestore(arrange()), **options)


def _fill_database() -> SweptStack:
    world = situations.create_healthy_stack()
    world.etcd.alarms = ("NOSPACE on etcd-1",)
    return world


def _break_snapshots() -> SweptStack:
    world = situations.create_healthy_stack()
    world.etcd.failing_snapshots = 1000
    return world


WORLDS = (
    _define_world("healthy", situations.create_healthy_stack),
    _define_world("no-quorum", situations.leave_one_survivor, holds_back=True),
    _define_world("full-database", _fill_database, holds_back=True),
    _define_world("no-backup", _break_snapshots, holds_back=True),
    _define_world("unfinished-recovery", situations.interrupt_recovery, holds_back=True),
)
