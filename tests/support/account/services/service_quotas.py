"""Simulate the account's quota of vCPUs."""

from __future__ import annotations

from tests.support.account.services import Document


class ServiceQuotasService:
    vcpus: float | None = 1000.0
    """The quota, or None if the response omits it."""

    def get_service_quota(self, request: Document) -> Document:
        return {"Quota": {} if self.vcpus is None else {"Value": float(self.vcpus)}}
