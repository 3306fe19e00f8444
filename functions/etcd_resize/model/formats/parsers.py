"""Build the basic parsers for the properties of the custom resources.

A ``Parser`` returns the parsed value of a property, or raises ValueError with a message that continues after the
property's name, such as "must be a number".
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, TypeAlias

from etcd_resize.model.formats.text import describe_refused_character

Parser: TypeAlias = Callable[[Any], Any]


def make_whitespace_stripping_parser(parser: Parser) -> Parser:
    """Wrap a parser so that whitespace is stripped from both ends of a string before it is parsed.

    Values that users paste often have such whitespace.
    """
    return lambda value: parser(value.strip() if isinstance(value, str) else value)


def make_regex_parser(pattern: str, description: str) -> Parser:
    """Build a parser for strings that fully match ``pattern``. ``description`` explains the format in errors."""
    compiled = re.compile(pattern)

    def parse_text(value: Any) -> str:
        if not isinstance(value, str) or not compiled.fullmatch(value):
            character = describe_refused_character(value, pattern) if isinstance(value, str) else ""
            raise ValueError(f"must be {description}" + (f", but it has {character}" if character else ""))
        return value

    return parse_text


def make_integer_parser(low: int, high: int) -> Parser:
    """Build a parser for integers from ``low`` to ``high``, inclusive."""

    def parse_number(value: Any) -> int:
        if not re.fullmatch(r"[0-9]{1,10}", str(value)) or not low <= int(value) <= high:
            raise ValueError(f"must be a whole number from {low} to {high}")
        return int(value)

    return parse_number


def make_choice_parser(*choices: str) -> Parser:
    """Build a parser that accepts only the strings in ``choices``."""

    def parse_choice(value: Any) -> str:
        if value not in choices:
            raise ValueError(f"must be one of {', '.join(choices)}")
        return str(value)

    return parse_choice
