"""Find the buckets from which the next ``sam deploy`` would restore a snapshot. This module only reads."""

from __future__ import annotations

import os.path
from collections.abc import Iterator

from etcd_resize.model.formats.text import format_name
from etcd_resize_cli.command_line.global_options import GlobalOptions
from etcd_resize_cli.deletion.purge.facts import RESTORE_PARAMETER, ConfiguredSnapshot
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.samconfig import editing, selection
from etcd_resize_cli.samconfig.files import OVERRIDES_KEY, Environment, read_environments


def read_configured_snapshots(options: GlobalOptions) -> tuple[ConfiguredSnapshot, ...]:
    """Return the ``RestoreFrom`` of each environment in the selected samconfig file, whichever stack it deploys."""
    file, _ = selection.get_environment_location(options)
    if not os.path.isfile(file):  # noqa: PTH113 - Path.is_file raises an error in a folder that the user may not read
        return ()

    try:
        return tuple(
            snapshot
            for environment in read_environments(file).values()
            for snapshot in _iter_snapshots(environment)
        )
    except CommandError as error:
        return (ConfiguredSnapshot(error=f"the command {error}"),)


def _iter_snapshots(environment: Environment) -> Iterator[ConfiguredSnapshot]:
    """Yield the environment's snapshot, if it has one. Raise CommandError if its parameters cannot be parsed."""
    value = environment.parse_overrides().get(RESTORE_PARAMETER, "")
    if not value.startswith("s3://"):
        return

    bucket = value.removeprefix("s3://").partition("/")[0]
    location = environment.describe_location(OVERRIDES_KEY)

    included_files = editing.locate_included_parameters(environment.get_setting(OVERRIDES_KEY))
    if path := included_files.get(RESTORE_PARAMETER):
        yield ConfiguredSnapshot(bucket, RESTORE_PARAMETER, f"the file {path}, which {location} includes")
    else:
        yield ConfiguredSnapshot(bucket, format_name(f"{RESTORE_PARAMETER}={value}"), location)
