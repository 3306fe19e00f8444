"""Keep messages from advising a command that would refuse the stack because of its template.

The advice comes from many modules, and from the Lambda functions, which do not know whose template a
stack has. Such a command is therefore marked when a message is finished, and a note at the end says what to do instead.
"""

from __future__ import annotations

import argparse
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

import yaml

from etcd_resize.model.aws.stack_status import StackStatus
from etcd_resize_cli.cloud.cloudformation import releases, stacks
from etcd_resize_cli.cloud.cloudformation.stack_kinds import StackKind
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.command_line.follow_up import list_literal_patterns
from etcd_resize_cli.diagnosis.template_replacement import find_replacement_obstacle
from etcd_resize_cli.manual.topics import format_reading_hints
from etcd_resize_cli.subcommands.catalog import SUBCOMMANDS
from etcd_resize_cli.subcommands.inputs import list_argument_texts
from etcd_resize_cli.terminal.output import configure_output, print_to_stderr

MARK = "[unavailable]"
"""What replaces the program's name in an advised command, so that the command cannot be copied."""
_STACK_SUBCOMMANDS = "|".join(name for name, spec in SUBCOMMANDS.items() if spec.needs_stack)
_COMMAND_PATTERN = (
    rf"(?<![\w/.-])etcd-resize (?P<options>(?:--\S+ \S+ )*)(?P<subcommand>{_STACK_SUBCOMMANDS})(?![\w-])"
)
_END_OF_COMMAND_PATTERN = re.compile(r"[.,;:] |[\n`]|etcd-resize ")
_STACK_OPTION_PATTERN = re.compile(r"--stack ([\w-]+)")


@contextmanager
def mark_unavailable_advice(account: Account, name: str, arguments: argparse.Namespace) -> Iterator[None]:
    """Mark the advised commands that would refuse the stack during the ``with`` block, and then say why."""
    marker = _CommandMarker(account, name, list_argument_texts(arguments))
    with configure_output(mark_unavailable_commands=marker.mark_commands):
        yield
    marker.print_reason()


class _CommandMarker:
    """The marks in the messages about one stack. ``arguments`` are the texts that the user has typed."""

    def __init__(self, account: Account, name: str, arguments: Iterable[str]) -> None:
        self._account = account
        self._name = name
        self._pattern = re.compile("|".join((*list_literal_patterns(arguments), _COMMAND_PATTERN)))
        self._obstacles: dict[StackStatus, str] = {}
        """Why this command's template must not be deployed, by the status in which that was looked up."""
        self._reason = ""
        self._written: list[str] = []

    def mark_commands(self, text: str) -> str:
        """Return a message in which each command that would refuse the stack is marked."""
        self._written.append(text)
        return self._pattern.sub(self._mark_command, text)

    def print_reason(self) -> None:
        """Print what to do instead of the marked commands, if there were any."""
        if not self._reason:
            return

        is_explained = any(self._reason in text for text in self._written)
        explanation = "for the reason above" if is_explained else f"because {self._reason}"
        note = f"A command with the mark {MARK} would refuse {self._name}, {explanation}"
        print_to_stderr(f"\n{note}", *format_reading_hints(note), sep="\n")

    def _mark_command(self, match: re.Match[str]) -> str:
        subcommand = match["subcommand"]
        if not subcommand:
            return match[0]

        arguments = _END_OF_COMMAND_PATTERN.split(match.string[match.end() :], maxsplit=1)[0]
        named_stacks = _STACK_OPTION_PATTERN.findall(match["options"] + arguments)
        if named_stacks and named_stacks[-1] != self._name:
            return match[0]

        with denials.skip_on_error("check whether the advice suits the stack", yaml.YAMLError):
            if reason := self._find_refusal(subcommand, arguments.split()):
                self._reason = reason
                return f"{MARK} {subcommand}"
        return match[0]

    def _find_refusal(self, subcommand: str, arguments: list[str]) -> str:
        """Return why a subcommand would refuse the stack, or an empty string if no reason is known."""
        identified = stacks.get_identified_stack(self._account, self._name)
        if identified is None or not _may_refuse(identified, subcommand, arguments):
            return ""

        # After a deletion, the advice is about a new stack of the same name.
        current = stacks.describe_stack(self._account, self._name)
        if current is None or current.id != identified.id or current.status == StackStatus.DELETE_IN_PROGRESS:
            return ""

        if identified.kind.is_foreign:
            return stacks.describe_foreign_stack(identified)
        if identified.needs_previous_command:
            return releases.describe_old_stack(self._name)
        if current.status not in self._obstacles:
            self._obstacles[current.status] = find_replacement_obstacle(self._account, current)
        return self._obstacles[current.status]


def _may_refuse(stack: Stack, subcommand: str, arguments: list[str]) -> bool:
    """Return whether a subcommand refuses a foreign stack, or has to check a stack of the project first."""
    spec = SUBCOMMANDS[subcommand]
    if stack.kind == StackKind.OWN_TEMPLATE:
        needs = spec.own_template
        return needs is None or not needs.are_met(
            stack.outputs, arguments, has_size=stack.parameters.has_size
        )
    if stack.kind.is_foreign:
        return not spec.accepts_any_stack
    return spec.replaces_template
