"""Test what `etcd-resize terraform` refuses, and the warning for stacks that Terraform manages.

The tests in tests/stack run the real Terraform.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.iam.roles import ServiceRole, get_bundled_role_revision
from etcd_resize_cli.deployment import terraform
from etcd_resize_cli.deployment.drift import Drift
from etcd_resize_cli.errors import CommandError
from tests.support.account.fake_account import FakeAccount

TERRAFORM_STACK_PARAMETERS = {
    "ManagedBy": "terraform",
    "ClusterSize": "3",
    "VpcId": "vpc-1",
    "PermissionsBoundary": "arn:boundary",
}
STACK = Stack("etcd", "arn:etcd", "UPDATE_COMPLETE", TERRAFORM_STACK_PARAMETERS, {})
ROLE = ServiceRole("arn:role", "arn:boundary", get_bundled_role_revision(), "arn:roles")


@pytest.mark.parametrize(
    ("before", "requested"),
    [
        (TERRAFORM_STACK_PARAMETERS | {"ManagedBy": ""}, {"ClusterSize": "5"}),
        (TERRAFORM_STACK_PARAMETERS, {"ClusterSize": "3"}),
        (TERRAFORM_STACK_PARAMETERS, {"AutomaticReplacement": "1-all"}),
        (TERRAFORM_STACK_PARAMETERS, {"ClusterSize": "5", "ManagedBy": ""}),
    ],
)
def test_no_warning_for_change_that_terraform_apply_would_not_revert(
    before: dict[str, str], requested: dict[str, str]
) -> None:
    assert not [
        *Drift.from_update("etcd", before, requested).describe_for_terraform({"UsePreviousTemplate": True})
    ]


def test_warning_lists_each_changed_line_and_escapes_interpolation() -> None:
    request = {
        "TemplateURL": "https://new",
        "RoleARN": "arn:role",
        "Tags": [{"Key": "for", "Value": '${a} %{b} "c"'}],
    }
    drift = Drift.from_update("etcd", TERRAFORM_STACK_PARAMETERS, {"ClusterSize": "5", "ClusterName": "007"})
    (warning,) = drift.describe_for_terraform(request)
    assert warning.splitlines()[1:] == [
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
            replace(STACK, parameters=TERRAFORM_STACK_PARAMETERS | {"PermissionsBoundary": ""}),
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
def test_configuration_is_refused_if_its_first_apply_would_fail(
    account: FakeAccount, stack: Stack, role: ServiceRole | None, vpc: str, remedy: str
) -> None:
    account.cloudformation.add_stack(
        status=stack.status, parameters={**stack.parameters}, details={**stack.options}
    )
    if role:
        account.iam.add_service_role(boundary=role.boundary, revision=str(role.revision), stack=role.stack_id)
    with pytest.raises(CommandError, match=remedy):
        terraform.upload_release_and_generate_terraform_config(account.connect(), "etcd", vpc, print)
