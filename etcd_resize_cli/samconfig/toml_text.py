"""Change a value in the text of a TOML file, and keep its comments, quotes and line ends. This module does no I/O."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Mapping, Sequence
from contextlib import suppress
from difflib import SequenceMatcher
from typing import Any

import tomlkit
from tomlkit.exceptions import TOMLKitError
from tomlkit.items import String

from etcd_resize_cli.samconfig.values import UnquotedScalar

_STRING_PATTERN = re.compile(r"""(?P<opening>(?P<quotes>"{3}|'{3})\n?|["'])(?P<body>.*)""", re.DOTALL)
_ESCAPED_CHARACTER_PATTERN = re.compile(r"(?:\\[ \t]*\n\s*)*+(?:\\u.{4}|\\U.{8}|\\.|[^\\])", re.DOTALL)
"""One character of a basic string, with the line continuations before it."""


def parse_document(text: str) -> dict[str, Any]:
    """Parse a TOML document, and keep the notation of its floats."""
    return tomllib.loads(text, parse_float=UnquotedScalar)


def replace_value(text: str, path: Sequence[str], value: object) -> str:
    """Return the document with another value at a path of keys. Raise ValueError if anything else would change.

    A list or a table can gain and change items, but cannot lose any.
    """
    document = tomlkit.parse(text)
    if tomlkit.dumps(document) != text:
        raise ValueError("its layout would not be preserved")

    expected = parse_document(text)
    table: Any = document
    expected_table = expected
    for key in path[:-1]:
        table = table[key]
        expected_table = expected_table[key]

    _update_item(table, path[-1], expected_table[path[-1]], value)
    expected_table[path[-1]] = value

    result = tomlkit.dumps(document)
    if parse_document(result) != expected:
        raise ValueError("its layout would not be preserved")
    return result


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


def _update_item(container: Any, key: str | int, old: object, new: object) -> None:
    """Change only those parts of an item that differ between its old and its new value."""
    if old == new:
        return

    item = container[key]
    if isinstance(old, list) and isinstance(new, list):
        for index, old_entry in enumerate(old):
            _update_item(item, index, old_entry, new[index])
        item.extend(new[len(old) :])
    elif isinstance(old, Mapping) and isinstance(new, Mapping):
        for name, new_entry in new.items():
            if name in old:
                _update_item(item, name, old[name], new_entry)
            else:
                item[name] = new_entry
    elif isinstance(item, String) and isinstance(new, str):
        container[key] = _edit_string(item, new)
    else:
        container[key] = new


def _edit_string(item: String, new: str) -> object:
    """Return a string with a new content. It keeps the item's quotes and line breaks, if these can hold it."""
    match = _STRING_PATTERN.fullmatch(item.as_string())
    if match is None:
        return new

    opening = match["opening"]
    closing = match["quotes"] or opening
    body = match["body"].removesuffix(closing)
    is_literal = closing.startswith("'")
    characters = list(body) if is_literal else _ESCAPED_CHARACTER_PATTERN.findall(body)

    old = str(item)
    prefix_length = _count_common_characters(old, new)
    suffix_length = _count_common_characters(old[prefix_length:][::-1], new[prefix_length:][::-1])
    inserted = new[prefix_length : len(new) - suffix_length]
    if not is_literal:
        inserted = json.dumps(inserted, ensure_ascii=False)[1:-1]  # TOML has all the escapes of JSON.

    before = "".join(characters[:prefix_length])
    after = body.removeprefix("".join(characters[: len(old) - suffix_length]))
    with suppress(TOMLKitError):
        edited = tomlkit.value(f"{opening}{before}{inserted}{after}{closing}")
        if edited.unwrap() == new:
            return edited
    return new


def _count_common_characters(first: str, second: str) -> int:
    """Return the length of the prefix that two strings share."""
    pairs = enumerate(zip(first, second, strict=False))
    return next((index for index, (left, right) in pairs if left != right), min(len(first), len(second)))
