"""Parse the counters of client requests, and the range of revisions, from the page ``/metrics`` of a member."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

V2_REQUESTS = "v2"
"""The name under which all requests of the v2 API are counted."""
_CLIENT_SERVICES = {"KV", "Watch", "Lease", "Lock", "Election"}
_SAMPLE_PATTERN = re.compile(r"^(\w+)(?:\{(.*)\})? (-?[0-9]+(?:\.[0-9]+)?(?:e\+[0-9]+)?)$", re.MULTILINE)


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
    requests, totals = Counter[str](), Counter[str]()
    member_id, status_requests, open_streams = "", 0, 0
    for name, label_text, number in _SAMPLE_PATTERN.findall(page):
        labels, value = dict(re.findall(r'(\w+)="([^"]*)"', label_text)), int(float(number))
        totals[name] += value
        is_for_clients = labels.get("grpc_service", "").rpartition(".")[2] in _CLIENT_SERVICES
        streams = value if is_for_clients and labels.get("grpc_type") != "unary" else 0
        if name == "etcd_server_id":
            member_id = labels.get("server_id", "")
        elif name == "grpc_server_handled_total":
            open_streams -= streams
        elif name == "grpc_server_started_total" and is_for_clients:
            open_streams += streams
            requests[labels.get("grpc_method", "")] += value
        elif name == "grpc_server_started_total" and labels.get("grpc_method") == "Status":
            status_requests += value
    if not (member_id and requests):
        return None
    return MemberActivity(
        member_id,
        {**requests, V2_REQUESTS: totals["etcd_http_received_total"]},
        status_requests,
        max(open_streams, 0),
        totals.get("etcd_debugging_mvcc_compact_revision"),
        totals.get("etcd_debugging_mvcc_current_revision"),
    )
