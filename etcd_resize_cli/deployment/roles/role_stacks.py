"""Create, update and delete the stacks that contain the service roles.

``etcd-resize role`` creates a role with a prefix from prefix-role.yaml, and the whole-account role from role.yaml. Each
role serves all regions.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError, WaiterError

from etcd_resize.aws import (
    build_update_parameters,
    format_aws_error,
    format_tags,
    paginate,
    parse_stack_parameters,
    parse_tags,
)
from etcd_resize.model.aws.stack_description import parse_stack_name
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize.model.formats.text import format_command
from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.cloudformation.added_resources import list_undeclared_resources
from etcd_resize_cli.cloud.cloudformation.stacks import (
    Stack,
    find_stack,
    get_stack,
)
from etcd_resize_cli.cloud.iam.role_prefixes import (
    PREFIX_ROLE_TEMPLATE_NAME,
    ROLE_STACK_NAME,
    TEMPLATE_PREFIX_PARAMETER,
    find_prefix_error,
)
from etcd_resize_cli.cloud.iam.roles import (
    BOUNDARY_PARAMETER,
    ROLE_NAME,
    ROLE_TEMPLATE_NAME,
    ServiceRole,
    describe_role,
    find_service_role,
    format_role_command,
    format_role_name,
    format_role_stack_name,
    get_bundled_role_revision,
    list_role_prefixes,
)
from etcd_resize_cli.cloud.session import denials, outages
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.stack_watcher import StackWatcher
from etcd_resize_cli.command_line.tags import apply_tag_options
from etcd_resize_cli.deployment import parameters
from etcd_resize_cli.deployment.messages.failure_report import explain_last_failure
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.terminal.output import print_text

NO_UPDATES_MESSAGE = "No updates are to be performed"


def _get_template_name(prefix: str) -> str:
    return PREFIX_ROLE_TEMPLATE_NAME if prefix else ROLE_TEMPLATE_NAME


def render_role_template(prefix: str) -> str:
    """Return the text of the role's template. The parameter ``Prefix`` accepts only this validated prefix."""
    declaration = f"\n  {TEMPLATE_PREFIX_PARAMETER}:\n"
    return release_files.read_template_text(_get_template_name(prefix)).replace(
        declaration, f"{declaration}    Default: '{prefix}'\n    AllowedValues: ['{prefix}']\n"
    )


def require_unused_prefix(account: Account, prefix: str) -> None:
    """Raise CommandError if the prefix overlaps that of another service role in the account."""
    others = [other for other in list_role_prefixes(account) if other != prefix]
    if error := find_prefix_error(prefix, others):
        raise CommandError(error)


def list_isolation_warnings(account: Account, role: ServiceRole) -> Iterator[str]:
    """Yield a warning for each way in which the stacks of a prefix are not isolated from the rest of the account."""
    if find_service_role(account):
        yield (
            f"Warning: the whole-account role {ROLE_NAME} exists. Whoever can deploy a stack with it can still reach"
            f" the stacks that begin with {role.prefix}. Delete it when no stack uses it any more."
        )

    if not role.has_generated_boundary:
        yield (
            f"Warning: the functions get the permissions boundary {role.boundary}. They are confined to the prefix"
            " only as far as that policy confines them."
        )

    stacks, errors_by_region = _find_stacks(account, partial(is_foreign_stack, role.prefix))
    if stacks:
        yield (
            f"Warning: these stacks begin with {role.prefix}, but do not use its role, and are not moved to it:"
            f" {', '.join(stacks)}. The prefix's operators and functions can update them, and so use the service roles"
            " of these stacks. To prevent that, choose a prefix with which no other stack begins."
        )
    if errors_by_region:
        regions = ", ".join(sorted(errors_by_region))
        yield f"These regions could not be checked for other stacks with the prefix: {regions}."


def is_foreign_stack(prefix: str, description: Mapping[str, Any]) -> bool:
    """Return whether the role with this prefix would reach a top-level stack that does not use that role."""
    name = description["StackName"]
    if description.get("ParentId") or name.startswith(ROLE_STACK_NAME):
        return False

    # A failed or pending creation without a role has neither resources nor permissions that could be misused.
    is_empty = description.get("StackStatus") in {"ROLLBACK_COMPLETE", "REVIEW_IN_PROGRESS"}
    if is_empty and not description.get("RoleARN"):
        return False

    return name.startswith(prefix) and not uses_role(prefix, description)


def uses_role(prefix: str, description: Mapping[str, Any]) -> bool:
    """Return whether a stack has the service role with this prefix, even if that role was deleted."""
    return bool(description.get("RoleARN", "").endswith(f":role/{format_role_name(prefix)}"))


