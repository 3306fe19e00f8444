"""Define the subcommand ``etcd-resize help``."""

from __future__ import annotations

import argparse
import sys

from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.manual.topics import load_manual
from etcd_resize_cli.terminal.pager import page_text
from etcd_resize_cli.terminal.screen import get_terminal_width, wrap_text

TERMINAL_LINK_FORMAT = "{label} (`{target}`)"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``etcd-resize help``."""
    parser.add_argument(
        "topic",
        nargs="?",
        metavar="TOPIC",
        help="a page like lost-quorum, or a path that a message has printed (default: list all topics)",
    )


def print_topic(topic: str | None) -> int:
    """Print a page of the manual or the list of topics, and return the exit status.

    Unlike the ``run`` of other subcommands, this takes no account, so it works with a broken AWS configuration.
    """
    try:
        page_text(_format_topic(topic, get_terminal_width(sys.stdout)))
    except CommandError as error:
        print(error, file=sys.stderr)
        return 1
    return 0


def _format_topic(topic: str | None, width: int | None) -> str:
    """Return a page or the list of topics for ``width`` columns. A pipe has no width, and gets Markdown."""
    manual = load_manual()
    if not topic:
        return wrap_text("\n".join(manual.format_topic_list()), width)
    if width is None:
        return manual.format_topic(topic)
    from etcd_resize_cli.manual import page_layout  # noqa: PLC0415 - every command imports this module, and rich is slow

    page = page_layout.render_page(manual.format_topic(topic, TERMINAL_LINK_FORMAT), width)
    # A terminal with a legacy encoding lacks the bullets and the rules, but it can still show the text.
    return page.encode(sys.stdout.encoding, "replace").decode(sys.stdout.encoding)
