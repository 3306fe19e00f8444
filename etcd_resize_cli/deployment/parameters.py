"""Reads the parameters that a user types. PURE."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from difflib import get_close_matches

from etcd_resize_cli.problem import Failed

QUOTES = "\"'\u201c\u201d\u201e\u2018\u2019"
"""Quotes that people copy with a value."""


def read(words: Iterable[str], declared: Mapping[str, str]) -> dict[str, str]:
    """The values by name, from words like ``ClusterSize=3``. ``declared``: the template's parameters with their types.

    Raises Failed with all mistakes.
    """
    values: dict[str, str] = {}
    problems = []
    for word in _whole(words):
        name, equals, value = (part.strip() for part in word.partition("="))
        if not equals:
            problems.append(f"{word!r} has no value: type NAME=VALUE, like ClusterSize=3")
        elif name not in declared:
            problems.append(f"there is no parameter {name}{_nearest(name, declared)}")
        elif name in values:
            problems.append(f"{name} is there twice")
        else:
            values[name] = _clean(value, declared[name])
    if problems:
        raise Failed("; ".join(problems))
    return values


def check(values: Mapping[str, str], allowed: Mapping[str, list[str]]) -> None:
    """Raises Failed if a value is not ``allowed``. AWS would not list the allowed values."""
    problems = [
        f"{name} must be one of {', '.join(allowed[name])}, and not {value!r}"
        for name, value in values.items()
        if value not in allowed.get(name, [value])
    ]
    if problems:
        raise Failed("; ".join(problems))


def _whole(words: Iterable[str]) -> list[str]:
    """Join the two words of ``SubnetIds=a, b``: without quotes, the shell splits it at the space."""
    words_read: list[str] = []
    for word in words:
        if words_read and "=" not in word and (words_read[-1].endswith(",") or word.startswith(",")):
            words_read[-1] += word
        else:
            words_read.append(word)
    return words_read


def _nearest(name: str, names: Iterable[str]) -> str:
    small = {name.lower(): name for name in names}
    near = get_close_matches(name.lower(), small, n=1)
    return f": do you mean {small[near[0]]}?" if near else ""


def _clean(value: str, kind: str) -> str:
    value = value.strip().strip(QUOTES).strip()
    if not kind.startswith(("List<", "CommaDelimitedList")):
        return value
    return ",".join(part.strip(QUOTES) for part in re.split(r"[\s,;]+", value) if part)
