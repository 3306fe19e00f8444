"""Find the custom resources that a repeated deletion must skip, because their Lambda function is gone.

CloudFormation could otherwise wait for each of them until its ``ServiceTimeout``, which is up to an hour.
"""

from __future__ import annotations

from functools import cache, partial

from botocore.exceptions import ClientError

from etcd_resize.aws import get_error_code
from etcd_resize.aws.queries import list_stack_resources
from etcd_resize.cloudformation.properties import (
    CLUSTER_RESOURCE_TYPE,
    MEMBER_RESOURCE_TYPE,
    SETTINGS_RESOURCE_TYPE,
)
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, fetch_processed_template
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account

_TYPES_OF_PROVIDER = frozenset({CLUSTER_RESOURCE_TYPE, MEMBER_RESOURCE_TYPE, SETTINGS_RESOURCE_TYPE})
"""The resource types whose events go to the function ``Provider``. The others go to ``NetworkProvider``."""


def build_retain_option(account: Account, root: Stack, stack_id: str) -> dict[str, list[str]]:
    """Return the argument ``RetainResources`` for the cluster's stack or a nested one, or nothing if it is not needed.

    CloudFormation accepts the argument only for a stack in ``DELETE_FAILED``.
    """
    is_gone = cache(partial(_is_function_gone, account, root))
    with denials.skip_on_error("check whether the stack's functions still exist"):
        if retained := [
            resource["LogicalResourceId"]
            for resource in list_stack_resources(account.client("cloudformation"), stack_id)
            if resource["ResourceType"].startswith("Custom::Etcd")
            and is_gone("Provider" if resource["ResourceType"] in _TYPES_OF_PROVIDER else "NetworkProvider")
        ]:
            return {"RetainResources": retained}
    return {}


def _is_function_gone(account: Account, root: Stack, logical_id: str) -> bool:
    """Return whether CloudFormation or a user has deleted a function of the stack. A borrowed one does not count."""
    for resource in list_stack_resources(account.client("cloudformation"), root.id):
        if resource["LogicalResourceId"] == logical_id and (name := resource.get("PhysicalResourceId")):
            try:
                account.client("lambda").get_function_configuration(FunctionName=name)
            except ClientError as error:
                return get_error_code(error) == "ResourceNotFoundException"
            return False
    return logical_id in fetch_processed_template(account, root.id)["Resources"]
