"""Choose the settings with which ``sam deploy`` creates a stack, or updates one without changing anything else."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass

from etcd_resize.aws import parse_tags
from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize_cli.cloud.cloudformation.stacks import (
    Stack,
    find_stack,
    require_operable,
    require_project_stack,
)
from etcd_resize_cli.cloud.iam import roles
from etcd_resize_cli.cloud.iam.role_prefixes import DEFAULT_PREFIX
from etcd_resize_cli.cloud.network import networks
from etcd_resize_cli.cloud.s3 import uploads
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.command_line.tags import apply_tag_options
from etcd_resize_cli.deployment import release_template
from etcd_resize_cli.deployment.change_sets import STACK_CAPABILITIES
from etcd_resize_cli.deployment.checks import preflight
from etcd_resize_cli.deployment.checks.user_resources import describe_added_resources
from etcd_resize_cli.deployment.drift import describe_template_of_parent
from etcd_resize_cli.deployment.parameters import check_allowed_values
from etcd_resize_cli.deployment.roles import service_roles
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.samconfig import selection, values, writer
from etcd_resize_cli.samconfig.files import BUCKET_KEY, OVERRIDES_KEY, Environment

STACK_NAME_PATTERN = re.compile(r"[A-Za-z][A-Za-z0-9-]{0,51}")
"""The names of new stacks. Lambda allows 64 characters for a function's name, which is the stack's with a suffix."""
CLIENT_SETTINGS = ("Tls", "VpcId", "ClientCidr", "ClientSecurityGroupId")
"""The parameters that decide which clients a new stack admits."""
DEFAULT_ROLE_BUCKET_PATTERN = re.compile(uploads.format_upload_bucket_name(r"\d{12}", ".+", DEFAULT_PREFIX))
"""The upload buckets of the default role, which release 0.20 has saved as ``s3_bucket``."""
DEFAULT_ROLE_FOLDER_PATTERN = re.compile(rf"{DEFAULT_PREFIX}(?!.*/{DEFAULT_PREFIX}).*")
"""The values of ``s3_prefix`` under which the default role may read sam's own bucket."""


class PrefixRequired(CommandError):
    """No service role serves a new stack's name, but the account has roles for other prefixes."""

    def __init__(self, name: str, prefixes: list[str]) -> None:
        """Create the error, with a name for the stack under each of the prefixes."""
        super().__init__(roles.describe_served_names(prefixes))
        self.stack_names = [f"{prefix.removesuffix('-')}-{name}" for prefix in prefixes]


@dataclass(frozen=True)
class ChosenSettings:
    """The settings of a stack's environment, and the state of the stack for which they were chosen."""

    settings: writer.Settings
    stack: Stack | None = None
    """The stack, or None if it has never been created successfully."""
    has_failed_creation: bool = False
    """Whether a stack of this name must be deleted before sam can create it."""
    has_default_role: bool = False
    """Whether the stack uses the default role, which may read only its own folders in sam's bucket."""


def choose_settings(
    account: Account,
    name: str,
    chosen: Mapping[str, str],
    tags: Mapping[str, str],
    echo: Callable[[str], None],
    *,
    client_settings: Mapping[str, str],
) -> ChosenSettings:
    """Return the settings of a stack's environment. Create the upload bucket of a custom prefix if it is missing.

    ``chosen`` holds the parameters that the user has set already. Their size and network replace the defaults.
    ``client_settings`` is the result of ``read_client_settings``.

    An existing stack gets only ``ClusterSize``. sam keeps the values of the other parameters, whereas a stale value in
    the file could replace members. Raise CommandError if the service role is missing or outdated.
    """
    stack = _find_deployed_stack(account, name, echo)
    has_failed_creation = bool(stack and (not stack.was_created or stack.status == StackStatus.CREATE_FAILED))
    if has_failed_creation:
        echo(f"The first deploy of {name} failed. Before sam can create it again, run etcd-resize delete")
    stack = require_operable(stack) if stack and not has_failed_creation else None

    if not (stack or STACK_NAME_PATTERN.fullmatch(name)):
        raise CommandError(
            f"{name!r} cannot be the name of a stack: begin it with a letter, and use at most 52 letters, digits and"
            " hyphens"
        )

    options = stack.options if stack else {}
    vpc = chosen.get("VpcId", "")
    tag_items = writer.format_tags(apply_tag_options(parse_tags(options), tags))
    role = roles.find_role_for_stack(account, name, stack)
    role_arn, role_parameters = _choose_role(account, name, stack, role, echo)
    if problem := _describe_invalid_values(chosen):
        echo(f"Warning: the deployment will fail until you correct {OVERRIDES_KEY}: {problem}")

    if stack:
        networks.refuse_vpc_change(stack.parameters, {"VpcId": vpc} if vpc else {})
        size = str(stack.parameters.size)
        prefix = roles.get_role_prefix(stack)
        parameters = {"ClusterSize": chosen.get("ClusterSize", size)}
        if parameters["ClusterSize"] != size and not problem:
            echo(f"The next deployment changes ClusterSize from {size} to {parameters['ClusterSize']}.")
    else:
        network, notes = networks.choose_network_parameters(account, {**client_settings, **chosen}, vpc)
        planned = {**client_settings, **network, **chosen}
        for note in (*notes, *preflight.collect_preflight_warnings(account, name, planned)):
            echo(note)
        if chosen.get("SubnetIds", network.get("SubnetIds")) != network.get("SubnetIds"):
            network.pop("RouteTableIds", None)  # These are the route tables of other subnets.

        defaults = {"ClusterSize": release_template.get_parameter_defaults()["ClusterSize"], **network}
        parameters = {**{key: chosen.get(key, value) for key, value in defaults.items()}, **role_parameters}
        prefix = role_parameters.get(roles.PREFIX_PARAMETER, "")

    # sam delete removes files from a bucket that the environment names, even if other stacks need them. It removes
    # none from sam's own bucket, but a role with a custom prefix cannot read that one.
    has_default_role = bool(role and role.arn == role_arn and prefix == DEFAULT_PREFIX)
    needs_own_bucket = bool(prefix) and not has_default_role

    settings: writer.Settings = {
        "stack_name": name,
        "region": account.region,
        "role_arn": role_arn,
        "capabilities": " ".join(STACK_CAPABILITIES),
        "resolve_s3": not needs_own_bucket,
        BUCKET_KEY: uploads.ensure_upload_bucket(account, echo, prefix) if needs_own_bucket else "",
        "s3_prefix": name if prefix else "",
        "fail_on_empty_changeset": False,
        "tags": tag_items,
        "notification_arns": list(options.get("NotificationARNs", ())),
        OVERRIDES_KEY: values.format_overrides(parameters),
    }
    present = {key: value for key, value in settings.items() if value not in ("", [])}
    return ChosenSettings(present, stack, has_failed_creation, has_default_role)


