"""Describe the command that the user has run."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_resize_cli.command_line.global_options import GlobalOptions


@dataclass(frozen=True)
class CommandLine:
    """The command line of a subcommand that changes a stack."""

    subcommand: str
    global_options: GlobalOptions
