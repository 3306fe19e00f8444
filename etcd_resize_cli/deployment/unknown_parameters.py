"""Warn about the parameters in a samconfig file that sam ignores without a message: unknown and repeated ones."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from etcd_resize.model.formats.text import format_name
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.deployment import parameters, release_template
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.samconfig import selection
from etcd_resize_cli.samconfig.files import OVERRIDES_KEY, Environment
from etcd_resize_cli.terminal.output import print_to_stderr


def warn_about_unknown_parameters(
    options: GlobalOptions, name: str, region: str, stack: Stack | None
) -> None:
    """Print the warnings for each environment that may deploy the stack ``name``, which need not exist."""
    environments = []
    with suppress(CommandError):  # Each command has already reported a file that it cannot read.
        environments = selection.find_environments_of_stack(options, name, region)

    for environment in environments:
        try:
            warnings = list(describe_unknown_parameters(environment, stack))
        except CommandError as error:  # sam also skips a text that is not of the form Name=Value.
            warnings = [f"Warning: {error}"]
        for warning in warnings:
            print_to_stderr(warning)


def describe_unknown_parameters(environment: Environment, stack: Stack | None) -> Iterator[str]:
    """Yield a warning for each unknown or repeated parameter. Raise CommandError if the list cannot be parsed.

    The stack may have an edited template, and the next deployment may bring this release, so both count.
    """
    known = set(stack.parameters) if stack else set()
    unknown = [name for name in environment.parse_overrides() if name not in known]
    has_own_template = stack and stack.kind.is_foreign and stack.parameters
    if unknown and not has_own_template:  # The release's template is slow to parse.
        known |= release_template.get_parameter_types().keys()

    for name in unknown:
        if name not in known:
            reason = parameters.describe_unknown_name(name, known, min_similarity=0)
            yield f"Warning: sam ignores a part of {environment.describe_location(OVERRIDES_KEY)}, because {reason}"

    yield from describe_repeated_parameters(environment)


def describe_repeated_parameters(environment: Environment) -> Iterator[str]:
    """Yield a warning for each parameter that a file lists twice, as it can after a merge."""
    location = environment.describe_location(OVERRIDES_KEY)
    for name in environment.list_repeated_parameters():
        yield f"Warning: {location} lists {format_name(name)} more than once. The last value applies, so keep only one."
