"""Choose the settings with which ``sam deploy`` creates a stack, or updates one without changing anything else."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from etcd_resize.aws import parse_tags
from etcd_resize_cli.cloud import networks, roles, uploads
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.stacks import (
    REVIEW_STATUS,
    Stack,
    find_stack,
    require_cluster_stack,
    require_updatable,
)
from etcd_resize_cli.deployment import preflight, release_template, service_roles
from etcd_resize_cli.deployment.change_sets import STACK_CAPABILITIES
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.samconfig import values, writer
from etcd_resize_cli.samconfig.files import OVERRIDES_KEY


def choose_settings(
    account: Account, name: str, vpc: str, tags: Mapping[str, str], echo: Callable[[str], None]
) -> writer.Settings:
    """Return the settings of a stack's environment. Create the upload bucket of a prefix if it does not exist.

    An existing stack gets only ``ClusterSize``. sam keeps the values of the other parameters, whereas a stale value in
    the file could replace members. Raise CommandError if the service role is missing or outdated.
    """
    stack = _find_created_stack(account, name, echo)
    options = stack.options if stack else {}
    tag_items = writer.format_tags({**parse_tags(options), **tags})
    role_arn, role_parameters = _choose_role(account, name, stack, echo)
    if stack:
        networks.refuse_vpc_change(stack.parameters, {"VpcId": vpc} if vpc else {})
        parameters, prefix = {"ClusterSize": stack.parameters["ClusterSize"]}, roles.get_role_prefix(stack)
    else:
        network, notes = networks.choose_network_parameters(account, vpc)
        for note in (*notes, *preflight.collect_preflight_warnings(account, name, network)):
            echo(note)
        size = release_template.get_parameter_defaults()["ClusterSize"]
        parameters = {"ClusterSize": size, **network, **role_parameters}
        prefix = role_parameters.get(roles.PREFIX_PARAMETER, "")
    settings: writer.Settings = {
        "stack_name": name,
        "region": account.region,
        "role_arn": role_arn,
        "capabilities": " ".join(STACK_CAPABILITIES),
        # A role with a prefix cannot read the bucket that sam shares between all stacks.
        "resolve_s3": not prefix,
        "s3_bucket": uploads.ensure_upload_bucket(account, echo, prefix) if prefix else "",
        "fail_on_empty_changeset": False,
        "tags": tag_items,
        "notification_arns": list(options.get("NotificationARNs", ())),
        OVERRIDES_KEY: values.format_overrides(parameters),
    }
    return {key: value for key, value in settings.items() if value not in ("", [])}


def _find_created_stack(account: Account, name: str, echo: Callable[[str], None]) -> Stack | None:
    """Return the stack, or None if it was never created successfully. Raise CommandError if it allows no update."""
    stack = find_stack(account, name)
    if stack is None or stack.status == REVIEW_STATUS:
        return None
    require_cluster_stack(account, stack)
    if stack.was_created and stack.status != "CREATE_FAILED":
        return require_updatable(stack)
    echo(f"The first deploy of {name} failed. Before sam can create it again, run etcd-resize delete")
    return None


def _choose_role(
    account: Account, name: str, stack: Stack | None, echo: Callable[[str], None]
) -> tuple[str, Mapping[str, str]]:
    """Return the ARN of the stack's service role, and the parameters that this role requires of a new stack.

    The ARN is empty for an existing stack that cannot use a role yet.
    """
    role = roles.find_role_for_stack(account, name, stack)
    choice = service_roles.choose_service_role(role, "", stack, {})
    arn = choice.role or (stack.options.get("RoleARN", "") if stack else "")
    is_outdated = role and role.arn == arn and role.revision < service_roles.get_minimum_role_revision()
    if is_outdated or not (stack or role):
        raise CommandError(
            f"the environment needs the service role of this release: run {roles.ROLE_COMMAND}"
        )
    if choice.remark:
        echo(service_roles.format_no_role_warning(None, choice.remark))
    return arn, choice.parameters
