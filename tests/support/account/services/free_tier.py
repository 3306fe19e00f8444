"""Simulate the API that tells the plan of the account."""

from __future__ import annotations

from tests.support.account.services import Document


class FreeTierService:
    plan = "PAID"

    def get_account_plan_state(self, request: Document) -> Document:
        return {"accountPlanType": self.plan}
