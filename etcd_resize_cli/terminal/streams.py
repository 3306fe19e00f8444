"""Filter what the command writes to standard output and standard error."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import Any, TextIO

from etcd_resize.model.formats.text import escape_text
from etcd_resize_cli.terminal.screen import get_terminal_width, wrap_text


class FilteredStream:
    """A text stream that changes each written text, and otherwise behaves like the stream that it wraps."""

    def __init__(self, stream: TextIO, rewrite: Callable[[str], str]) -> None:
        self.stream = stream
        self.rewrite = rewrite

    def write(self, text: str) -> int:
        """Write the changed text, and report the original one as written."""
        self.stream.write(self.rewrite(text))
        return len(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.stream, name)


@contextmanager
def filter_output(rewrite: Callable[[str], str], *, includes_stdout: bool = True) -> Iterator[None]:
    """Pass each text through ``rewrite`` before it is written, during the ``with`` block."""
    stdout: Any = FilteredStream(sys.stdout, rewrite) if includes_stdout else sys.stdout
    stderr: Any = FilteredStream(sys.stderr, rewrite)
    with redirect_stdout(stdout), redirect_stderr(stderr):
        yield


@contextmanager
def wrap_output(*, includes_stdout: bool) -> Iterator[None]:
    """Break long lines between words during the ``with`` block, in each stream that writes to a terminal."""

    def wrap_stream(stream: TextIO) -> Any:
        if get_terminal_width(stream) is None:
            return stream
        return FilteredStream(stream, lambda text: wrap_text(text, get_terminal_width(stream)))

    with (
        redirect_stdout(wrap_stream(sys.stdout) if includes_stdout else sys.stdout),
        redirect_stderr(wrap_stream(sys.stderr)),
    ):
        yield


def escape_output(text: str) -> str:
    """Escape all unprintable characters except line feeds and tabs.

    Almost any message can contain text from etcd or from an instance, so this applies to the output as a whole.
    """
    return escape_text(text, keep="\n\t")
