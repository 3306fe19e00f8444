"""Warn if the next deployment from the user's own files would undo a change, and say what to commit."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Self

from etcd_resize.model.replacement import AUTOMATIC_REPLACEMENT_PARAMETER
from etcd_resize.model.text import format_command
from etcd_resize_cli.assignments import format_assignments
from etcd_resize_cli.deployment import hcl
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.global_options import GlobalOptions
from etcd_resize_cli.samconfig import selection
from etcd_resize_cli.samconfig.files import OVERRIDES_KEY, Environment


@dataclass(frozen=True)
class Drift:
    """The change of a stack's parameters that the files of Terraform or sam may not know about."""

    stack: str
    after: Mapping[str, str]
    """All parameters after the change."""
    changed: Mapping[str, str]

    @classmethod
    def from_update(cls, stack: str, before: Mapping[str, str], requested: Mapping[str, str]) -> Self:
        """Compare the ``requested`` parameters with the previous ones, which are empty for a new stack."""
        after = {**before, **requested}
        # Resetting the parameter for automatic replacements replaces no member, so it needs no warning.
        after.pop(AUTOMATIC_REPLACEMENT_PARAMETER, None)
        return cls(stack, after, {name: value for name, value in after.items() if value != before.get(name)})

    def describe_for_terraform(self, request: Mapping[str, Any]) -> Iterator[str]:
        """Yield a warning if Terraform manages the stack, both before and after the change.

        ``request`` holds the other changes, with the same keys as a CreateChangeSet request.
        """
        if (
            self.after.get(hcl.MANAGED_BY_PARAMETER) == hcl.MANAGED_BY_TERRAFORM
            and hcl.MANAGED_BY_PARAMETER not in self.changed
            and (lines := hcl.format_changed_arguments(request, self.changed))
        ):
            yield _format_warning(f"Terraform manages {self.stack}, and its next apply", "set", lines)

    def describe_for_samconfig(self, options: GlobalOptions, region: str) -> Iterator[str]:
        """Yield a warning for each environment of the user's samconfig file that would undo the change.

        The change has been made, so a file that cannot be read causes only a warning, too.
        """
        if not self.changed:
            return
        try:
            for environment in selection.find_environments_of_stack(options, self.stack, region):
                yield from self._describe_for_environment(environment)
        except CommandError as error:
            yield f"Warning: {error}\nCheck that the next sam deploy keeps {_format_values(self.changed)}"

    def _describe_for_environment(self, environment: Environment) -> Iterator[str]:
        """Yield the corrected line of an environment, if it sets a changed parameter to another value.

        Other differences from the stack are only named, because they may be changes that wait for their deployment.
        """
        overrides = environment.parse_overrides()
        differing = {
            name: self.after[name]
            for name, value in overrides.items()
            if self.after.get(name, value) != value
        }
        if not (undone := {name: value for name, value in differing.items() if name in self.changed}):
            return
        yield _format_warning(
            f"{environment.file} also sets {', '.join(undone)}, so the next sam deploy",
            f"commit this line as {environment.describe_location(OVERRIDES_KEY)}",
            [environment.format_overrides_line(overrides | undone)],
        )
        if remaining := {name: value for name, value in differing.items() if name not in undone}:
            yield f"That line still differs from the stack, which has {_format_values(remaining)}"


def _format_warning(deployment: str, instruction: str, lines: Sequence[str]) -> str:
    return "\n".join([f"Warning: {deployment} will undo this change. To keep it, {instruction}:", *lines])


def _format_values(parameters: Mapping[str, str]) -> str:
    return format_command(*format_assignments(parameters.items()))
