"""Simulate the attributes of SNS topics."""

from __future__ import annotations

from tests.support.account.services import Document, build_error


class SnsService:
    def __init__(self) -> None:
        self.topics: dict[str, dict[str, str]] = {}
        """The attributes of each topic, by ARN."""

    def get_topic_attributes(self, request: Document) -> Document:
        if request["TopicArn"] not in self.topics:
            raise build_error("NotFound", "Topic does not exist", 404)
        return {"Attributes": self.topics[request["TopicArn"]]}