def list_stacks(account: Account) -> tuple[list[Mapping[str, Any]], dict[str, str]]:
    """Return the descriptions of the stacks in all regions, and the error of each region that cannot be listed."""
    descriptions = list[Mapping[str, Any]]()
    errors_by_region = dict[str, str]()
    for region_description in account.client("ec2").describe_regions()["Regions"]:
        region = region_description["RegionName"]
        try:
            for stack in paginate(account.client("cloudformation", region), "describe_stacks", "Stacks"):
                descriptions.append({**stack, "Region": region})
        except (BotoCoreError, ClientError) as error:
            denials.dismiss(error)
            errors_by_region[region] = format_aws_error(error)

    return descriptions, errors_by_region


def create_or_update_role(
    account: Account,
    assignments: Sequence[str],
    echo: Callable[[str], None],
    tags: Mapping[str, str] | None = None,
    prefix: str = "",
) -> ServiceRole:
    """Create a service role, or update it to this release. Omitted parameters and tags keep their values."""
    name = format_role_name(prefix)
    role = find_service_role(account, prefix)
    template = release_files.load_template(_get_template_name(prefix))
    declared = {
        key: value["Type"]
        for key, value in template["Parameters"].items()
        if key != TEMPLATE_PREFIX_PARAMETER
    }

    requested = parameters.parse_assignments(assignments, declared)
    parameters.check_characters(requested, template["Parameters"])

    if role and not (requested or tags) and role.revision >= get_bundled_role_revision():
        return role
    if role and role.revision > get_bundled_role_revision():
        raise CommandError(f"the role {name} is newer than this release: install the newest etcd-resize")
    if prefix and not role:
        require_unused_prefix(account, prefix)

    role_account = account.with_region(role.region) if role else account
    stack = find_stack(role_account, role.stack_id if role else format_role_stack_name(prefix))
    if stack:
        _require_no_added_resources(role_account, stack.id, prefix)
    if stack and stack.status.is_creation_rolled_back:
        _delete_role_stack(role_account, stack.id)
        stack = None

    echo(f"{'updating' if stack else 'creating'} the service role {name}, which takes half a minute")
    if role and (requested or tags) and role.revision < get_bundled_role_revision():
        echo("This also updates the role's permissions to those of this release.")

    # If the role was deleted by hand, CloudFormation still considers it complete. Remove it from the template
    # first, so that the next update recreates it. Keep the boundary, which all clusters need in the meantime.
    if stack and describe_role(account, prefix) is None:
        body = {section: part for section, part in template.items() if section != "Outputs"}
        body["Resources"] = {"Boundary": template["Resources"]["Boundary"]}
        _deploy_role_stack(role_account, stack, prefix, requested, json.dumps(body))
        requested = {}

    _deploy_role_stack(role_account, stack, prefix, requested, tags=tags)
    new_role = find_service_role(account, prefix)
    assert new_role  # noqa: S101 - its stack is complete
    return new_role


def delete_role(
    account: Account,
    echo: Callable[[str], None] = print_text,
    *,
    prefix: str = "",
    ignore_unreadable_regions: bool = False,
    global_options: str = "",
) -> str:
    """Delete the service role and its stack, and return the command that creates the same role again.

    Raise CommandError while any stack, even a nested one, uses the role or its boundary, because that stack could no
    longer be changed or deleted. A region whose stacks cannot be listed may contain such a stack, so it also prevents
    the deletion, unless the user chooses to ignore it.

    ``global_options`` is added to the command that the error suggests.
    """
    name = format_role_name(prefix)
    role = find_service_role(account, prefix)
    command = format_role_command(prefix)
    if role is None:
        raise CommandError(f"there is no role {name} in this account")

    stacks, errors_by_region = _find_stacks(account, partial(_depends_on_role, role))
    if stacks:
        raise CommandError(
            f"these stacks use the role {name} or its permissions boundary, so delete them first: {', '.join(stacks)}"
        )
    if errors_by_region:
        region, error = min(errors_by_region.items())
        warning = (
            f"the stacks of these regions cannot be listed: {', '.join(sorted(errors_by_region))}.\n"
            f"The error in {region} was: {error}\n"
            f"If a stack there uses the role {name}, it can be neither changed nor deleted without the role."
        )
        if not ignore_unreadable_regions:
            raise CommandError(
                f"nothing was deleted, because {warning} If you have no cluster in these regions, run:\n"
                f"  {command} --delete --ignore-unreadable-regions {global_options}".rstrip()
            )
        echo(f"Warning: {warning} {command} creates it again.")

    role_account = account.with_region(role.region)
    with denials.skip_on_error("check for resources of your own"):
        _require_no_added_resources(role_account, role.stack_id, prefix)

    arguments = _list_creation_arguments(role_account, role)
    _delete_role_stack(role_account, role.stack_id)
    return f"{command} {format_command(*arguments)}".rstrip()


