"""Define the subcommand ``etcd-resize help``."""

from __future__ import annotations

import os
import signal
import sys

from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.manual.topics import Manual, UnknownTopicError, load_manual
from etcd_resize_cli.terminal.output import print_to_stderr
from etcd_resize_cli.terminal.screen import get_terminal_width, wrap_text

TERMINAL_LINK_FORMAT = "{label} (`{target}`)"


def print_topic(topic: str) -> int:
    """Print a page of the manual, the pages that mention ``topic``, or the list of topics, and return the exit status.

    Unlike the ``run`` of other subcommands, this takes no account, so it works with a broken AWS configuration.
    """
    try:
        _page_text(_format_topic(topic, get_terminal_width(sys.stdout)))
    except CommandError as error:
        print_to_stderr(error)
        return 1
    return 0


def _page_text(text: str) -> None:
    """Show a text in the user's pager. Without a terminal or a pager, print it."""
    import click  # noqa: PLC0415 - every command imports this module

    # less then exits if the text fits, shows its styles, and leaves it on the screen, so that commands can be copied.
    os.environ["LESS"] = f"-FRX {os.environ.get('LESS', '')}"
    if sys.stdout.isatty():  # The user may quit the pager before it has read the whole text.
        signal.signal(signal.SIGPIPE, signal.SIG_IGN)

    try:
        click.echo_via_pager(text, color=True)
    except (OSError, ValueError) as error:
        raise CommandError(f"cannot show the text: {error}. To use no pager, set PAGER=cat") from error


def _format_topic(topic: str, width: int | None) -> str:
    """Return a page, the results of a search, or the list of topics, for ``width`` columns."""
    manual = load_manual()
    if not topic:
        return wrap_text("\n".join(manual.format_topic_list()), width)

    try:
        text = _format_page(manual, topic, width)
    except UnknownTopicError as error:
        text = wrap_text(_format_search(manual, topic, error), width)

    # A terminal with a legacy encoding lacks the bullets and the rules, but it can still show the text.
    return text.encode(sys.stdout.encoding, "replace").decode(sys.stdout.encoding)


def _format_search(manual: Manual, words: str, unknown_topic: UnknownTopicError) -> str:
    """Return the list of the pages that mention ``words``. Raise ``unknown_topic`` if there is none."""
    try:
        from etcd_resize_cli.manual import search  # noqa: PLC0415 - Python can be built without SQLite
    except ImportError as error:
        raise CommandError(f"{unknown_topic}. This Python cannot search their text: {error}") from error

    matches = search.search_manual(manual, words)
    if not matches:
        raise unknown_topic

    return "\n".join(search.format_matches(manual, matches))


def _format_page(manual: Manual, topic: str, width: int | None) -> str:
    """Return a page or a section for ``width`` columns. A pipe has no width, and gets Markdown."""
    if width is None:
        return manual.format_topic(topic)
    from etcd_resize_cli.manual import page_layout  # noqa: PLC0415 - every command imports this module, and rich is slow

    return page_layout.render_page(manual.format_topic(topic, TERMINAL_LINK_FORMAT), width)
