"""Split the ``NAME=VALUE`` arguments of all subcommands. This module does no I/O.

The module ``deployment.parameters`` validates them against a template.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from etcd_resize_cli.errors import CommandError


def split_words(
    words: Iterable[str], is_operand: Callable[[str], object] = lambda _: False
) -> tuple[list[tuple[str, str]], list[str]]:
    """Return the name and the value of each assignment, and the remaining words, such as members or a file.

    A list like ``SubnetIds=a, b``, which the shell has split at the space, is joined again. A word for which
    ``is_operand`` returns true is neither an assignment nor an item of such a list. Raise CommandError for an
    assignment without a name.
    """
    pairs: list[tuple[str, str]] = []
    operands: list[str] = []
    follows_assignment = False

    for word in words:
        name, equals, value = word.partition("=")
        continues_list = follows_assignment and (pairs[-1][1].endswith(",") or word.startswith(","))
        follows_assignment = bool(equals or continues_list) and not is_operand(word)

        if not follows_assignment:
            operands.append(word)
        elif equals and not name.strip():
            raise CommandError("type NAME=VALUE without spaces around the =, like ClusterSize=3")
        elif equals:
            pairs.append((name.strip(), value))
        else:
            pairs[-1] = (pairs[-1][0], pairs[-1][1] + word)

    return pairs, operands


def format_assignments(pairs: Iterable[tuple[str, str]]) -> list[str]:
    """Return one word ``NAME=VALUE`` for each pair."""
    return [f"{name}={value}" for name, value in pairs]
