"""Simulate the identity of the caller."""

from __future__ import annotations

from tests.support.account.services import ACCOUNT_ID, Document


class StsService:
    def get_caller_identity(self, request: Document) -> Document:
        return {"Account": ACCOUNT_ID}
