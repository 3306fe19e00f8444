"""Rebuild the user's command line, so that an error message can offer a corrected one to copy."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from etcd_resize.model.formats.text import format_command
from etcd_resize_cli.command_line.assignments import format_assignments, split_words
from etcd_resize_cli.command_line.global_options import GlobalOptions

_MEMBER_NAME_PATTERN = re.compile(r"[A-Za-z][A-Za-z0-9-]*-[1-7]")


@dataclass(frozen=True)
class CommandLine:
    """The command line of a subcommand that changes a stack."""

    subcommand: str
    operands: tuple[str, ...]
    """The positional arguments that precede the ``words``, such as a snapshot."""
    words: tuple[str, ...]
    """The ``NAME=VALUE`` parameters, and the members that ``replace`` names."""
    options: tuple[str, ...]
    """The options and their values, except for the stack, the region and the profile."""
    global_options: GlobalOptions

    def format_with_parameters(self, overrides: Mapping[str, str]) -> str:
        """Format a ``deploy`` or ``restore`` command with these stack parameters added or changed."""
        unchanged = [(name, value) for name, value in split_words(self.words)[0] if name not in overrides]
        return self._format_with(*format_assignments([*unchanged, *overrides.items()]), *self.options)

    def split_parameters_and_members(self) -> tuple[list[str], list[str]]:
        """Return the ``NAME=VALUE`` arguments of a ``replace`` command, and the members that it names."""
        pairs, members = split_words(
            self.words, lambda word: "--all" not in self.options and _MEMBER_NAME_PATTERN.fullmatch(word)
        )
        return format_assignments(pairs), members

    def format_with_members(self, members: Sequence[str]) -> str:
        """Format a ``replace`` command so that it replaces only these members."""
        parameters, _ = self.split_parameters_and_members()
        return self._format_with(*members, *parameters, *(word for word in self.options if word != "--all"))

    def _format_with(self, *arguments: str) -> str:
        command = format_command("etcd-resize", self.subcommand, *self.operands, *arguments)
        return " ".join(filter(None, (command, self.global_options.format_target())))
