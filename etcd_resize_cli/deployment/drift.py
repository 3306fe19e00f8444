"""Say what the next deployment from the user's own files would change or undo, and what to commit."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Self

import yaml

from etcd_resize.aws import parse_tags
from etcd_resize.model.formats.text import format_command, format_name
from etcd_resize.model.replacement import AUTOMATIC_REPLACEMENT_PARAMETER
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.command_line.assignments import format_assignments
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.deployment import hcl
from etcd_resize_cli.deployment.saved_changes import names_other_account
from etcd_resize_cli.deployment.unknown_parameters import warn_about_unknown_parameters
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.samconfig import instructions, selection, values
from etcd_resize_cli.samconfig.files import OVERRIDES_KEY, Environment
from etcd_resize_cli.stack_parameters import SECRET_PARAMETERS
from etcd_resize_cli.terminal.output import print_to_stderr

USER_SETTINGS = ("region", "role_arn", "tags", "notification_arns", OVERRIDES_KEY)
"""The settings which show that an environment is in use. The shipped samconfig file has none of them."""


@dataclass(frozen=True)
class Drift:
    """The change of a stack's parameters that a parent stack, or the files of Terraform or sam, may not know about."""

    stack: str
    after: Mapping[str, str]
    """All parameters after the change."""
    changed: Mapping[str, str]
    is_preview: bool = False
    """Whether the change belongs to a dry run, and so is not made."""
    requests_replacement: bool = False
    """Whether the change sets ``AutomaticReplacement``, which is not among the ``changed`` parameters."""

    @classmethod
    def from_update(
        cls, stack: str, before: Mapping[str, str], requested: Mapping[str, str], *, is_preview: bool = False
    ) -> Self:
        """Compare the ``requested`` parameters with the previous ones, which are empty for a new stack."""
        after = {**before, **requested}
        # Resetting the parameter for automatic replacements replaces no member, so it needs no warning.
        after.pop(AUTOMATIC_REPLACEMENT_PARAMETER, None)
        changed = {name: value for name, value in after.items() if value != before.get(name)}
        return cls(stack, after, changed, is_preview, AUTOMATIC_REPLACEMENT_PARAMETER in requested)

    def describe_for_terraform(self, request: Mapping[str, Any]) -> Iterator[str]:
        """Yield a warning if Terraform manages the stack, both before and after the change.

        ``request`` holds the other changes, with the same keys as a CreateChangeSet request.
        """
        if (
            self.after.get(hcl.MANAGED_BY_PARAMETER) == hcl.MANAGED_BY_TERRAFORM
            and hcl.MANAGED_BY_PARAMETER not in self.changed
            and (lines := hcl.format_changed_arguments(request, self.changed))
        ):
            yield self._format_warning(f"Terraform manages {self.stack}, and its next apply", "set", lines)

    def describe_for_parent(self, stack: Stack, request: Mapping[str, Any]) -> Iterator[str]:
        """Yield a warning if the parameters of a nested stack change, and one if the ``request`` has a template."""
        if not stack.root_id:
            return

        deployment = f"{stack.name} is nested in {stack.parent_name}, whose next deployment"
        if self.changed:
            lines = yaml.safe_dump({"Parameters": dict(self.changed)}, width=math.inf).splitlines()
            instruction = f"set these properties of the nested stack in the template of {stack.parent_name}"
            yield self._format_warning(deployment, instruction, [f"  {line}" for line in lines])
        if self.requests_replacement:
            yield (
                f"Note that {deployment} resets {AUTOMATIC_REPLACEMENT_PARAMETER}. That does not undo the"
                f" replacement, so you need not set this parameter in {stack.parent_name}."
            )
        if "TemplateURL" in request:
            yield describe_template_of_parent(stack)

    def describe_for_samconfig(
        self, options: GlobalOptions, region: str, ignored: Collection[str] = ()
    ) -> Iterator[str]:
        """Yield a warning for each environment of the user's samconfig file that would undo the change.

        ``ignored`` names the environments in which the command saves the change itself.
        The change has been made, so a file that cannot be read causes only a warning, too.
        """
        if not self.changed:
            return
        try:
            for environment in selection.find_environments_of_stack(options, self.stack, region):
                if environment.name not in ignored:
                    yield from self._describe_for_environment(environment)
        except CommandError as error:
            yield f"Warning: {error}\nCheck that the next sam deploy keeps {_format_values(self.changed)}"

    def _describe_for_environment(self, environment: Environment) -> Iterator[str]:
        """Yield the items to commit for an environment, if it sets a changed parameter to another value.

        Other differences from the stack are only named, because they may be changes that wait for their deployment.
        """
        overrides = environment.parse_overrides()
        differing = _select_differing(self.after, overrides)
        if not (undone := {name: value for name, value in differing.items() if name in self.changed}):
            return
        deployment = f"{environment.file} also sets {', '.join(undone)}, so the next sam deploy"
        instruction = instructions.describe_parameters_to_commit(environment, undone)
        yield f"Warning: {deployment} {self._describe_effect()}, {instruction}"

        if remaining := {name: value for name, value in differing.items() if name not in undone}:
            yield f"The environment still differs from the stack, which has {_format_values(remaining)}"

    def _format_warning(self, deployment: str, instruction: str, lines: Sequence[str]) -> str:
        return "\n".join([f"Warning: {deployment} {self._describe_effect()}, {instruction}:", *lines])

    def _describe_effect(self) -> str:
        if self.is_preview:
            return "would undo this change. If you make it"
        return "will undo this change. To keep it"