def read_client_settings(options: GlobalOptions, name: str, region: str) -> dict[str, str]:
    """Return the parameters that decide which clients are admitted, if the stack has exactly one environment."""
    with suppress(CommandError):  # A broken file is reported elsewhere, and must not prevent printing.
        environments = selection.find_environments_of_stack(options, name, region)
        if len(environments) == 1:
            overrides = environments[0].parse_overrides()
            return {key: overrides[key] for key in CLIENT_SETTINGS if key in overrides}
    return {}


def select_changes(environment: Environment | None, choice: ChosenSettings) -> writer.Settings:
    """Return the settings that the environment lacks, and those that move the default role's uploads to sam's bucket.

    A bucket of the user's own is kept. An empty ``s3_bucket`` in the result means that the setting is removed.
    """
    changes = dict(writer.select_changes(environment, choice.settings))
    if not (environment and choice.has_default_role):
        return changes

    if names_default_role_bucket(environment):
        changes |= {"resolve_s3": True, BUCKET_KEY: ""}
    elif environment.get_text(BUCKET_KEY):
        return changes

    if not DEFAULT_ROLE_FOLDER_PATTERN.fullmatch(environment.get_text("s3_prefix")):
        changes["s3_prefix"] = choice.settings["s3_prefix"]
    return changes


def names_default_role_bucket(environment: Environment) -> bool:
    """Return whether the environment's ``s3_bucket`` is an upload bucket of the default role."""
    return bool(DEFAULT_ROLE_BUCKET_PATTERN.fullmatch(str(environment.get_setting(BUCKET_KEY))))


def _describe_invalid_values(chosen: Mapping[str, str]) -> str:
    """Return why the template would reject the parameters, or an empty string if no reason is known."""
    try:
        check_allowed_values(chosen, release_template.get_allowed_values())
        release_template.check_characters(chosen)
        release_template.check_numbers(chosen)
    except CommandError as error:
        return str(error)
    return ""


def _find_deployed_stack(account: Account, name: str, echo: Callable[[str], None]) -> Stack | None:
    """Return the stack, or None if CloudFormation has none. Raise CommandError if it is not one of the project."""
    stack = find_stack(account, name)
    if stack is None or stack.status == StackStatus.REVIEW_IN_PROGRESS:
        return None

    # With this environment, sam deploy puts the project's template on the stack.
    require_project_stack(account, stack)
    if added := describe_added_resources(account, stack):
        echo(f"Warning: {added}. sam deploy removes them, unless it deploys your edited template.")
    if stack.root_id:
        echo(describe_template_of_parent(stack))
    return stack


def _choose_role(
    account: Account,
    name: str,
    stack: Stack | None,
    role: roles.ServiceRole | None,
    echo: Callable[[str], None],
) -> tuple[str, Mapping[str, str]]:
    """Return the ARN of the stack's service role, and the parameters that this role requires of a new stack.

    ``role`` is the service role that is responsible for the stack. The ARN is empty for an existing stack that cannot
    use a role yet.
    """
    choice = service_roles.choose_service_role(role, "", stack, {})
    arn = choice.role or (stack.options.get("RoleARN", "") if stack else "")
    uses_role = role and role.arn == arn

    if not (stack or role):
        raise _build_missing_role_error(account, name)
    if role and uses_role and _needs_role_update(role):
        raise CommandError(
            "the environment needs the service role and the operators' policies of this release. To update the role"
            f" first, run {roles.ROLE_COMMAND}"
        )

    if role and uses_role and role.is_outdated:
        echo(f"Warning: {roles.describe_outdated_role(role)}.")
    if choice.remark:
        echo(service_roles.format_no_role_warning(None, choice.remark))
    return arn, choice.parameters


def _needs_role_update(role: roles.ServiceRole) -> bool:
    """Return whether the environment would not work with this role. An older default role cannot read sam's bucket."""
    if role.prefix == DEFAULT_PREFIX:
        return role.is_outdated
    return role.revision < service_roles.get_minimum_role_revision()


def _build_missing_role_error(account: Account, name: str) -> CommandError:
    """Return the error for a new stack that no role serves. It advises a new role only if there is no other."""
    if prefixes := roles.try_list_role_prefixes(account):
        return PrefixRequired(name, prefixes)
    return CommandError(
        f"no service role serves the stack {name}. To use a role with a prefix, add --config-env, and --stack with a"
        f" name that has the prefix. {roles.advise_role_for_new_stack(name)}"
    )
