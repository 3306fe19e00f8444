"""What `etcd-resize terraform` refuses, and the warning for a stack of Terraform. tests/stack runs the real one."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from typing import TYPE_CHECKING, cast

import pytest

from etcd_resize_cli.cloud.stacks import Stack
from etcd_resize_cli.deployment import hcl, service_roles, terraform
from etcd_resize_cli.deployment.service_roles import ServiceRole
from etcd_resize_cli.problem import Failed

if TYPE_CHECKING:
    from etcd_resize_cli.cloud.account import Account

MARKED = {
    "ManagedBy": "terraform",
    "ClusterSize": "3",
    "VpcId": "vpc-1",
    "PermissionsBoundary": "arn:boundary",
}
STACK = Stack("etcd", "arn:etcd", "UPDATE_COMPLETE", MARKED, {})
ROLE = ServiceRole("arn:role", "arn:boundary", service_roles.revision(), "arn:roles")


@pytest.mark.parametrize(
    ("before", "requested"),
    [
        (MARKED | {"ManagedBy": ""}, {"ClusterSize": "5"}),
        (MARKED, {"ClusterSize": "3"}),
        (MARKED, {"AutomaticReplacement": "1-all"}),
        (MARKED, {"ClusterSize": "5", "ManagedBy": ""}),
    ],
)
def test_no_warning_for_a_change_that_no_apply_undoes(
    before: dict[str, str], requested: dict[str, str]
) -> None:
    assert hcl.undone("etcd", before, requested, {"UsePreviousTemplate": True}) == ""


def test_the_warning_has_each_line_and_terraform_expands_no_value() -> None:
    request = {
        "TemplateURL": "https://new",
        "RoleARN": "arn:role",
        "Tags": [{"Key": "for", "Value": '${a} %{b} "c"'}],
    }
    assert hcl.undone("etcd", MARKED, {"ClusterSize": "5", "ClusterName": "007"}, request).splitlines()[
        1:
    ] == [
        '  template_url = "https://new"',
        '  iam_role_arn = "arn:role"',
        "  parameters = {",
        "    ClusterSize = 5",
        '    ClusterName = "007"',
        "  }",
        "  tags = {",
        r'    "for" = "$${a} %%{b} \"c\""',
        "  }",
    ]


@pytest.mark.parametrize(
    ("stack", "role", "vpc", "remedy"),
    [
        (
            replace(STACK, parameters={"ClusterSize": "3"}),
            ROLE,
            "",
            "earlier release: run etcd-resize deploy",
        ),
        (
            replace(STACK, parameters=MARKED | {"PermissionsBoundary": ""}),
            ROLE,
            "",
            "boundary .*: run etcd-resize deploy",
        ),
        (replace(STACK, status="ROLLBACK_COMPLETE"), ROLE, "", "first deploy of etcd failed"),
        (replace(STACK, status="REVIEW_IN_PROGRESS"), ROLE, "", "only a change set"),
        (STACK, None, "", "run etcd-resize role"),
        (STACK, replace(ROLE, revision=1), "", "run etcd-resize role"),
        (STACK, ROLE, "vpc-2", "cannot move to another VPC"),
    ],
)
def test_no_configuration_whose_first_apply_would_fail(
    stack: Stack, role: ServiceRole | None, vpc: str, remedy: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(terraform, "find", lambda *_: stack)
    monkeypatch.setattr(terraform, "check", lambda *_: None)
    monkeypatch.setattr(service_roles, "look_up", lambda _: role)
    with pytest.raises(Failed, match=remedy):
        terraform.configuration(cast("Account", SimpleNamespace()), "etcd", vpc, print)
