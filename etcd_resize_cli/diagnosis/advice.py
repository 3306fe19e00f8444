"""Look up the remedy for an AWS error message in the table of docs/errors.md. This module does no I/O."""

from __future__ import annotations

import posixpath
import re

from etcd_resize.errors import Problem

_TABLE_ROW_PATTERN = re.compile(r"^\| (`.+?`) \| (.+) \|$", re.MULTILINE)
_MARKDOWN_LINK_PATTERN = re.compile(r"\[([^]]+)\]\(([^)#]*)(?:#[^)]*)?\)")
_BOLD_COMMAND_PATTERN = re.compile(r"\*\*`([^`]+)`\*\*")
"""A command in bold type, which ``etcd-resize status`` suggests before any other command."""


def look_up_remedy(message: str, errors_page: str) -> Problem:
    """Return an error message as a problem, with the remedy from the table row whose matching text is longest.

    In a row, … matches any text. The remedy is empty if no row matches.
    """
    line = " ".join(message.split())
    matches = (
        (pattern, remedy)
        for messages, remedy in _TABLE_ROW_PATTERN.findall(errors_page)
        for pattern in re.findall(r"`([^`]+)`", messages)
        if re.search(".*".join(re.escape(part.strip()) for part in pattern.split("…")), line)
    )
    _, remedy = max(matches, key=lambda match: len(match[0]), default=("", ""))
    plain_remedy = (
        _MARKDOWN_LINK_PATTERN.sub(_format_link_as_text, remedy)
        .replace("**", "")
        .replace("`", "")
        .replace(r"\|", "|")
    )
    return Problem("stack", message, plain_remedy, "".join(_BOLD_COMMAND_PATTERN.findall(remedy)[:1]))


def _format_link_as_text(link: re.Match[str]) -> str:
    """Format a Markdown link as its label, followed by its target in parentheses."""
    label, target = link.groups()
    path = target if "://" in target else posixpath.normpath(f"docs/{target}")
    return f"{label} ({path})" if target else str(label)
