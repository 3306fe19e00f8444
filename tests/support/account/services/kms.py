"""Simulate the states of KMS keys."""

from __future__ import annotations

from tests.support.account.services import Document, build_error


class KmsService:
    def __init__(self) -> None:
        self.keys: dict[str, str] = {}
        """The state of each key, by ID."""

    def describe_key(self, request: Document) -> Document:
        if request["KeyId"] not in self.keys:
            raise build_error("NotFoundException")
        return {"KeyMetadata": {"KeyState": self.keys[request["KeyId"]]}}

    def cancel_key_deletion(self, request: Document) -> None:
        if self.keys[request["KeyId"]] != "PendingDeletion":
            raise build_error("KMSInvalidStateException", f"{request['KeyId']} is not pending deletion.")
        self.keys[request["KeyId"]] = "Disabled"

    def enable_key(self, request: Document) -> None:
        if self.keys[request["KeyId"]] == "PendingDeletion":
            raise build_error("KMSInvalidStateException", f"{request['KeyId']} is pending deletion.")
        self.keys[request["KeyId"]] = "Enabled"
