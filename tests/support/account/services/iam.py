"""Simulate the roles of IAM, without their policies."""

from __future__ import annotations

from etcd_resize.aws import format_tags
from tests.support.account.services import ACCOUNT_ID, Document, build_error

IAM_ARN = f"arn:aws:iam::{ACCOUNT_ID}"


class IamService:
    def __init__(self) -> None:
        self.roles: dict[str, dict[str, str]] = {}
        """The tags of each role, by name."""

    def add_service_role(self, name: str = "etcd-resize", **tags: str) -> None:
        """Add a role with these tags, whose keys get the product's prefix."""
        self.roles[name] = {f"etcd-resize:{key}": value for key, value in tags.items()}

    def get_role(self, request: Document) -> Document:
        if (name := request["RoleName"]) not in self.roles:
            raise build_error("NoSuchEntity", status=404)
        return {"Role": {"Arn": f"{IAM_ARN}:role/{name}", "Tags": format_tags(self.roles[name])}}

    def list_roles(self, request: Document) -> Document:
        return {"Roles": [{"RoleName": name} for name in self.roles]}
