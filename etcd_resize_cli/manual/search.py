"""Search the text of the manual, for words that are not the name of a page.

SQLite's full-text search stems the words, ranks the sections and cuts the excerpts. The index is built in memory for
each search.
"""

from __future__ import annotations

import re
import sqlite3
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import pairwise

from etcd_resize_cli.manual.topics import Manual, get_topic, list_links, split_sections

MAX_LISTED_PAGES = 8
MAX_WORDS = 40
"""How many words of a search count. Ranking a pasted log would take minutes."""
MIN_PREFIX_LENGTH = 4
"""A word of at least this length also matches longer words, as ``cert`` matches ``certificate``."""

_CREATE_INDEX = """
    CREATE VIRTUAL TABLE sections
    USING fts5(
        path UNINDEXED, anchor UNINDEXED, heading, text, link_labels, page_title, name_words,
        tokenize = 'porter unicode61'
    )
"""
# The numbers in bm25() weigh the columns, so that what names a section counts more than its text.
_SELECT_MATCHES = """
    SELECT path, anchor, heading, snippet(sections, 3, '', '', '…', 18)
    FROM sections WHERE sections MATCH ? AND rank MATCH 'bm25(0, 0, 1, 0.2, 2, 2, 1)' ORDER BY rank
"""
_MARKUP_PATTERN = re.compile(r"<!--.*?-->|<a id=.*?</a>|\]\([^)]*\)|```\w*|-{3,}|\*\*|[`[]")
_TABLE_ROW_PATTERN = re.compile(r"^ *\|.*\|$", re.MULTILINE)
_CODE_BLOCK_PATTERN = re.compile(r"```.*?```", re.DOTALL)
_CAMEL_CASE_NAME_PATTERN = re.compile(r"\b(?:[A-Z][a-z]+){2,}\b")
_CAPITALIZED_WORD_PATTERN = re.compile(r"[A-Z][a-z]+")


@dataclass(frozen=True)
class SectionMatch:
    """A section that contains a word of a search."""

    path: str
    anchor: str
    """The anchor of the section, or an empty string for the beginning of the page."""
    heading: str
    excerpt: str


def search_manual(manual: Manual, words: str) -> list[SectionMatch]:
    """Return the best section of each of the best pages that have any of the ``words``, the best first."""
    best_matches: dict[str, SectionMatch] = {}
    for match in _find_sections(manual, words):
        best_matches.setdefault(match.path, match)
        if len(best_matches) == MAX_LISTED_PAGES:
            break

    return list(best_matches.values())


def format_matches(manual: Manual, matches: Sequence[SectionMatch]) -> Iterator[str]:
    """Yield the lines that show the matches, each with the command that prints it."""
    yield "No page has that name. These pages have some of the words, with the best match first:"

    for match in matches:
        topic = get_topic(match.path)
        title = manual.get_title(match.path)
        if match.anchor:
            topic += f"#{match.anchor}"
            title += f": {match.heading}"

        yield f"\n{title}"
        if match.excerpt:
            yield f"  {match.excerpt}"
        yield f"  etcd-resize help {topic}"


def _find_sections(manual: Manual, words: str) -> Iterator[SectionMatch]:
    """Yield the sections that contain any of the ``words``, the best first."""
    query = _build_query(words)
    if not query:
        return

    with closing(sqlite3.connect(":memory:")) as database:
        database.execute(_CREATE_INDEX)
        database.executemany("INSERT INTO sections VALUES (?, ?, ?, ?, ?, ?, ?)", _build_index_rows(manual))
        for row in database.execute(_SELECT_MATCHES, (query,)):
            yield SectionMatch(*row)


def _build_index_rows(manual: Manual) -> Iterator[tuple[str, ...]]:
    """Yield a row for each section of the users' pages.

    The labels of the links to a section are indexed with it, because they name its subject in other words, as "Take
    a backup" does for the page on snapshots.
    """
    labels_by_target: dict[tuple[str, str], set[str]] = defaultdict(set)
    for path, page in manual.user_pages.items():
        labels_by_target[path, ""].add(get_topic(path))
        for label, target in list_links(path, page):
            labels_by_target[target].add(label)

    for path, page in manual.user_pages.items():
        title = manual.get_title(path)
        for section in split_sections(page):
            heading = _strip_markup(section.heading)
            text = _strip_markup(section.text)
            labels = " ".join(sorted(labels_by_target[path, section.anchor]))
            yield path, section.anchor, heading, text, labels, title, _split_names(section.text)


def _split_names(markdown: str) -> str:
    """Return the words in a text's CamelCase names, so that "max request bytes" finds ``MaxRequestBytes``.

    Code blocks are skipped, because a command uses a name without explaining it.
    """
    prose = _CODE_BLOCK_PATTERN.sub("", markdown)
    names = " ".join(_CAMEL_CASE_NAME_PATTERN.findall(prose))
    return " ".join(_CAPITALIZED_WORD_PATTERN.findall(names))


def _build_query(words: str) -> str:
    """Build a query for any of the words, and for each pair of neighbours, so that a phrase counts more.

    Only letters and digits are kept, so no input is an operator. The parts of a word like ``lost-quorum`` must stand
    together, so a mistyped topic or path matches nothing.
    """
    first_words = words.split()[:MAX_WORDS]
    terms = [" ".join(parts) for word in first_words if (parts := re.findall(r"[^\W_]+", word))]
    phrases = [f'"{term}"*' if len(term) >= MIN_PREFIX_LENGTH else f'"{term}"' for term in terms]
    pairs = [f"{first} + {second}" for first, second in pairwise(phrases)]
    return " OR ".join(phrases + pairs)


def _strip_markup(markdown: str) -> str:
    """Return Markdown as one line of plain text, without the targets of its links and the bars of its tables."""
    text = _MARKUP_PATTERN.sub("", markdown)
    text = _TABLE_ROW_PATTERN.sub(_format_table_row, text)
    return " ".join(text.split())


def _format_table_row(row: re.Match[str]) -> str:
    """Return a table's row as a sentence, with semicolons between its cells."""
    cells = [cell.strip().removesuffix(".") for cell in row[0].split("|")]
    sentence = "; ".join(cell for cell in cells if cell)
    return f"{sentence}." if sentence else ""
