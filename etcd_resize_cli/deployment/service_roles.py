"""Manage the service role, which CloudFormation uses instead of the caller's credentials to change a stack.

An account has one service role for all clusters and regions. ``etcd-resize role`` creates it from role.yaml.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError, WaiterError
from rich.console import Console

from etcd_resize.aws import build_update_parameters, format_aws_error, format_tags, paginate, parse_tags
from etcd_resize_cli import release_files
from etcd_resize_cli.cloud import denials
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.cloud.roles import (
    BOUNDARY_PARAMETER,
    OUTDATED_ROLE_PROBLEM,
    ROLE_COMMAND,
    ROLE_NAME,
    ROLE_STACK_NAME,
    ROLE_TAG_PREFIX,
    ServiceRole,
    describe_role,
    find_service_role,
    get_declared_role_revision,
)
from etcd_resize_cli.cloud.stacks import (
    NEVER_CREATED_STATUSES,
    Stack,
    find_deleted_failed_stack,
    find_stack,
)
from etcd_resize_cli.deployment import parameters
from etcd_resize_cli.deployment.change_sets import StackChanger
from etcd_resize_cli.deployment.failure_report import explain_last_failure
from etcd_resize_cli.diagnosis.outdated_role import (
    is_role_outdated,
)
from etcd_resize_cli.errors import CommandError

ROLE_TEMPLATE_NAME = "role.yaml"
NO_UPDATES_MESSAGE = "No updates are to be performed"
SECONDS_PER_MINUTE = 60


@dataclass(frozen=True)
class RoleChoice:
    """The service role that CloudFormation should use for a change of a stack."""

    role: str = ""
    """The ARN of the role, or empty to keep the stack's current role, if any."""
    parameters: Mapping[str, str] = field(default_factory=dict)
    """The parameters that the role requires. An existing stack must be updated with them before it can use the role."""
    remark: str = ""
    """The reason why CloudFormation will use the user's credentials, or empty if it uses a role."""


def choose_service_role(
    role: ServiceRole | None, requested_role: str, stack: Stack | None, requested: Mapping[str, str]
) -> RoleChoice:
    """Decide which service role to use for a change of a stack. This function does no I/O.

    ``role`` is the account's service role, and ``requested_role`` is the one from the command line, if any.
    ``stack`` is None for a new stack. ``requested`` holds the parameters that change.
    """
    if requested_role and (role is None or requested_role not in {role.arn, ROLE_NAME}):
        return RoleChoice(requested_role)
    if stack and stack.options.get("RoleARN") and not requested_role:
        return RoleChoice()
    if role is None:
        return RoleChoice(remark=f"To create one with the permissions that it needs, run {ROLE_COMMAND}")
    current_boundary = (
        stack.parameters.get(BOUNDARY_PARAMETER, "") if stack else requested.get(BOUNDARY_PARAMETER, "")
    )
    missing_parameters = {} if current_boundary else {BOUNDARY_PARAMETER: role.boundary}
    remark = ""
    if current_boundary not in {"", role.boundary}:
        remark = f"The role {ROLE_NAME} is only for stacks with {BOUNDARY_PARAMETER}={role.boundary}"
    elif stack and missing_parameters:
        remark = "The next etcd-resize deploy gives it the role of this account"
    return RoleChoice("" if remark else role.arn, missing_parameters, remark)


def choose_service_role_and_prepare_stack(
    changer: StackChanger, requested: Mapping[str, str] | None = None
) -> tuple[StackChanger, dict[str, str]]:
    """Choose the service role for a stack change, and prepare the stack for that role if necessary.

    Return a ``StackChanger`` that uses the role, and the stack parameters. ``requested`` holds the parameters of a
    deploy, and is None for any other change. The returned parameters include those that the role requires for a new
    stack.

    Before a deploy, an existing stack that lacks the role's permissions boundary gets it in a separate stack
    update. If no role can be used, print a warning. Raise CommandError if the role is older than the release that
    the stack will have, because the role may lack permissions.
    """
    account, requested_values = changer.account, dict(requested or {})
    stack = find_stack(account, changer.name)
    created_stack = stack if stack and stack.was_created else None
    failed_stack = None if created_stack else stack or find_deleted_failed_stack(account, changer.name)
    current_role = created_stack.options.get("RoleARN", "") if created_stack else ""
    try:
        role = find_service_role(account)
    except ClientError as error:  # The role may exist although the user cannot read it.
        choice = RoleChoice(
            changer.role, remark="" if changer.role or current_role else _explain_unreadable_role(error)
        )
    else:
        choice = choose_service_role(
            role,
            changer.role,
            created_stack,
            {**(failed_stack.parameters if failed_stack else {}), **requested_values},
        )
        if role and (
            role.arn == (choice.role or current_role)
            or (created_stack and role.is_boundary_used_by_stack(created_stack))
        ):
            _require_up_to_date_role(account, role, created_stack if requested is None else None)
    if created_stack and choice.parameters and requested is not None and not changer.dry_run:
        changer.echo(
            f"{changer.name}: first, its functions get the boundary that the role {ROLE_NAME} requires."
        )
        # CloudFormation refuses every update that keeps an ImageId whose SSM parameter is deleted.
        image = {name: value for name, value in requested.items() if name == "ImageId"}
        replace(changer, role="").update(created_stack, {**choice.parameters, **image})
        return choose_service_role_and_prepare_stack(changer, requested)
    if choice.remark:
        changer.echo(format_no_role_warning(account.get_seconds_until_credentials_expire(), choice.remark))
    return replace(changer, role=choice.role), {
        **({} if created_stack else choice.parameters),
        **requested_values,
    }