def _list_creation_arguments(account: Account, role: ServiceRole) -> list[str]:
    """Return the parameters and the tags that the user has given to a role. All parameters are empty by default."""
    stack = find_stack(account, role.stack_id)
    if stack is None:
        return []

    assignments = [
        f"{name}={value}"
        for name, value in stack.parameters.items()
        if value and name != TEMPLATE_PREFIX_PARAMETER
    ]
    tags = [f"--tag={name}={value}" for name, value in parse_tags(stack.options).items() if "=" not in name]
    return [*assignments, *tags]


def _depends_on_role(role: ServiceRole, description: Mapping[str, Any]) -> bool:
    """Return whether a stack uses the role, or the permissions boundary that would be deleted with it."""
    boundary = parse_stack_parameters(description).get(BOUNDARY_PARAMETER)
    uses_boundary = role.has_generated_boundary and boundary == role.boundary
    return description.get("RoleARN") == role.arn or uses_boundary


def _require_no_added_resources(account: Account, stack_id: str, prefix: str) -> None:
    """Raise CommandError if the role's stack has resources of the user, which its update or deletion would remove."""
    if added := list_undeclared_resources(account, stack_id, _get_template_name(prefix)):
        raise CommandError(
            f"nothing was changed, because this would remove resources of your own from the stack"
            f" {parse_stack_name(stack_id)}: {', '.join(added)}. Change that stack with the tool that has deployed it."
            f" {format_role_command(prefix)} --template prints the role's template of this release"
        )


def _find_stacks(
    account: Account, is_wanted: Callable[[Mapping[str, Any]], bool]
) -> tuple[list[str], dict[str, str]]:
    """Search all regions for stacks whose description ``is_wanted`` accepts.

    Return the name and region of each stack, and the error of each region whose stacks cannot be listed. A nested stack
    is omitted if its parent is accepted, too.
    """
    descriptions, errors_by_region = list_stacks(account)
    wanted = {stack["StackId"]: stack for stack in descriptions if is_wanted(stack)}
    outermost = [stack for stack in wanted.values() if stack.get("ParentId") not in wanted]

    return [format_stack_location(stack) for stack in outermost], errors_by_region


def format_stack_location(description: Mapping[str, Any]) -> str:
    """Return the name and the region of a stack, and its parent if it is nested."""
    location = f"{description['StackName']} in {description['Region']}"
    parent_name = parse_stack_name(description.get("ParentId", ""))
    return f"{location} (nested in {parent_name})" if parent_name else location


def _deploy_role_stack(
    account: Account,
    stack: Stack | None,
    prefix: str,
    requested: Mapping[str, str],
    body: str = "",
    *,
    tags: Mapping[str, str] | None = None,
) -> None:
    """Create or update the role's stack from ``body``, by default the role's template, and wait for the result."""
    client = account.client("cloudformation")
    declared = release_files.load_template(_get_template_name(prefix))["Parameters"]
    requested = {**requested, **({TEMPLATE_PREFIX_PARAMETER: prefix} if prefix else {})}
    arguments: dict[str, Any] = {
        "TemplateBody": body or render_role_template(prefix),
        "Capabilities": ["CAPABILITY_NAMED_IAM"],
        "Parameters": build_update_parameters(
            requested, set(declared) & set(stack.parameters if stack else ())
        ),
    }
    if tags:
        arguments["Tags"] = format_tags(apply_tag_options(parse_tags(stack.options if stack else {}), tags))

    if stack is None:  # All clusters need this stack, so protect it against accidental deletion.
        name = format_role_stack_name(prefix)
        created = client.create_stack(StackName=name, EnableTerminationProtection=True, **arguments)
        stack_id = created.get("StackId", name)  # The response to a repeated request can lack the ID.
        try:
            with outages.retry_each_call():
                client.get_waiter("stack_create_complete").wait(
                    StackName=stack_id, WaiterConfig={"Delay": 2, "MaxAttempts": 300}
                )
        except WaiterError as error:
            raise CommandError(explain_last_failure(account, stack_id)) from error
        return

    # A waiter of boto3 could report the result of the previous operation.
    watcher = StackWatcher(account, stack)
    try:
        client.update_stack(StackName=stack.id, **arguments)
    except ClientError as error:
        if NO_UPDATES_MESSAGE not in str(error):
            raise
    else:
        if watcher.wait_for_completion() != StackStatus.UPDATE_COMPLETE:
            raise CommandError(explain_last_failure(account, stack.id))


def _delete_role_stack(account: Account, stack_id: str) -> None:
    client = account.client("cloudformation")
    watcher = StackWatcher(account, get_stack(account, stack_id))
    client.update_termination_protection(StackName=stack_id, EnableTerminationProtection=False)
    client.delete_stack(StackName=stack_id)
    if watcher.wait_for_completion() != StackStatus.DELETE_COMPLETE:
        raise CommandError(explain_last_failure(account, stack_id))
