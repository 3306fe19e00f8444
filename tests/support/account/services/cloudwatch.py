"""Simulate the alarms of CloudWatch."""

from __future__ import annotations

from tests.support.account.services import Document


class CloudWatchService:
    def __init__(self) -> None:
        self.alarms: dict[str, str] = {}
        """The state of each alarm, by name."""

    def describe_alarms(self, request: Document) -> Document:
        alarms = [
            {"AlarmName": name, "StateValue": state}
            for name, state in self.alarms.items()
            if name.startswith(request.get("AlarmNamePrefix", ""))
            and name in request.get("AlarmNames", [name])
            and state == request.get("StateValue", state)
        ]
        return {"MetricAlarms": alarms}