def _require_up_to_date_role(account: Account, role: ServiceRole, stack: Stack | None) -> None:
    """Raise CommandError if the service role's revision is older than the one that a stack change needs.

    If ``stack`` is given, the needed revision is the one that its current template requires. For a deploy,
    ``stack`` is None, and the needed revision is the one that this release requires.
    """
    if stack and is_role_outdated(account, role, stack):
        raise _build_outdated_role_error()
    if not stack and role.revision < get_minimum_role_revision():
        raise CommandError(
            f"the role {ROLE_NAME} is older than this release, and may lack permissions: run {ROLE_COMMAND}"
        )


def _build_outdated_role_error() -> CommandError:
    return CommandError(
        f"{OUTDATED_ROLE_PROBLEM}, then run this command again",
        OUTDATED_ROLE_PROBLEM.kind,
        OUTDATED_ROLE_PROBLEM.command,
    )


def get_missing_permissions_boundary_parameter(account: Account, name: str) -> dict[str, str]:
    """Return the parameter ``PermissionsBoundary`` if the stack must set it before it can use the service role.

    Otherwise, return an empty dictionary.
    """
    with suppress(ClientError):  # A role that cannot be read is not used.
        stack = find_stack(account, name)
        return dict(choose_service_role(find_service_role(account), "", stack, {}).parameters)
    return {}


def choose_role_argument_for_stack_deletion(
    account: Account, stack: Stack, console: Console
) -> dict[str, str]:
    """Return the ``RoleARN`` argument that makes DeleteStack use the account's service role.

    The service role can delete any cluster, even one that was created without it. Return an empty dictionary if the
    stack has its own role. If there is no role at all, also print a warning.
    """
    if stack.options.get("RoleARN"):
        return {}
    try:
        if role := find_service_role(account):
            return {"RoleARN": role.arn}
        remark = choose_service_role(None, "", None, {}).remark
    except ClientError as error:  # The role may exist although the user cannot read it.
        remark = _explain_unreadable_role(error)
    console.print(format_no_role_warning(account.get_seconds_until_credentials_expire(), remark))
    return {}


def _explain_unreadable_role(error: ClientError) -> str:
    """Return AWS's reason as a sentence, which replaces the general warning about a missing permission."""
    denials.dismiss(error)
    text = str(error.response["Error"].get("Message", error)).rstrip(".")
    return text[0].upper() + text[1:]


