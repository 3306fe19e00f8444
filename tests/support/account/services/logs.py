"""Simulate CloudWatch Logs. Every log group exists, and is empty until a test fills it."""

from __future__ import annotations

import math
import shlex
from collections import defaultdict

from tests.support.account.services import Document

PROVIDER_LOG_GROUP = "/aws/lambda/etcd-etcd-resize"


class LogsService:
    def __init__(self) -> None:
        self.events: dict[str, list[Document]] = defaultdict(list)
        """The events of each log group."""

    def describe_log_streams(self, request: Document) -> Document:
        return {"logStreams": []}

    def filter_log_events(self, request: Document) -> Document:
        """Return the events that contain any of the pattern's terms. The start and the end time are included."""
        terms = [term.removeprefix("?") for term in shlex.split(request.get("filterPattern", ""))] or [""]
        start, end = request["startTime"], request.get("endTime", math.inf)
        events = [
            event
            for event in self.events.get(request["logGroupName"], ())
            if start <= event["timestamp"] <= end and any(term in event["message"] for term in terms)
        ]
        return {"events": events}
