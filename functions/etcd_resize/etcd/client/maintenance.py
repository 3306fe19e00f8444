"""Take snapshots, compact and defragment the database, and disarm alarms."""

from __future__ import annotations

import time
from collections.abc import Iterator
from functools import partial
from itertools import islice
from typing import Any

import grpc
from etcd3 import etcdrpc

from etcd_resize.errors import Refused, Retryable
from etcd_resize.etcd.client.connection import (
    CHANGE_TIMEOUT_SECONDS,
    PROBE_TIMEOUT_SECONDS,
    Connection,
)
from etcd_resize.etcd.client.rpc_errors import (
    call_and_translate_errors,
    describe_rpc_error,
)
from etcd_resize.etcd.client.session import ClusterSession
from etcd_resize.etcd.snapshot_file import decode_snapshot_response, verify_stream
from etcd_resize.model.membership import (
    CORRUPT_ALARM,
    NOSPACE_ALARM,
    Member,
)
from etcd_resize.model.plan import CHECK_STATUS_REMEDY
from etcd_resize.model.recovery.snapshots import KeyspaceSummary

SNAPSHOT_TIMEOUT_SECONDS = 600.0
SNAPSHOT_STALL_SECONDS = 60.0
"""A snapshot that has made no progress for this long is stuck, and not merely slow."""
SLOW_SNAPSHOT_REMEDY = (
    "deploy with ProxyMemory=2048, which gives the proxy function more CPU time."
    " If it already has that much, see docs/incidents/failed-snapshot.md"
)
_CHUNKS_PER_READ = 32
"""etcd sends a snapshot in chunks of 32 KiB. Receiving many of them in a row takes less CPU time."""
KEYSPACE_SCAN_TIMEOUT_SECONDS = 60.0
DEFRAGMENT_TIMEOUT_SECONDS = 300.0
"""How long a member may take to defragment its database. It needs a few seconds per gigabyte."""
_ALREADY_COMPACTED_MESSAGE = "required revision has been compacted"
_ALARM_TYPES = {NOSPACE_ALARM: 1, CORRUPT_ALARM: 2}
"""etcd's numeric alarm types. etcd3 does not define the one for CORRUPT."""