def describe_template_of_parent(stack: Stack) -> str:
    """Return the warning for a nested stack that gets a template from somewhere else than its parent."""
    return (
        f"Warning: {stack.name} is nested in {stack.parent_name}, whose next deployment sets its template and its"
        f" parameters again. It fails if its release is older than the stack's, so update the template that"
        f" {stack.parent_name} nests, too."
    )


def print_samconfig_note(stack: Stack, options: GlobalOptions, region: str) -> None:
    """Print a note to standard error if the samconfig file differs from the stack, or has unknown parameters."""
    warn_about_unknown_parameters(options, stack.name, region, stack)
    if note := describe_next_sam_deploy(stack, options, region):
        print_to_stderr(note)


def describe_next_sam_deploy(stack: Stack, options: GlobalOptions, region: str) -> str:
    """Return a note on what the samconfig file would change in the stack, or an empty string if nothing is known.

    The note has no values other than the size, because a value can be long or confidential.
    """
    is_terraform = stack.parameters.get(hcl.MANAGED_BY_PARAMETER) == hcl.MANAGED_BY_TERRAFORM
    if is_terraform or stack.is_changing or not stack.has_cluster:
        return ""

    with suppress(CommandError):  # The command does not need the file.
        notes = [
            (environment, _describe_differences(stack, environment, options))
            for environment in selection.find_environments_of_stack(options, stack.name, region)
            if _may_deploy_stack(environment, stack, options)
        ]

        # Without a profile or a role, the credentials choose the account. If one environment describes this stack, the
        # others are for stacks of the same name in other accounts.
        is_described = any(environment.parse_overrides() for environment, note in notes if not note)
        for environment, note in notes:
            names_account = environment.get_text("profile") or environment.get_text("role_arn")
            if note and (names_account or not is_described):
                return note

    return ""


def _may_deploy_stack(environment: Environment, stack: Stack, options: GlobalOptions) -> bool:
    """Return whether an environment is in use, and neither its profile nor its role may lead to another account."""
    return (
        any(environment.parse_setting(key, bool) for key in USER_SETTINGS)
        and environment.get_text("profile") in {"", selection.get_profile(options)}
        and not names_other_account(environment, stack)
    )


def _describe_differences(stack: Stack, environment: Environment, options: GlobalOptions) -> str:
    """Return the note for one environment, or an empty string if it agrees with the stack."""
    tags = environment.parse_setting("tags", values.parse_tags)
    removed = [name for name in parse_tags(stack.options) if name not in tags and not name.startswith("aws:")]
    changed = list(_list_changed_settings(stack, environment, tags))

    effects = [f"change {', '.join(changed)}"] if changed else []
    if removed:
        effects.append(f"remove the tag{'s' if removed[1:] else ''} {', '.join(map(format_name, removed))}")
    if not effects:
        return ""

    file_option = ("--config-file", str(options.config_file)) if options.config_file else ()
    command = format_command(
        "etcd-resize", "deploy", *file_option, "--config-env", environment.name, "--dry-run"
    )
    # Unlike sam, the command keeps the tags that the file omits, so its preview cannot show their removal.
    advice = (
        "To keep a tag, add it to tags in that file. To preview the rest" if removed else "To preview that"
    )
    return f"Note: with {environment.file}, the next sam deploy would {', and '.join(effects)}. {advice}, run {command}"


def _list_changed_settings(stack: Stack, environment: Environment, tags: Mapping[str, str]) -> Iterator[str]:
    """Name each parameter, tag and option to which the environment gives another value than the stack has."""
    overrides = environment.parse_overrides()
    current_tags = parse_tags(stack.options)
    for name, value in _select_differing(stack.parameters, overrides).items():
        if name == "ClusterSize":
            yield f"{name} from {value} to {format_name(overrides[name])}"
        elif name != AUTOMATIC_REPLACEMENT_PARAMETER:
            yield name
    yield from (f"the tag {format_name(name)}" for name in tags if tags[name] != current_tags.get(name))
    if environment.get_text("role_arn") not in {"", stack.options.get("RoleARN")}:
        yield "the service role"
    topics = environment.parse_setting("notification_arns", values.parse_words)
    if topics and set(topics) != set(stack.options.get("NotificationARNs", ())):
        yield "the SNS topics"


def _select_differing(parameters: Mapping[str, str], overrides: Mapping[str, str]) -> dict[str, str]:
    """Return those of the stack's parameters that ``overrides`` sets to another value."""
    return {
        name: parameters[name] for name, value in overrides.items() if parameters.get(name, value) != value
    }


def _format_values(parameters: Mapping[str, str]) -> str:
    """Return the parameters as assignments. One that can hold a secret is only named."""
    shown = [(name, value) for name, value in parameters.items() if name not in SECRET_PARAMETERS]
    hidden = [f"another {name}" for name in parameters if name in SECRET_PARAMETERS]
    return ", and ".join(filter(None, [format_command(*format_assignments(shown)), *hidden]))
