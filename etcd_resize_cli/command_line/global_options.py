"""Define the options that every subcommand accepts. This module does no I/O."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from pathlib import Path

from etcd_resize.model.formats.text import format_command

DEFAULT_STACK_NAME = "etcd"
GLOBAL_OPTION_NAMES = ("--stack", "--stack-name", "--region", "--profile", "--config-env", "--config-file")

Baseline = dict[tuple[str, str], dict[str, str]]
"""The parameters and tags in a samconfig file, by the names of their environment and their setting."""


def is_global_option(word: str) -> bool:
    """Return whether a word is a global option, with or without ``=VALUE``."""
    return word.partition("=")[0] in GLOBAL_OPTION_NAMES


@dataclass(frozen=True)
class GlobalOptions:
    """The options that select a stack. None stands for an omitted option if that differs from an empty value."""

    stack: str | None = None
    region: str = ""
    profile: str = ""
    config_env: str | None = None
    config_file: Path | None = None
    baseline: Baseline | None = field(default=None, compare=False, repr=False)
    """The values that the samconfig file had when the run began, and those that the run has saved there since."""

    @property
    def chooses_environment(self) -> bool:
        """Return whether the options choose an environment of a samconfig file."""
        return self.config_env is not None or self.config_file is not None

    @property
    def target(self) -> dict[str, str]:
        """Return the stack, the region and the profile by the names of their options, as far as they are set."""
        values = {"stack": self.stack, "region": self.region, "profile": self.profile}
        return {name: value for name, value in values.items() if value}

    def format_target(self) -> str:
        """Return the options ``--stack``, ``--region`` and ``--profile``, for use in a suggested command."""
        return format_command(*(word for name, value in self.target.items() for word in (f"--{name}", value)))

    def format_restore_target(self, region: str) -> str:
        """Return the options of a suggested ``restore``, which has the stack and the region in place of an environment.

        An environment would add its own parameters to those of the deleted stack.
        """
        options = replace(self, region=region) if self.chooses_environment else self
        return options.format_target()
