"""Print text literally, because keys, names and error messages can look like rich's markup or emoji codes.

The console writes control sequences of its own, so it finishes each text before it renders it.
"""

from __future__ import annotations

from typing import Any

from rich.console import Console, RenderableType
from rich.status import Status
from rich.text import Text

from etcd_resize_cli.terminal.output import escape_output, finish_text
from etcd_resize_cli.terminal.screen import get_terminal_width, wrap_text

SPINNER_COLUMNS = 2


class _LiteralStatus(Status):
    """A spinner that shows its text literally. rich's spinner parses markup regardless of the console's settings."""

    def update(self, status: RenderableType | None = None, **options: Any) -> None:
        if isinstance(status, str):
            text = finish_text(escape_output(status), None, stderr=self.console.stderr)
            # rich would cut a long text off at the edge of the terminal.
            status = Text(wrap_text(text, self.console.width - SPINNER_COLUMNS))
        super().update(status, **options)


class _LiteralConsole(Console):
    """A console that finishes each text, and whose spinners show their text literally."""

    def render_str(self, text: str, **options: Any) -> Text:
        text = escape_output(text)  # The console never prints verbatim output.
        text = finish_text(text, get_terminal_width(self.file), stderr=self.stderr)
        return super().render_str(text, **options)

    def status(self, status: RenderableType, **options: Any) -> Status:
        spinner = _LiteralStatus("", console=self, **options)
        spinner.update(status)
        return spinner


def create_console(*, stderr: bool = False, quiet: bool = False) -> Console:
    """Create a console that prints text without markup, emoji, control characters or line breaks of its own."""
    return _LiteralConsole(
        stderr=stderr, quiet=quiet, soft_wrap=True, markup=False, emoji=False, highlight=False
    )
