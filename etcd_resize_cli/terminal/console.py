"""Print text literally, because keys, names and error messages can look like rich's markup or emoji codes.

The console writes control sequences of its own. It therefore bypasses the filter that escapes the output, and escapes
the text that it is given instead.
"""

from __future__ import annotations

import sys
from contextlib import ExitStack
from typing import IO, Any

from rich.console import Console, RenderableType
from rich.file_proxy import FileProxy
from rich.status import Status
from rich.text import Text

from etcd_resize_cli.terminal.screen import wrap_text
from etcd_resize_cli.terminal.streams import FilteredStream, escape_output, filter_output

SPINNER_COLUMNS = 2


class _LiteralStatus(Status):
    """A spinner that shows its text literally. rich's spinner parses markup regardless of the console's settings."""

    def update(self, status: RenderableType | None = None, **options: Any) -> None:
        if isinstance(status, str):  # rich would cut a long text off at the edge of the terminal.
            status = Text(wrap_text(escape_output(status), self.console.width - SPINNER_COLUMNS))
        super().update(status, **options)

    def start(self) -> None:
        super().start()
        # rich now intercepts print(), and would interpret the control sequences in its text.
        self._output_context = ExitStack()
        self._output_context.enter_context(
            filter_output(escape_output, includes_stdout=isinstance(sys.stdout, FileProxy))
        )

    def stop(self) -> None:
        self._output_context.close()
        super().stop()


class _LiteralConsole(Console):
    """A console that escapes each text, and whose spinners show their text literally."""

    @property  # type: ignore[misc]  # Nothing sets the file.
    def file(self) -> IO[str]:
        stream: Any = sys.stderr if self.stderr else sys.stdout
        while True:
            if isinstance(stream, FileProxy):
                stream = stream.rich_proxied_file
            elif isinstance(stream, FilteredStream) and stream.rewrite is escape_output:
                stream = stream.stream
            else:
                return stream  # type: ignore[no-any-return]

    def render_str(self, text: str, **options: Any) -> Text:
        return super().render_str(escape_output(text), **options)

    def status(self, status: RenderableType, **options: Any) -> Status:
        spinner = _LiteralStatus("", console=self, **options)
        spinner.update(status)
        return spinner


def create_console(*, stderr: bool = False, quiet: bool = False) -> Console:
    """Create a console that prints text without markup, emoji, control characters or line breaks of its own."""
    return _LiteralConsole(
        stderr=stderr, quiet=quiet, soft_wrap=True, markup=False, emoji=False, highlight=False
    )
