"""Parse the counters of client requests, and the range of revisions, from the page ``/metrics`` of a member."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

from etcd_resize.model.formats.prometheus import Sample, find_integer, find_samples
from etcd_resize.model.probes.member_metrics import find_member_id

V2_REQUESTS = "v2"
"""The name under which all requests of the v2 API are counted."""
_CLIENT_SERVICES = {"KV", "Watch", "Lease", "Lock", "Election"}


@dataclass(frozen=True)
class MemberActivity:
    """The counters of one etcd process since its start. They include the requests through the JSON gateway."""

    member_id: str
    """The ID of the member, in hexadecimal."""
    requests: Mapping[str, int]
    """The requests for keys, watches, leases and locks, by gRPC method."""
    status_requests: int = 0
    open_streams: int = 0
    compact_revision: int | None = None
    revision: int | None = None


def parse_member_activity(page: str) -> MemberActivity | None:
    """Parse a page in Prometheus's text format. Return None if it lacks the member's ID or its request counters."""
    member_id = find_member_id(page)
    started = _find_client_calls(page, "grpc_server_started_total")
    if not (member_id and started):
        return None

    requests = Counter[str]()
    for labels, value in started:
        requests[labels.get("grpc_method", "")] += int(value)
    open_streams = _count_streams(started) - _count_streams(
        _find_client_calls(page, "grpc_server_handled_total")
    )

    return MemberActivity(
        member_id,
        {**requests, V2_REQUESTS: find_integer(page, "etcd_http_received_total") or 0},
        find_integer(page, "grpc_server_started_total", grpc_method="Status") or 0,
        max(open_streams, 0),
        find_integer(page, "etcd_debugging_mvcc_compact_revision"),
        find_integer(page, "etcd_debugging_mvcc_current_revision"),
    )


def _find_client_calls(page: str, metric: str) -> list[Sample]:
    """Return the samples of a gRPC counter that belong to the services for keys, watches, leases and locks."""
    return [
        sample
        for sample in find_samples(page, metric)
        if sample.labels.get("grpc_service", "").rpartition(".")[2] in _CLIENT_SERVICES
    ]


def _count_streams(calls: list[Sample]) -> int:
    return sum(int(value) for labels, value in calls if labels.get("grpc_type") != "unary")
