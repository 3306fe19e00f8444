"""Rebuild the user's command line, so that an error message can offer a corrected one to copy."""

from __future__ import annotations

import shlex
from argparse import Namespace
from collections.abc import Iterator, Mapping, Sequence

from etcd_resize_cli.errors import format_global_options

NON_OPTION_ATTRIBUTES = {"command", "snapshot", "words", "stack", "region", "profile"}
"""The attributes of the parsed arguments that are positional, or that ``format_global_options`` formats."""


def format_command_with_parameters(arguments: Namespace, overrides: Mapping[str, str]) -> str:
    """Format the user's ``deploy`` or ``restore`` command with these stack parameters added or changed."""
    unchanged = [word for word in arguments.words if word.partition("=")[0].strip() not in overrides]
    return _format_command(arguments, [*unchanged, *(f"{name}={value}" for name, value in overrides.items())])


def format_replace_command_for_members(arguments: Namespace, members: Sequence[str]) -> str:
    """Format the user's ``replace`` command so that it replaces only these members."""
    parameters = [word for word in arguments.words if "=" in word]
    return _format_command(Namespace(**{**vars(arguments), "all": False}), [*members, *parameters])


def _format_command(arguments: Namespace, words: Sequence[str]) -> str:
    snapshot = [arguments.snapshot] if "snapshot" in arguments else []
    command = shlex.join([arguments.command, *snapshot, *words, *_format_options(arguments)])
    return " ".join(filter(None, ("etcd-resize", command, format_global_options(arguments))))


def _format_options(arguments: Namespace) -> Iterator[str]:
    for name, value in vars(arguments).items():
        if name in NON_OPTION_ATTRIBUTES or not value:
            continue
        for item in value if isinstance(value, list) else [value]:
            yield f"--{name.replace('_', '-')}"
            if item is not True:
                yield "=".join(item) if isinstance(item, tuple) else str(item)
