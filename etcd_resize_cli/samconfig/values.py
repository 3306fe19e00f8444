"""Parse and format the values of ``parameter_overrides`` and ``tags`` as sam does. This module does no I/O.

sam skips the text that it does not understand. The functions here raise ValueError for such text instead, so every
value that they accept means the same to sam.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress

_OVERRIDE_PATTERN = re.compile(
    r"""\s*[ ](?P<name>[A-Za-z0-9]+)=
    (?P<value>"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|(?P<unquoted>(?:\\.|[^ "\\])+))""",
    re.VERBOSE,
)
"""One ``Name=Value``. Only a space separates it from the previous one, and a line break does not."""
_LONG_FORM_PATTERN = re.compile(r"ParameterKey=\S+,ParameterValue=")
_TAG_PATTERN = re.compile(r"""([^\s="'\\]+)=("[^="'\\\t\r\n]*"|[^\s="'\\]*)(?: +|\Z)""")
"""One of several tags in a string."""


def parse_overrides(setting: object) -> dict[str, str]:
    """Return the stack parameters in the value of ``parameter_overrides``. A later value replaces an earlier one."""
    return {name: value for text in _list_strings(setting) for name, value in _parse_override_string(text)}


def format_overrides(parameters: Mapping[str, str]) -> list[str]:
    """Return the items of a ``parameter_overrides`` list that sets these parameters.

    A parameter is omitted if sam has no notation for its value. ``sam deploy`` then keeps the stack's value.
    """
    return [item for name, value in parameters.items() if (item := _format_override(name, value))]


def parse_tags(setting: object) -> dict[str, str]:
    """Return the stack tags in the value of ``tags``."""
    tags = {}
    for text in _list_strings(setting):
        if text.count("=") == 1:
            name, _, value = text.partition("=")
            tags[_unquote(name)] = _unquote(value)
        elif text and not _TAG_PATTERN.sub("", text):
            tags |= {name: _unquote(value) for name, value in _TAG_PATTERN.findall(text)}
        else:
            raise ValueError(f"{text!r} is ambiguous: write a list in which each item has exactly one =")
    return tags


def parse_words(setting: object) -> list[str]:
    """Return the items of a setting like ``notification_arns``, which can also be separated by spaces."""
    return " ".join(_list_strings(setting)).split()


def _list_strings(setting: object) -> list[str]:
    """Return the strings in a setting that is absent, a string, or a list. YAML's aliases can nest the lists."""
    return [] if setting == "" else [*_flatten(setting)]


def _flatten(setting: object) -> Iterator[str]:
    if isinstance(setting, str):
        yield setting
    elif isinstance(setting, list):
        for item in setting:
            yield from _flatten(item)
    elif setting is not None:
        found = "a mapping" if isinstance(setting, Mapping) else repr(setting)
        raise ValueError(f'{found} is not supported: write a list of strings, like ["Name=Value"]')


def _parse_override_string(text: str) -> Iterator[tuple[str, str]]:
    """Yield the name and the value of each parameter in a string like ``A=1 B="two words"``."""
    if text.startswith("file://"):
        raise ValueError(f"{text} is not supported: list the parameters here, as Name=Value")
    if _LONG_FORM_PATTERN.search(text):
        raise ValueError("the form ParameterKey=…,ParameterValue=… is not supported: write Name=Value")
    rest, name = f" {text.strip()}", ""
    while match := _OVERRIDE_PATTERN.match(rest):
        rest, name = rest[match.end() :], match["name"]
        if re.search(r"[\t\r\n]", match["unquoted"] or ""):
            raise ValueError(
                f"sam would take the line break or tab after {name} for a part of its value: write a list"
            )
        yield name, _unquote(match["value"])
    if empty := re.match(r"\s+(\w+)=(?:\s|$)", rest):
        raise ValueError(f'sam would ignore {empty[1]}=, which has no value: write {empty[1]}=""')
    if rest and name:
        raise ValueError(
            f"sam would ignore {rest.strip()!r} after {name}: separate parameters with a space, and put a value with"
            f' spaces in quotes, like {name}="a b"'
        )
    if rest:
        raise ValueError(f"{text!r} does not have the form Name=Value")


def _unquote(value: str) -> str:
    if value.startswith(('"', "'")) and value.endswith(value[0]):
        value = value[1:-1]
    for character in " \"'":
        value = value.replace(f"\\{character}", character)
    return value


def _format_override(name: str, value: str) -> str:
    """Return the simplest notation from which sam reads this value, or an empty string if there is none."""
    escaped = value.replace('"', '\\"')
    for item in (f"{name}={value}", f'{name}="{escaped}"'):
        with suppress(ValueError):
            if parse_overrides(item) == {name: value}:
                return item
    return ""
