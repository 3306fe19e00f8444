"""Generate docs/reference/commands.md from the command's argument parser: ``make commands``.

commands.md.in has the introduction, a section for each subcommand about which the parser does not say enough, and
the sections that follow the global options. command_examples.py has the examples.
The page does not use argparse's formatter, whose output differs between versions of Python.
"""

# ruff: noqa: SLF001 - argparse has no public way to list the arguments of a parser

from __future__ import annotations

import argparse
import re
from collections.abc import Iterator
from pathlib import Path

from etcd_resize_cli.__main__ import build_parser
from etcd_resize_cli.manual.topics import COMMANDS_PAGE
from etcd_resize_cli.subcommands.parsers import SubcommandParser
from playground.host.tools import ROOT
from scripts.pages.command_examples import EXAMPLES

PAGE_FILE = ROOT / COMMANDS_PAGE
NOTES_FILE = Path(__file__).with_name("commands.md.in")
CLOSING_NOTES_NAME = "after the global options"
"""The name of the part of the notes with which the page ends."""
MIN_WORDS_FOR_LINK = 9
"""A shorter description of an argument is easier to read again than to look up."""


def render_page() -> str:
    """Return the Markdown text of the page. Raise ValueError if the notes describe an unknown subcommand."""
    introduction, *parts = re.split(r"(?m)^@ (.+)\n", NOTES_FILE.read_text(encoding="utf-8"))
    notes = dict(zip(parts[::2], parts[1::2], strict=True))
    root = build_parser()
    global_options = {option for action in root._actions for option in action.option_strings}
    blocks = [introduction, _render_overview(root)]
    subcommands = dict(iter_subcommands(root))
    deploy_options = _render_arguments(
        [action for action in subcommands["deploy"]._actions if {*action.option_strings} - global_options]
    )
    first_uses: dict[str, str] = {}
    for name, parser in subcommands.items():
        arguments = [action for action in parser._actions if global_options.isdisjoint(action.option_strings)]
        heading = f"{'###' if ' ' in name else '##'} {name}"
        items = _render_arguments(arguments)
        if name != "deploy":
            items = items.replace(deploy_options, "- the options of [`deploy`](#deploy)")
        items = _link_repeated_arguments(items, name, first_uses)
        blocks += [heading, parser.description or "", _render_examples(name), items, notes.pop(name, "")]
    blocks += ["## Global options", _render_arguments(root._actions), notes.pop(CLOSING_NOTES_NAME)]
    if notes:
        raise ValueError(f"{NOTES_FILE.name} describes unknown subcommands: {', '.join(notes)}")
    return "\n\n".join(block.strip() for block in blocks if block) + "\n"


def iter_subcommands(parser: argparse.ArgumentParser) -> Iterator[tuple[str, SubcommandParser]]:
    """Yield the name and the parser of each subcommand, followed by its actions, such as ``client add``."""
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for name, subparser in action.choices.items():
                subparser.load_arguments()
                yield name, subparser
                yield from ((f"{name} {word}", nested) for word, nested in iter_subcommands(subparser))


def _render_overview(root: argparse.ArgumentParser) -> str:
    """Return a table that links to the subcommands, grouped as in ``--help``."""
    rows = ["| Task | Commands |", "|---|---|"]
    for group in root._action_groups:
        # The entries of subcommands exist only in the help, and are not arguments of the parser.
        names = [entry.dest for entry in group._group_actions if entry not in root._actions]
        if group.title and names:
            links = ", ".join(f"[`{name}`](#{name})" for name in names)
            rows.append(f"| {group.title.capitalize()} | {links} |")
    return "\n".join(rows)


def _render_examples(subcommand: str) -> str:
    """Return a code block with each example below its purpose, or an empty string if there is no example."""
    examples = [
        f"# {purpose}\n{command}" if purpose else command
        for purpose, command in EXAMPLES.get(subcommand, {}).items()
    ]
    return "```sh\n" + "\n\n".join(examples) + "\n```" if examples else ""


def _render_arguments(actions: list[argparse.Action]) -> str:
    """Return one list item for each argument that ``--help`` shows, with the positional arguments first."""
    return "\n".join(
        f"- `{_format_invocation(action)}`: {(action.help or '') % vars(action)}".removesuffix(": ")
        for action in sorted(actions, key=lambda action: bool(action.option_strings))
        if action.help != argparse.SUPPRESS and not isinstance(action, argparse._SubParsersAction)
    )


def _link_repeated_arguments(items: str, subcommand: str, first_uses: dict[str, str]) -> str:
    """Replace each long description of an argument that an earlier subcommand has, too, with a link to that one.

    ``first_uses`` has the first subcommand of each item, and gains the new items.
    """
    lines = []
    for item in items.splitlines():
        invocation, _, description = item.partition("`: ")
        first = first_uses.setdefault(item, subcommand)
        is_repeated = first != subcommand and len(description.split()) >= MIN_WORDS_FOR_LINK
        lines.append(
            f"{invocation}`: as for [`{first}`](#{first.replace(' ', '-')})" if is_repeated else item
        )
    return "\n".join(lines)


def _format_invocation(action: argparse.Action) -> str:
    """Return an argument as the user writes it, such as ``--wait SECONDS`` or ``[MEMBER ...]``."""
    value = action.metavar or "|".join(action.choices or ()) or action.dest.upper()
    pattern = {0: "", "?": "[{}]", "*": "[{} ...]", "+": "{} ...", None: "{}"}[action.nargs]
    return f"{', '.join(action.option_strings)} {pattern.format(value)}".strip()


if __name__ == "__main__":
    PAGE_FILE.write_text(render_page(), encoding="utf-8")
