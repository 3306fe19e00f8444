"""Record the parameters and tags of a samconfig file when a run begins, so that a save can detect later edits."""

from __future__ import annotations

from contextlib import suppress

from etcd_resize_cli.command_line.global_options import Baseline, GlobalOptions
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.samconfig import selection, values
from etcd_resize_cli.samconfig.files import OVERRIDES_KEY, TAGS_KEY, Environment, read_environments


def read_baseline(options: GlobalOptions, stack: str) -> Baseline:
    """Return the values of the environments that name a stack. A file or a setting that cannot be read has none."""
    file, _ = selection.get_environment_location(options)
    try:
        environments = read_environments(file)
    except CommandError:
        return {}

    return {
        (name, key): list_values(environment, key)
        for name, environment in environments.items()
        if environment.get_setting("stack_name") == stack
        for key in (OVERRIDES_KEY, TAGS_KEY)
    }


def parse_values(environment: Environment, key: str) -> dict[str, str]:
    """Return the values in ``parameter_overrides`` or ``tags``. Raise CommandError if they cannot be parsed."""
    if key == TAGS_KEY:
        return environment.parse_setting(TAGS_KEY, values.parse_tags)
    return environment.parse_overrides()


def list_values(environment: Environment, key: str) -> dict[str, str]:
    """Return the values in ``parameter_overrides`` or ``tags``, or none if they cannot be parsed."""
    with suppress(CommandError):
        return parse_values(environment, key)
    return {}
