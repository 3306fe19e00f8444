"""What to do about an error message of AWS, from the table in docs/errors.md. PURE."""

from __future__ import annotations

import posixpath
import re

from etcd_resize.errors import Problem

_ROW = re.compile(r"^\| (`.+?`) \| (.+) \|$", re.MULTILINE)
_LINK = re.compile(r"\[([^]]+)\]\(([^)#]*)(?:#[^)]*)?\)")
_COMMAND = re.compile(r"\*\*`([^`]+)`\*\*")
"""A command in bold is what ``etcd-resize status`` names first."""


def advice(message: str, page: str) -> Problem:
    """The message, with the remedy in the row that has the most of it. In a row, … stands for any text."""
    line = " ".join(message.split())
    matches = (
        (words, remedy)
        for messages, remedy in _ROW.findall(page)
        for words in re.findall(r"`([^`]+)`", messages)
        if re.search(".*".join(re.escape(part.strip()) for part in words.split("…")), line)
    )
    _, remedy = max(matches, key=lambda match: len(match[0]), default=("", ""))
    plain = _LINK.sub(_named, remedy).replace("**", "").replace("`", "").replace(r"\|", "|")
    return Problem("stack", message, plain, "".join(_COMMAND.findall(remedy)[:1]))


def _named(link: re.Match[str]) -> str:
    """The words of a link, and its target in brackets."""
    words, target = link.groups()
    path = target if "://" in target else posixpath.normpath(f"docs/{target}")
    return f"{words} ({path})" if target else str(words)
