"""Relate the user's command line to the environments of a samconfig file.

Only ``--config-env`` and ``--config-file`` let a file change what the command does. Without them, the file of the
current folder can cause a note, but never an error.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from etcd_resize.model.formats.text import format_command
from etcd_resize.model.replacement import AUTOMATIC_REPLACEMENT_PARAMETER
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.samconfig import values
from etcd_resize_cli.samconfig.files import (
    DEFAULT_ENVIRONMENT,
    OVERRIDES_KEY,
    Environment,
    find_default_file,
    read_environments,
)

KEYS_BY_OPTION = {"stack": "stack_name", "region": "region", "profile": "profile"}
"""The setting of a samconfig file that corresponds to each of the command's global options."""


def read_chosen_environment(options: GlobalOptions) -> Environment | None:
    """Return the environment that the command line chooses, or None if it has neither of the two options.

    Raise CommandError if there is no such environment. An empty name is an error, too, because it usually comes from
    an unset variable.
    """
    if not options.chooses_environment:
        return None
    file = options.config_file or find_default_file()
    if file is None:
        raise CommandError(
            "the current folder has no samconfig.toml or samconfig.yaml: name the file with --config-file"
        )
    name = _get_environment_name(options)
    environments = read_environments(file)
    if name not in environments:
        advice = f": set --config-env to one of {', '.join(map(str, environments))}" if environments else ""
        raise CommandError(f"{file} has no environment {name!r}{advice}")
    return environments[name]


def get_environment_location(options: GlobalOptions) -> tuple[Path, str]:
    """Return the file and the name of the environment that sam would use with these options. Neither need exist."""
    file = options.config_file or find_default_file() or "samconfig.toml"
    return Path(file), _get_environment_name(options)


def _get_environment_name(options: GlobalOptions) -> str:
    return DEFAULT_ENVIRONMENT if options.config_env is None else options.config_env


def find_environment(options: GlobalOptions) -> Environment | None:
    """Return the environment that sam would use with these options, or None if it does not exist."""
    file, name = get_environment_location(options)
    return read_environments(file).get(name) if file.exists() else None


def chooses_new_environment(options: GlobalOptions) -> bool:
    """Return whether the command line chooses an environment that does not exist yet."""
    return options.chooses_environment and find_environment(options) is None


def resolve_global_options(options: GlobalOptions, *, needs_stack: bool) -> GlobalOptions:
    """Complete the options with the stack, region and profile of the chosen environment. Options take precedence."""
    if (environment := read_chosen_environment(options)) is None:
        return options

    resolved = replace(
        options,
        stack=options.stack or environment.get_text("stack_name") or options.stack,
        region=options.region or environment.get_text("region"),
        profile=options.profile or environment.get_text("profile"),
    )

    if needs_stack and not resolved.stack:
        raise CommandError(
            f"there is no {environment.describe_location('stack_name')}: add it there, or add --stack."
            " An environment inherits nothing from the environment default"
        )
    return resolved


def describe_origin_of_stack_name(options: GlobalOptions) -> str:
    """Return the option or the setting that names the stack. ``options`` are those that the user has typed."""
    environment = find_environment(options) if options.chooses_environment and not options.stack else None
    return environment.describe_location("stack_name") if environment else "--stack"


def find_environments_of_stack(options: GlobalOptions, stack: str, region: str) -> list[Environment]:
    """Return the environments with which ``sam deploy`` may update this stack. Raise CommandError for a broken file.

    Two profiles can lead to one account. An environment with another profile is therefore ruled out only if there is
    one with the user's profile.
    """
    chosen = read_chosen_environment(options)
    if chosen and (_names_stack(chosen, stack, region) or not chosen.get_text("stack_name")):
        return [chosen]
    environments = read_environments(chosen.file).values() if chosen else _read_default_file()
    candidates = [entry for entry in environments if _names_stack(entry, stack, region)]
    profile = get_profile(options)
    return [entry for entry in candidates if entry.get_text("profile") in {"", profile}] or candidates


def list_notes(options: GlobalOptions, stack: str, region: str) -> list[str]:
    """Return what the user should know about the samconfig file before the command acts on this stack."""
    other_targets = describe_other_targets(options, stack, region)
    return [*filter(None, [other_targets]), *_describe_unsafe_settings(options, stack, region)]


