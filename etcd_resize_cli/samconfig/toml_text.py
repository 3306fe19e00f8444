"""Change a list in the text of a TOML file, and keep the comments and line ends. This module does no I/O."""

from __future__ import annotations

import re
import tomllib
from collections import Counter
from collections.abc import Sequence
from difflib import SequenceMatcher
from typing import Any

import tomlkit
from tomlkit.items import Array, InlineTable, String

from etcd_resize_cli.samconfig.values import UnquotedScalar

_STRING_OR_COMMENT_PATTERN = re.compile(
    r"""
      "{3} (?: \\. | [^\\] )*? "{3,5}   # a multi-line basic string
    | '{3} .*? '{3,5}                   # a multi-line literal string
    | " (?: \\. | [^"\\] )* "           # a basic string
    | ' [^']* '                         # a literal string
    | (?P<comment> \# [^\r\n]* )
    """,
    re.DOTALL | re.VERBOSE,
)


def parse_document(text: str) -> dict[str, Any]:
    """Parse a TOML document, and keep the notation of its floats."""
    return tomllib.loads(text, parse_float=UnquotedScalar)


def count_comments(text: str) -> Counter[str]:
    """Return how often each comment occurs in a valid TOML document. A ``#`` in a string begins no comment."""
    return Counter(comment.rstrip() for comment in _STRING_OR_COMMENT_PATTERN.findall(text) if comment)


def replace_value(text: str, path: Sequence[str], items: list[object]) -> str:
    """Return the document with a list in place of the value at a path of keys. The caller must check the result.

    An existing list keeps the comments of the items that stay. A table with lines of its own is only removed, because a
    list cannot stand in its place.
    """
    document = tomlkit.parse(text)
    if tomlkit.dumps(document) != text:
        raise ValueError("its layout would not be preserved")

    *parents, key = path
    table: Any = document
    parsed_table = parse_document(text)
    for parent in parents:
        table = table[parent]
        parsed_table = parsed_table[parent]

    if isinstance(table[key], Array):
        _update_array(table[key], parsed_table[key], items)
    elif isinstance(table[key], String | InlineTable):
        table[key] = create_array(items)
    else:
        del table[key]
        return _restore_trailing_comments(text, tomlkit.dumps(document))
    return tomlkit.dumps(document)


def create_array(items: Sequence[object]) -> Array:
    """Return a TOML list. If there are several items, each has its own line."""
    array = tomlkit.array()
    array.extend(items)
    return array.multiline(len(items) > 1)


def restore_line_ends(original: str, edited: str) -> str:
    """Return ``edited``, which has only LF, with the line ends of ``original``. A new line ends like the one above."""
    old_lines = original.split("\n")
    new_lines = edited.split("\n")
    matcher = SequenceMatcher(
        None, [line.removesuffix("\r") for line in old_lines], new_lines, autojunk=False
    )
    has_return = [line.endswith("\r") for line in old_lines[:-1]] or [False]

    lines = []
    for operation, old_start, old_end, new_start, new_end in matcher.get_opcodes():
        for offset, line in enumerate(new_lines[new_start:new_end]):
            index = max(old_start - 1, 0) if operation == "insert" else min(old_start + offset, old_end - 1)
            lines.append(f"{line}\r" if has_return[min(index, len(has_return) - 1)] else line)

    return "\n".join(lines).removesuffix("\r")


def _update_array(array: Array, old_items: list[object], new_items: list[object]) -> None:
    """Change only those items of a list that differ, so that each comment stays beside its item."""
    old_items = list(old_items)
    for index in reversed(range(len(old_items))):
        if len(old_items) > len(new_items) and old_items[index] not in new_items:
            del array[index]
            del old_items[index]

    added_count = len(new_items) - len(old_items)

    # The items behind an insertion only move.
    position = len(old_items)
    while position and old_items[position - 1] == new_items[position - 1 + added_count]:
        position -= 1

    for index in range(position):
        if old_items[index] != new_items[index]:
            array[index] = new_items[index]

    for index in range(position, position + added_count):
        array.insert(index, new_items[index])

    # Beside a comment, tomlkit can omit a comma or put an item into the comment. A new layout keeps the comments.
    if not _has_items(array.as_string(), new_items):
        array.multiline(multiline=True)


def _has_items(notation: str, items: list[object]) -> bool:
    """Return whether a text is a valid list with these items."""
    try:
        return parse_document(f"items = {notation}") == {"items": items}
    except tomllib.TOMLDecodeError:
        return False


def _restore_trailing_comments(original: str, edited: str) -> str:
    """Return ``edited`` with the comments that followed a removed table. tomlkit takes them for a part of it."""
    old_lines = original.splitlines(keepends=True)
    new_lines = edited.splitlines(keepends=True)
    matcher = SequenceMatcher(None, old_lines, new_lines, autojunk=False)

    lines = []
    for operation, old_start, old_end, new_start, new_end in matcher.get_opcodes():
        lines += new_lines[new_start:new_end]
        if operation == "equal":
            continue

        start = old_end
        while start > old_start and old_lines[start - 1].strip()[:1] in {"", "#"}:
            start -= 1
        lines += old_lines[start:old_end]

    return "".join(lines)
