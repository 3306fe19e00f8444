"""Make each command that a message advises address the stack, region and profile that the user has chosen.

The advice comes from many modules, and from the Lambda functions of all releases, which do not know the user's
options. The options are therefore added when a message is written.
"""

from __future__ import annotations

import re
import sys
from argparse import Namespace
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from functools import partial
from typing import Any, TextIO

from etcd_resize_cli.errors import format_global_options

OFFLINE_SUBCOMMANDS = {"help", "user-data"}
_AWS_COMMAND_PATTERN = r"(?:cloudformation|ec2|freetier|iam|route53|s3|s3api|secretsmanager|ssm) [a-z]"
"""The words after ``aws`` in a command that calls a service."""
_QUOTED_VALUE_PATTERN = r"""'\w+=(?:'"'"'|[^'])*'|(?:"\w+=|= ")(?:\\.|[^"\\\n])*\""""
"""A parameter's value, as the command quotes it for a shell, a samconfig file or Terraform."""


def add_global_options(text: str, arguments: Namespace, subcommands: Collection[str]) -> str:
    """Insert the user's global options into each ``etcd-resize`` and ``aws`` command of a message that lacks them.

    They go before the subcommand, so that an option which the message itself adds takes precedence. A command
    in ``$(…)`` stays as it is, because it belongs to a script for another machine. So does a command in the value of
    a parameter, such as ``BaseUserData``.
    """
    names = "|".join(sorted({*subcommands} - OFFLINE_SUBCOMMANDS))
    text = _insert_options(text, "etcd-resize", rf"(?:{names})(?![\w-])", format_global_options(arguments))
    aws_options = format_global_options(Namespace(**{**vars(arguments), "stack": ""}))
    return _insert_options(text, "aws", _AWS_COMMAND_PATTERN, aws_options)


def _insert_options(text: str, program: str, next_words: str, options: str) -> str:
    if not options:
        return text
    ends_with_options = rf"(?:(?! && ).)* {re.escape(options)}(?:$| && )"
    command = rf"(?<![\w/.-])(?<!\$\(){program} (?={next_words})(?!{ends_with_options})"
    return re.sub(
        f"(?P<value>{_QUOTED_VALUE_PATTERN})|{command}",
        lambda match: match["value"] or f"{match[0]}{options} ",
        text,
        flags=re.MULTILINE,
    )


@contextmanager
def complete_advised_commands(
    arguments: Namespace, subcommands: Collection[str], *, is_stdout_data: bool
) -> Iterator[None]:
    """Apply ``add_global_options`` to standard error, and to standard output unless that carries data."""
    rewrite = partial(add_global_options, arguments=arguments, subcommands=subcommands)
    stdout: Any = sys.stdout if is_stdout_data else _RewritingStream(sys.stdout, rewrite)
    stderr: Any = _RewritingStream(sys.stderr, rewrite)
    with redirect_stdout(stdout), redirect_stderr(stderr):
        yield


class _RewritingStream:
    """A text stream that changes each written text, and otherwise behaves like the stream that it wraps."""

    def __init__(self, stream: TextIO, rewrite: Callable[[str], str]) -> None:
        self._stream, self._rewrite = stream, rewrite

    def write(self, text: str) -> int:
        self._stream.write(self._rewrite(text))
        return len(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)
