"""Simulate the alarms of CloudWatch."""

from __future__ import annotations

from tests.support.account.services import Document


class CloudWatchService:
    def __init__(self) -> None:
        self.alarms: dict[str, str] = {}
        """The state of each alarm, by name."""
        self.muted_alarms: set[str] = set()
        """The names of the alarms whose actions are disabled."""

    def describe_alarms(self, request: Document) -> Document:
        alarms = [
            {"AlarmName": name, "StateValue": state, "ActionsEnabled": name not in self.muted_alarms}
            for name, state in self.alarms.items()
            if name.startswith(request.get("AlarmNamePrefix", ""))
            and name in request.get("AlarmNames", [name])
            and state == request.get("StateValue", state)
        ]
        return {"MetricAlarms": alarms}
