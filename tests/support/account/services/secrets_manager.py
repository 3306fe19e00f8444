"""Simulate Secrets Manager. A secret has one version, and its deletion has no recovery window."""

from __future__ import annotations

from tests.support.account.services import Document, build_error


class SecretsManagerService:
    def __init__(self) -> None:
        self.secrets: dict[str, str] = {}
        self._version_ids: dict[str, str] = {}

    def create_secret(self, request: Document) -> None:
        if (name := request["Name"]) in self.secrets:
            raise build_error("ResourceExistsException")
        self.secrets[name], self._version_ids[name] = (
            request["SecretString"],
            request.get("ClientRequestToken", "1"),
        )

    def get_secret_value(self, request: Document) -> Document:
        if (name := request["SecretId"]) not in self.secrets:
            raise build_error("ResourceNotFoundException")
        return {"VersionId": self._version_ids.get(name, "1"), "SecretString": self.secrets[name]}

    def put_secret_value(self, request: Document) -> None:
        if (name := request["SecretId"]) not in self.secrets:
            raise build_error("ResourceNotFoundException")
        self.secrets[name] = request["SecretString"]
        self._version_ids[name] = request.get("ClientRequestToken", "1")

    def delete_secret(self, request: Document) -> None:
        del self.secrets[request["SecretId"]]
