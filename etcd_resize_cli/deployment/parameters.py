"""Parse and validate the stack parameters on the command line. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from difflib import get_close_matches

from etcd_resize_cli.errors import CommandError

QUOTE_CHARACTERS = "\"'\u201c\u201d\u201e\u2018\u2019"
"""The quotation marks that users may accidentally copy along with a value."""


def parse_assignments(assignments: Iterable[str], declared: Mapping[str, str]) -> dict[str, str]:
    """Parse arguments like ``ClusterSize=3`` into a dictionary. Raise one CommandError that lists all mistakes.

    ``declared`` maps the names of the template's parameters to their types.
    """
    values: dict[str, str] = {}
    problems = []
    for assignment in _rejoin_split_lists(assignments):
        name, equals, value = (part.strip() for part in assignment.partition("="))
        if not equals:
            problems.append(f"{assignment!r} has no value: type NAME=VALUE, like ClusterSize=3")
        elif name not in declared:
            problems.append(describe_unknown_name(name, declared))
        elif name in values:
            problems.append(f"{name} is there twice")
        else:
            values[name] = _normalize_value(value, declared[name])
    if problems:
        raise CommandError("; ".join(problems))
    return values


def check_allowed_values(values: Mapping[str, str], allowed: Mapping[str, list[str]]) -> None:
    """Raise CommandError if a value is not among the allowed ones. AWS's own error would not list them."""
    problems = [
        f"{name} must be one of {', '.join(allowed[name])}, and not {value!r}"
        for name, value in values.items()
        if value not in allowed.get(name, [value])
    ]
    if problems:
        raise CommandError("; ".join(problems))


def _rejoin_split_lists(arguments: Iterable[str]) -> list[str]:
    """Rejoin lists like ``SubnetIds=a, b``, which the shell splits at the space if they are not quoted."""
    joined: list[str] = []
    for argument in arguments:
        if joined and "=" not in argument and (joined[-1].endswith(",") or argument.startswith(",")):
            joined[-1] += argument
        else:
            joined.append(argument)
    return joined


def describe_unknown_name(name: str, names: Iterable[str]) -> str:
    """Say that there is no parameter of this name, and suggest one of ``names`` if it is similar."""
    by_lowercase = {name.lower(): name for name in names}
    close_matches = get_close_matches(name.lower(), by_lowercase, n=1)
    suggestion = f": do you mean {by_lowercase[close_matches[0]]}?" if close_matches else ""
    return f"there is no parameter {name}{suggestion}"


def _normalize_value(value: str, parameter_type: str) -> str:
    """Strip quotes and whitespace from a value, and separate the items of a list parameter with commas."""
    value = value.strip().strip(QUOTE_CHARACTERS).strip()
    if not parameter_type.startswith(("List<", "CommaDelimitedList")):
        return value
    return ",".join(part.strip(QUOTE_CHARACTERS) for part in re.split(r"[\s,;]+", value) if part)
