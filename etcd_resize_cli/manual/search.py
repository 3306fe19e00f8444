"""Search the text of the manual, for a word that is not the name of a page.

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

from etcd_resize_cli.manual.topics import Manual, get_topic, list_links, split_sections

MAX_LISTED_PAGES = 8
MIN_PREFIX_LENGTH = 4
"""A word of at least this length also matches longer words, as ``cert`` matches ``certificate``."""
FURTHER_SECTION_WEIGHT = 0.3
"""How much each section adds to the score of its page, relative to the next better section of that page."""
BACKGROUND_PATHS = ("docs/contributing/", "docs/README.md", "CHANGELOG.md")
"""The pages that mention almost every subject, but do not explain how to use it. They are listed last."""

_CREATE_INDEX = """
    CREATE VIRTUAL TABLE sections
    USING fts5(path UNINDEXED, anchor UNINDEXED, heading, text, link_labels, page_title, tokenize = 'porter unicode61')
"""
# The numbers in bm25() weigh the columns. It returns lower values for better matches.
_SELECT_MATCHES = """
    SELECT path, anchor, heading, snippet(sections, 3, '', '', '…', 18), -bm25(sections, 0, 0, 10, 1, 10, 1) AS score
    FROM sections WHERE sections MATCH ? ORDER BY score DESC
"""
_MARKUP_PATTERN = re.compile(r"<!--.*?-->|<a id=.*?</a>|\]\([^)]*\)|```\w*|\|?-{3,}|\*\*|[`[]")


@dataclass(frozen=True)
class SectionMatch:
    """A section that contains all words of a search."""

    path: str
    anchor: str
    """The anchor of the section, or an empty string for the beginning of the page."""
    heading: str
    excerpt: str
    score: float


def search_manual(manual: Manual, words: str) -> list[SectionMatch]:
    """Return the best section of each page that has a section with all ``words``. The best page comes first."""
    matches_by_page: dict[str, list[SectionMatch]] = defaultdict(list)
    for match in _find_sections(manual, words):
        matches_by_page[match.path].append(match)

    return [matches[0] for matches in sorted(matches_by_page.values(), key=_rank_page)]


def format_matches(manual: Manual, matches: Sequence[SectionMatch]) -> Iterator[str]:
    """Yield the lines that show the best matches, each with the command that prints it."""
    yield "No page has that name. These pages mention it, with the best match first:"

    for match in matches[:MAX_LISTED_PAGES]:
        topic = get_topic(match.path)
        title = manual.get_title(match.path)
        if match.anchor:
            topic += f"#{match.anchor}"
            title += f": {match.heading}"

        yield f"\n{title}"
        if match.excerpt:
            yield f"  {match.excerpt}"
        yield f"  etcd-resize help {topic}"

    if other_matches := matches[MAX_LISTED_PAGES:]:
        yield f"\nFurther topics: {', '.join(get_topic(match.path) for match in other_matches)}"


def _find_sections(manual: Manual, words: str) -> list[SectionMatch]:
    """Return the sections that contain all ``words``, the best first."""
    query = _build_query(words)
    if not query:
        return []

    with closing(sqlite3.connect(":memory:")) as database:
        database.execute(_CREATE_INDEX)
        database.executemany("INSERT INTO sections VALUES (?, ?, ?, ?, ?, ?)", _build_index_rows(manual))
        return [SectionMatch(*row) for row in database.execute(_SELECT_MATCHES, (query,))]


def _build_index_rows(manual: Manual) -> Iterator[tuple[str, ...]]:
    """Yield a row for each section.

    The labels of the links to a section are indexed with it, because they name its subject in other words, as "Take
    a backup" does for the page on snapshots.
    """
    labels_by_target: dict[tuple[str, str], set[str]] = defaultdict(set)
    for path, page in manual.pages.items():
        labels_by_target[path, ""].add(get_topic(path))
        for label, target in list_links(path, page):
            labels_by_target[target].add(label)

    for path, page in manual.pages.items():
        title = manual.get_title(path)
        for section in split_sections(page):
            heading = _strip_markup(section.heading)
            text = _strip_markup(section.text)
            labels = " ".join(sorted(labels_by_target[path, section.anchor]))
            yield path, section.anchor, heading, text, labels, title


def _build_query(words: str) -> str:
    """Build a query that requires each word. Only letters and digits are kept, so no input is an operator."""
    terms = re.findall(r"[^\W_]+", words)
    return " ".join(f'"{term}"*' if len(term) >= MIN_PREFIX_LENGTH else f'"{term}"' for term in terms)


def _rank_page(matches: Sequence[SectionMatch]) -> tuple[bool, float]:
    """Return the sort key of a page, whose ``matches`` are sorted from the best to the worst."""
    is_background = matches[0].path.startswith(BACKGROUND_PATHS)
    score = sum(match.score * FURTHER_SECTION_WEIGHT**index for index, match in enumerate(matches))
    return is_background, -score


def _strip_markup(markdown: str) -> str:
    """Return Markdown as one line of plain text, without the targets of its links."""
    return " ".join(_MARKUP_PATTERN.sub("", markdown).split())
