"""Lay out a page of the manual for a terminal.

rich parses the Markdown, styles its text and draws the tables. Its own layout would break and pad the commands that
users copy from the screen, so this module arranges the lines.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import cast

from markdown_it.token import Token
from rich import box, markdown
from rich.console import Console, ConsoleOptions, RenderableType, RenderResult
from rich.table import Table
from rich.text import Text
from rich.theme import Theme

NO_BREAK_SPACE = "\N{NO-BREAK SPACE}"
BULLET = "• "
CODE_BLOCK_START = "┌───"
CODE_BLOCK_END = "└───"
HEADING_RULES = {"h1": "═", "h2": "─"}
"""The characters that underline the main headings, so that these also stand out in a terminal without styles."""
THEME = Theme(
    {"markdown.code": "cyan", "markdown.code_block": "cyan", "markdown.link": "", "markdown.link_url": "cyan"}
)
"""The styles that replace those of rich, which assume a dark background."""


class _Page(markdown.BlockQuote):
    """The element that collects all blocks of a page, as a block quote collects its own."""

    style_name = "none"

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        return _lay_out_blocks(_list_blocks(self), console, indentation="")


class _PageMarkdown(markdown.Markdown):
    """A Markdown document that is rendered as one ``_Page``, and whose inline code has no breakable spaces."""

    elements = markdown.Markdown.elements | {"page_open": _Page}

    def __init__(self, text: str) -> None:
        # Not every terminal supports hyperlinks, so the address follows the label.
        super().__init__(text, hyperlinks=False)
        for block in self.parsed:
            for token in block.children or ():
                if token.type == "code_inline":
                    token.content = token.content.replace(" ", NO_BREAK_SPACE)
        self.parsed = [Token("page_open", "", 1), *self.parsed, Token("page_close", "", -1)]


def render_page(text: str, width: int) -> str:
    """Return Markdown as styled lines for standard output, which is a terminal of ``width`` columns.

    Code and addresses are never broken. If one is too long, the terminal continues it in the next row, from where it
    is copied as one line.
    """
    # In a dumb terminal, rich ignores the width unless it is also given a height.
    console = Console(width=width, height=sys.maxsize, theme=THEME)
    with console.capture() as capture:
        console.print(_PageMarkdown(text), soft_wrap=True)
    return capture.get().replace(NO_BREAK_SPACE, " ").strip("\n")


def _list_blocks(container: markdown.BlockQuote | markdown.ListItem) -> list[RenderableType]:
    """Return the blocks that an element contains. rich's annotations do not declare its container as iterable."""
    return list(cast("Iterable[RenderableType]", container.elements))


def _lay_out_blocks(
    blocks: Iterable[RenderableType], console: Console, indentation: str, marker: str = ""
) -> RenderResult:
    """Yield the lines of the blocks, with an empty line between them. ``marker`` starts the item of a list."""
    for index, block in enumerate(blocks):
        if index:
            yield Text()
        match block:
            case markdown.Paragraph():
                yield from _wrap_text(block.text, console.width, indentation, "" if index else marker)
            case markdown.Heading():
                lines = list(_wrap_text(Text(block.text.plain, style="bold"), console.width))
                yield from lines
                if rule := HEADING_RULES.get(block.tag):
                    yield Text(rule * max(map(len, lines)))
            case markdown.CodeBlock():
                # The code is not indented even in a list, because spaces would break a here-document or YAML.
                yield Text(CODE_BLOCK_START, style="dim")
                yield Text(block.text.plain.rstrip(), style="markdown.code_block")
                yield Text(CODE_BLOCK_END, style="dim")
            case markdown.ListElement():
                yield from _lay_out_list(block, console, indentation)
            case markdown.TableElement(
                header=markdown.TableHeaderElement(row=markdown.TableRowElement() as row)
            ):
                body = block.body.rows if block.body else []
                headers, *rows = ([cell.content for cell in row.cells] for row in (row, *body))
                yield from _lay_out_table(headers, rows, console, indentation)
            case _:
                yield block


def _lay_out_list(block: markdown.ListElement, console: Console, indentation: str) -> RenderResult:
    """Yield the lines of a list. An item that has several blocks is set apart from the next one."""
    for index, item in enumerate(block.items):
        if index and len(_list_blocks(block.items[index - 1])) > 1:
            yield Text()
        marker = BULLET if block.list_type == "bullet_list_open" else f"{(block.list_start or 0) + index}. "
        yield from _lay_out_blocks(_list_blocks(item), console, indentation + " " * len(marker), marker)


def _lay_out_table(
    headers: Sequence[Text], rows: Sequence[Sequence[Text]], console: Console, indentation: str
) -> RenderResult:
    """Yield a table if each of its rows fits on one line, and otherwise a list with one item for each row."""
    table = Table(box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False)
    for header in headers:
        table.add_column(header)
    for row in rows:
        table.add_row(*row)

    if console.measure(table, options=console.options.update_width(sys.maxsize)).maximum <= console.width:
        yield table
        return

    for index, row in enumerate(rows):
        if index:
            yield Text()
        cells = [(header, cell) for header, cell in zip(headers, row, strict=True) if cell]
        for position, (header, cell) in enumerate(cells):
            label = f"{header}{' ' if header.plain.endswith(('?', '…')) else ': '}" if header else ""
            line = Text.assemble((label, "dim"), cell, style="" if position else "bold")
            yield from _wrap_text(line, console.width, indentation + "  ", "" if position else BULLET)


def _wrap_text(text: Text, width: int, indentation: str = "", marker: str = "") -> Iterator[Text]:
    """Break styled text between words, and indent it. In the first line, ``marker`` ends the indentation."""
    prefix = indentation.removesuffix(" " * len(marker)) + marker
    columns = max(width - len(indentation), 1)
    for line in re.finditer(rf"[^ \n].{{0,{columns - 1}}}(?![^ \n])|[^ \n]+", text.plain):
        yield Text.assemble(prefix, text[line.start() : line.end()], style=text.style)
        prefix = indentation
