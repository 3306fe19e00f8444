"""Rebuild the user's command line, so that an error message can offer a corrected one to copy."""

from __future__ import annotations

import re
from argparse import Namespace
from collections.abc import Iterator, Mapping, Sequence

from etcd_resize.model.text import format_command
from etcd_resize_cli.assignments import format_assignments, split_words
from etcd_resize_cli.errors import format_global_options

NON_OPTION_ATTRIBUTES = {"command", "snapshot", "words", "stack", "region", "profile"}
"""The attributes of the parsed arguments that are positional, or that ``format_global_options`` formats."""
_MEMBER_NAME_PATTERN = re.compile(r"[A-Za-z][A-Za-z0-9-]*-[1-7]")


def format_command_with_parameters(arguments: Namespace, overrides: Mapping[str, str]) -> str:
    """Format the user's ``deploy`` or ``restore`` command with these stack parameters added or changed."""
    unchanged = [(name, value) for name, value in split_words(arguments.words)[0] if name not in overrides]
    return _format_command(arguments, format_assignments([*unchanged, *overrides.items()]))


def split_replace_arguments(arguments: Namespace) -> tuple[list[str], list[str]]:
    """Return the ``NAME=VALUE`` arguments of the user's ``replace`` command, and the members that it names."""
    pairs, members = split_words(
        arguments.words, lambda word: not arguments.all and _MEMBER_NAME_PATTERN.fullmatch(word)
    )
    return format_assignments(pairs), members


def format_replace_command_for_members(arguments: Namespace, members: Sequence[str]) -> str:
    """Format the user's ``replace`` command so that it replaces only these members."""
    parameters, _ = split_replace_arguments(arguments)
    return _format_command(Namespace(**{**vars(arguments), "all": False}), [*members, *parameters])


def _format_command(arguments: Namespace, words: Sequence[str]) -> str:
    snapshot = [arguments.snapshot] if "snapshot" in arguments else []
    command = format_command(arguments.command, *snapshot, *words, *_format_options(arguments))
    return " ".join(filter(None, ("etcd-resize", command, format_global_options(arguments))))


def _format_options(arguments: Namespace) -> Iterator[str]:
    for name, value in vars(arguments).items():
        if name in NON_OPTION_ATTRIBUTES or not value:
            continue
        for item in value if isinstance(value, list) else [value]:
            option = f"--{name.replace('_', '-')}"
            text = "=".join(item) if isinstance(item, tuple) else str(item)
            if item is True:
                yield option
            else:  # argparse would take a separate word that starts with a hyphen for another option.
                yield from [f"{option}={text}"] if text.startswith("-") else [option, text]