def describe_other_targets(options: GlobalOptions, stack: str, region: str) -> str:
    """Return a note if the user may expect the command to act on another stack, or else an empty string.

    A user who has typed ``--stack`` is told only about a stack of that name in another region or profile.
    """
    if options.chooses_environment:
        return _describe_ignored_region_variable(options)

    try:
        named = [entry for entry in _read_default_file() if entry.get_text("stack_name")]
        others = [
            entry
            for entry in named
            if not _names_stack(entry, stack, region)
            or entry.get_text("profile") not in {"", get_profile(options)}
        ]
        if options.stack is not None:
            is_named = len(others) < len(named)
            others = [entry for entry in others if entry.get_text("stack_name") == stack and not is_named]
        choices = ", ".join(map(_describe_choice, others))
    except CommandError as error:
        return f"Note: {error}. This command acts on the stack {stack}."

    if not others:
        return ""
    return (
        f"Note: this command acts on the stack {stack} in {region}."
        f" {others[0].file} names other stacks: {choices}."
    )


def _describe_unsafe_settings(options: GlobalOptions, stack: str, region: str) -> Iterator[str]:
    """Yield a warning for each setting that makes ``sam deploy`` unsafe for this stack."""
    with suppress(CommandError):  # The note about other targets reports a broken file.
        for environment in find_environments_of_stack(options, stack, region):
            for key, is_disabled in (
                ("disable_rollback", environment.parse_setting("disable_rollback", values.parse_flag)),
                ("on_failure", environment.parse_setting("on_failure", str) == "DO_NOTHING"),
            ):
                if is_disabled:
                    yield (
                        f"Warning: {environment.describe_location(key)} disables the rollback, so a failed sam deploy"
                        " would leave the cluster half changed. Remove that setting."
                    )

            if environment.parse_setting("express", values.parse_flag):
                yield (
                    f"Warning: {environment.describe_location('express')} makes CloudFormation continue before a"
                    " resource is ready, which the stack has not been tested with. Remove that setting."
                )

            if _pins_automatic_parameter(environment):
                yield (
                    f"Warning: {environment.describe_location(OVERRIDES_KEY)} pins {AUTOMATIC_REPLACEMENT_PARAMETER},"
                    " which the stack changes by itself. sam deploy --guided saves every parameter there, by default"
                    " with the template's value. Remove all but ClusterSize and those that you have chosen."
                    " If it has updated an existing stack, parameters such as SnapshotRetentionDays may already have"
                    " been reset: check them with etcd-resize status --parameters, and deploy your values again before"
                    " S3 expires older snapshots."
                )


def _pins_automatic_parameter(environment: Environment) -> bool:
    """Return whether the environment sets the parameter with which the stack replaces members."""
    try:
        return AUTOMATIC_REPLACEMENT_PARAMETER in environment.parse_overrides()
    except CommandError:  # sam skips the text that it cannot parse, and still applies the rest.
        return AUTOMATIC_REPLACEMENT_PARAMETER in environment.parse_setting(OVERRIDES_KEY, str)


def _read_default_file() -> list[Environment]:
    file = find_default_file()
    return list(read_environments(file).values()) if file else []


def _names_stack(environment: Environment, stack: str, region: str) -> bool:
    return environment.get_text("stack_name") == stack and environment.get_text("region") in {"", region}


def get_profile(options: GlobalOptions) -> str:
    """Return the name of the AWS profile that the command uses."""
    return options.profile or os.environ.get("AWS_PROFILE") or "default"


def _describe_choice(environment: Environment) -> str:
    """Return an environment's stack, and the option that selects it."""
    stack, region, profile = map(environment.get_text, KEYS_BY_OPTION.values())
    place = (f" in {region}" if region else "") + (f" with the profile {profile}" if profile else "")
    return f"{stack}{place} (--config-env {format_command(str(environment.name))})"


def _describe_ignored_region_variable(options: GlobalOptions) -> str:
    """Return a note if the region comes from ``AWS_REGION``, which sam ignores, or else an empty string."""
    region = os.environ.get("AWS_REGION")
    if options.region or not region or region == os.environ.get("AWS_DEFAULT_REGION"):
        return ""
    return (
        f"Note: this command uses AWS_REGION={region}, which sam ignores. Set region in the samconfig file."
    )