class MaintenanceCalls(ClusterSession):
    """The calls that maintain the members' databases."""

    def read_revision(self, member: Member) -> int:
        """Return the current revision of ``member``. A snapshot that is taken afterwards contains this revision."""
        client = self._get_member_client(member)
        status = self._call_and_log_in_if_refused(
            f"read the status of {member.label}",
            lambda: client.maintenancestub.Status(etcdrpc.StatusRequest(), PROBE_TIMEOUT_SECONDS),
        )
        return int(status.header.revision)

    def summarize_keyspace(self, member: Member, revision: int) -> KeyspaceSummary:
        """Count the keys of ``member`` at a revision that it has already reached.

        The member reads only its index, which is in memory.
        """
        connection = self._get_connection(self._get_member_url(member))
        all_keys = etcdrpc.RangeRequest(
            key=b"\0", range_end=b"\0", revision=revision, count_only=True, serializable=True
        )
        count_response = self._call_and_log_in_if_refused(
            f"count the keys of {member.label}",
            lambda: connection.client.kvstub.Range(all_keys, KEYSPACE_SCAN_TIMEOUT_SECONDS),
        )
        return KeyspaceSummary(revision, count_response.count)

    def stream_snapshot(self, source: Member) -> Iterator[bytes]:
        """Stream a snapshot of the member ``source`` in chunks, in the format that ``etcdctl snapshot save`` writes.

        The format is the database followed by its SHA-256 checksum, which is verified at the end of the stream.
        Raises Refused if data is still arriving at the timeout, because another attempt would take just as long.
        """
        return verify_stream(self._stream_snapshot_chunks(source))

    def _stream_snapshot_chunks(self, source: Member) -> Iterator[bytes]:
        action = f"take a snapshot of {source.label}"
        client = self._get_member_client(source)
        call = client.channel.unary_stream(
            "/etcdserverpb.Maintenance/Snapshot",
            etcdrpc.SnapshotRequest.SerializeToString,
            decode_snapshot_response,
        )

        def open_stream() -> tuple[Any, list[bytes]]:
            stream = call(etcdrpc.SnapshotRequest(), SNAPSHOT_TIMEOUT_SECONDS)
            return stream, list(islice(stream, 1))

        deadline = time.monotonic() + SNAPSHOT_TIMEOUT_SECONDS
        stream, chunks = self._call_and_log_in_if_refused(action, open_stream)
        received_bytes = 0
        received_at = time.monotonic()
        try:
            while chunks:
                if not all(chunks):
                    # If etcd cannot read its file, for example after its deletion, it sends empty chunks without end.
                    raise Refused(f"cannot {action}: etcd cannot read its database file", CHECK_STATUS_REMEDY)
                received_bytes += sum(map(len, chunks))
                received_at = time.monotonic()
                yield from chunks
                chunks = call_and_translate_errors(
                    action, lambda: list(islice(stream, _CHUNKS_PER_READ)), self._user
                )
        except Retryable as error:
            # etcd also knows the deadline. If it ends the stream first, the error can have another code.
            if stream.code() is not grpc.StatusCode.DEADLINE_EXCEEDED and time.monotonic() < deadline:
                raise
            progress = f"{SNAPSHOT_TIMEOUT_SECONDS:.0f} seconds and {received_bytes // 10**6} MB"
            text = f"cannot {action}: it timed out after {progress}"
            if deadline - received_at > SNAPSHOT_STALL_SECONDS:
                raise Retryable(f"{text}, and had stalled", CHECK_STATUS_REMEDY) from error
            raise Refused(text, SLOW_SNAPSHOT_REMEDY) from error
        finally:
            stream.cancel()

    def compact(self) -> int:
        """Discard all history before the current revision, and return that revision. This works under NOSPACE.

        One request compacts all members, but waits only for the one that receives it. It is therefore repeated for
        each healthy voter, which rejects it only when its own compaction has finished.
        """
        action = "compact the history"
        revision = self._call_on_voter(
            action,
            lambda voter: voter.client.maintenancestub.Status(etcdrpc.StatusRequest(), PROBE_TIMEOUT_SECONDS),
        ).header.revision
        request = etcdrpc.CompactionRequest(revision=revision, physical=True)

        def compact_and_wait(member: Member) -> None:
            try:
                self._get_member_client(member).kvstub.Compact(request, DEFRAGMENT_TIMEOUT_SECONDS)
            except grpc.RpcError as error:
                if _ALREADY_COMPACTED_MESSAGE not in describe_rpc_error(error):
                    raise

        for member in self._healthy_voters:
            self._call_and_log_in_if_refused(action, partial(compact_and_wait, member))
        return int(revision)

    def defragment(self, member: Member) -> None:
        """Defragment the database of ``member``. The member does not respond until the defragmentation has finished.

        The call does not affect the other members.
        """
        request = etcdrpc.DefragmentRequest()
        client = self._get_member_client(member)
        self._call_and_log_in_if_refused(
            f"defragment {member.label}",
            lambda: client.maintenancestub.Defragment(request, DEFRAGMENT_TIMEOUT_SECONDS),
        )

    def disarm(self, alarm: str = NOSPACE_ALARM) -> None:
        """Disarm every alarm of this kind, including alarms of members that have left.

        etcd disarms one alarm at a time, identified by the ID of the member that raised it.
        """
        kind = _ALARM_TYPES[alarm]

        def disarm_all(voter: Connection) -> None:
            call = voter.client.maintenancestub.Alarm
            request = etcdrpc.AlarmRequest
            for active_alarm in call(request(action=request.GET, alarm=kind), CHANGE_TIMEOUT_SECONDS).alarms:
                deactivation = request(action=request.DEACTIVATE, memberID=active_alarm.memberID, alarm=kind)
                call(deactivation, CHANGE_TIMEOUT_SECONDS)

        self._call_on_voter(f"disarm the alarm {alarm}", disarm_all)

    def disarm_nospace_of_member(self, member_id: int) -> None:
        """Disarm the NOSPACE alarm that one member has raised, and no other alarm."""
        request = etcdrpc.AlarmRequest(
            action=etcdrpc.AlarmRequest.DEACTIVATE, memberID=member_id, alarm=_ALARM_TYPES[NOSPACE_ALARM]
        )
        self._call_on_voter(
            f"disarm the alarm {NOSPACE_ALARM}",
            lambda voter: voter.client.maintenancestub.Alarm(request, CHANGE_TIMEOUT_SECONDS),
        )
