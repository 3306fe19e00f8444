"""Simulate the roles and the managed policies of IAM. No policy is evaluated."""

from __future__ import annotations

from etcd_resize.aws import format_tags
from tests.support.account.services import ACCOUNT_ID, Document, build_error

IAM_ARN = f"arn:aws:iam::{ACCOUNT_ID}"


class IamService:
    def __init__(self) -> None:
        self.roles: dict[str, dict[str, str]] = {}
        """The tags of each role, by name."""
        self.policies: dict[str, str] = {}
        """The document of each managed policy, by ARN."""

    def add_service_role(self, name: str = "etcd-resize", **tags: str) -> None:
        """Add a role with these tags, whose keys get the product's prefix."""
        self.roles[name] = {f"etcd-resize:{key}": value for key, value in tags.items()}

    def get_role(self, request: Document) -> Document:
        if (name := request["RoleName"]) not in self.roles:
            raise build_error("NoSuchEntity", status=404)
        return {"Role": {"Arn": f"{IAM_ARN}:role/{name}", "Tags": format_tags(self.roles[name])}}

    def list_roles(self, request: Document) -> Document:
        return {"Roles": [{"RoleName": name} for name in self.roles]}

    def create_policy(self, request: Document) -> None:
        if (arn := f"{IAM_ARN}:policy/{request['PolicyName']}") in self.policies:
            raise build_error("EntityAlreadyExists", status=409)
        self.policies[arn] = request["PolicyDocument"]

    def get_policy(self, request: Document) -> Document:
        if request["PolicyArn"] not in self.policies:
            raise build_error("NoSuchEntity", status=404)
        return {"Policy": {"Arn": request["PolicyArn"]}}
