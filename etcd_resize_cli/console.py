"""Print text exactly as it is, because keys, names and error messages can look like rich's markup or emoji codes."""

from __future__ import annotations

from typing import Any

from rich.console import Console, RenderableType
from rich.status import Status
from rich.text import Text


class _LiteralStatus(Status):
    """A spinner that shows its text literally. rich's spinner parses markup regardless of the console's settings."""

    def update(self, status: RenderableType | None = None, **options: Any) -> None:
        super().update(Text(status) if isinstance(status, str) else status, **options)


class _LiteralConsole(Console):
    """A console whose spinners show their text literally."""

    def status(self, status: RenderableType, **options: Any) -> Status:
        spinner = _LiteralStatus("", console=self, **options)
        spinner.update(status)
        return spinner


def create_console(*, stderr: bool = False) -> Console:
    """Create a console that prints text as it is, without markup, emoji or line breaks of its own."""
    return _LiteralConsole(stderr=stderr, soft_wrap=True, markup=False, emoji=False, highlight=False)
