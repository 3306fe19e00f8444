"""Simulate the rules of EventBridge."""

from __future__ import annotations

from tests.support.account.services import Document


class EventBridgeService:
    def __init__(self) -> None:
        self.rules: dict[str, str] = {}
        """The state of each rule, by name."""

    def list_rules(self, request: Document) -> Document:
        names = [name for name in self.rules if name.startswith(request["NamePrefix"])]
        return {"Rules": [{"Name": name, "State": self.rules[name]} for name in names]}