def format_no_role_warning(seconds_left: float | None, remark: str) -> str:
    """Return the warning that CloudFormation will use the user's credentials, because the stack has no role.

    ``seconds_left`` is the remaining lifetime of the credentials, or None if it is unknown.
    """
    text = f"The stack has no service role, so CloudFormation uses your credentials. {remark}."
    if seconds_left is None:
        return text
    minutes = int(max(seconds_left, 0) // SECONDS_PER_MINUTE)
    return f"{text}\nThey expire in {minutes} minutes. A change that takes longer fails, and so does its rollback."


def get_minimum_role_revision() -> int:
    """Return the oldest revision of the service role with which this release can be deployed."""
    return get_declared_role_revision(release_files.load_template())


def get_bundled_role_revision() -> int:
    """Return the revision of the role.yaml that is bundled with this release."""
    return int(
        parse_tags(release_files.load_template(ROLE_TEMPLATE_NAME)["Resources"]["Role"]["Properties"])[
            f"{ROLE_TAG_PREFIX}revision"
        ]
    )


def create_or_update_role(
    account: Account,
    assignments: Sequence[str],
    echo: Callable[[str], None],
    tags: Mapping[str, str] | None = None,
) -> ServiceRole:
    """Create the service role, or update it to this release. Omitted parameters and tags keep their values."""
    role, template = find_service_role(account), release_files.load_template(ROLE_TEMPLATE_NAME)
    requested = parameters.parse_assignments(
        assignments, {name: parameter["Type"] for name, parameter in template["Parameters"].items()}
    )
    parameters.check_characters(requested, template["Parameters"])
    if role and not (requested or tags) and role.revision >= get_bundled_role_revision():
        return role
    if role and role.revision > get_bundled_role_revision():
        raise CommandError(f"the role {ROLE_NAME} is newer than this release: install the newest etcd-resize")
    role_account = account.with_region(role.region) if role else account
    stack = find_stack(role_account, role.stack_id if role else ROLE_STACK_NAME)
    if stack and stack.status in NEVER_CREATED_STATUSES:
        _delete_role_stack(role_account, stack.id)
        stack = None
    echo(f"{'updating' if stack else 'creating'} the service role {ROLE_NAME}, which takes half a minute")
    # If the role was deleted by hand, CloudFormation still considers it complete. Remove it from the template
    # first, so that the next update recreates it. Keep the boundary, which all clusters need in the meantime.
    if stack and describe_role(account) is None:
        body = {name: part for name, part in template.items() if name != "Outputs"}
        body["Resources"] = {"Boundary": template["Resources"]["Boundary"]}
        _deploy_role_stack(role_account, stack, requested, template["Parameters"], json.dumps(body))
        requested = {}
    _deploy_role_stack(role_account, stack, requested, template["Parameters"], tags=tags)
    new_role = find_service_role(account)
    assert new_role  # noqa: S101 - its stack is complete
    return new_role


def delete_role(
    account: Account,
    echo: Callable[[str], None] = print,
    *,
    ignore_unreadable_regions: bool = False,
    global_options: str = "",
) -> None:
    """Delete the service role and its stack.

    Raise CommandError while another stack uses the role, because that stack could no longer be changed or deleted.
    A region whose stacks cannot be listed may contain such a stack, so it also prevents the deletion, unless the user
    chooses to ignore it. ``global_options`` is added to the command that the error suggests.
    """
    role = find_service_role(account)
    if role is None:
        raise CommandError(f"there is no role {ROLE_NAME} in this account")
    stacks, errors_by_region = _find_stacks_using_role(account, role.arn)
    if stacks:
        raise CommandError(
            f"these stacks use the role {ROLE_NAME}, so delete them first: {', '.join(stacks)}"
        )
    if errors_by_region:
        region, error = min(errors_by_region.items())
        warning = (
            f"the stacks of these regions cannot be listed: {', '.join(sorted(errors_by_region))}.\n"
            f"The error in {region} was: {error}\n"
            f"If a stack there uses the role {ROLE_NAME}, it can be neither changed nor deleted without the role."
        )
        if not ignore_unreadable_regions:
            raise CommandError(
                f"nothing was deleted, because {warning} If you have no cluster in these regions, run:\n"
                f"  {ROLE_COMMAND} --delete --ignore-unreadable-regions {global_options}".rstrip()
            )
        echo(f"Warning: {warning} {ROLE_COMMAND} creates it again.")
    _delete_role_stack(account.with_region(role.region), role.stack_id)


def _find_stacks_using_role(account: Account, role: str) -> tuple[list[str], dict[str, str]]:
    """Search all regions for top-level stacks that use the role.

    Return the name and region of each stack, and the error of each region whose stacks cannot be listed.
    """
    stacks, errors_by_region = list[str](), dict[str, str]()
    for description in account.client("ec2").describe_regions()["Regions"]:
        region = description["RegionName"]
        try:
            stacks.extend(
                f"{stack['StackName']} in {region}"
                for stack in paginate(account.client("cloudformation", region), "describe_stacks", "Stacks")
                if stack.get("RoleARN") == role and not stack.get("ParentId")
            )
        except (BotoCoreError, ClientError) as error:
            denials.dismiss(error)
            errors_by_region[region] = format_aws_error(error)
    return stacks, errors_by_region


def _deploy_role_stack(
    account: Account,
    stack: Stack | None,
    requested: Mapping[str, str],
    declared: Iterable[str],
    body: str = "",
    *,
    tags: Mapping[str, str] | None = None,
) -> None:
    """Create or update the role's stack from ``body``, by default role.yaml, and wait for the result."""
    client = account.client("cloudformation")
    arguments: dict[str, Any] = {
        "TemplateBody": body or release_files.read_template_text(ROLE_TEMPLATE_NAME),
        "Capabilities": ["CAPABILITY_NAMED_IAM"],
        "Parameters": build_update_parameters(
            requested, {*declared} & {*(stack.parameters if stack else ())}
        ),
    }
    if tags:
        arguments["Tags"] = format_tags({**parse_tags(stack.options if stack else {}), **tags})
    if stack is None:  # All clusters need this stack, so protect it against accidental deletion.
        created = client.create_stack(
            StackName=ROLE_STACK_NAME, EnableTerminationProtection=True, **arguments
        )
        _wait_for_stack(account, "stack_create_complete", created["StackId"])
        return
    try:
        client.update_stack(StackName=stack.id, **arguments)
    except ClientError as error:
        if NO_UPDATES_MESSAGE not in str(error):
            raise
    else:
        _wait_for_stack(account, "stack_update_complete", stack.id)


def _delete_role_stack(account: Account, stack: str) -> None:
    client = account.client("cloudformation")
    client.update_termination_protection(StackName=stack, EnableTerminationProtection=False)
    client.delete_stack(StackName=stack)
    _wait_for_stack(account, "stack_delete_complete", stack)


def _wait_for_stack(account: Account, waiter_name: str, stack: str) -> None:
    """Wait with the named boto3 waiter. Raise CommandError with the reason if the stack operation fails."""
    try:
        account.client("cloudformation").get_waiter(waiter_name).wait(
            StackName=stack, WaiterConfig={"Delay": 2, "MaxAttempts": 300}
        )
    except WaiterError as error:
        raise CommandError(explain_last_failure(account, stack)) from error
