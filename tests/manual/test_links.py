"""Check that each link to the manual leads to a section, whether it is on a page or in the product."""

from __future__ import annotations

import ast
import posixpath
import re
from collections import Counter
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from etcd_resize_cli.manual.topics import GROUP_TITLES, MERGED_TOPICS, MOVED_LINKS, get_topic, load_manual
from playground.host.tools import ROOT
from scripts.interface import files
from tests.support.checkout import doc_pages

PAGES = [ROOT / page for page in (*doc_pages.DOC_PAGES, "CHANGELOG.md")]
CODE_BLOCK_PATTERN = re.compile(r"^ *```\w*\n.*?^ *```", re.DOTALL | re.MULTILINE)
MARKDOWN_LINK_PATTERN = re.compile(r"\]\(([^)#:\s]*)(?:#([^)]+))?\)")
DOC_PATH_PATTERN = re.compile(r"\b(docs/[\w/-]+\.md)(?:#([\w-]+))?")
MANUAL = load_manual()


def list_heading_anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub generates for the headings of a page, including numbered ones for duplicates."""
    titles = re.findall(
        r"^#+ (.+)$", CODE_BLOCK_PATTERN.sub("", page.read_text(encoding="utf-8")), re.MULTILINE
    )
    counts = Counter(re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in titles)
    return {*counts, *(f"{name}-{number}" for name, count in counts.items() for number in range(1, count))}


def is_valid_link_target(page: Path, anchor: str) -> bool:
    """Return whether a link leads to a file, or to a heading or an HTML anchor of a page."""
    if page.suffix != ".md" or not page.exists():
        return page.exists()
    if f'<a id="{anchor}"></a>' in page.read_text(encoding="utf-8"):
        return True
    return anchor in list_heading_anchors(page) if anchor else bool(list_heading_anchors(page))


def test_each_link_of_a_page_leads_to_a_section() -> None:
    links = [
        (page, *link)
        for page in PAGES
        for link in MARKDOWN_LINK_PATTERN.findall(page.read_text(encoding="utf-8"))
    ]
    assert len(links) > 200
    assert [
        f"{page.name}: {target}#{anchor}"
        for page, target, anchor in links
        if not is_valid_link_target(page.parent / target if target else page, anchor)
    ] == []


def test_each_link_in_a_message_or_a_template_leads_to_a_section() -> None:
    sources = [*ROOT.glob("*.yaml"), *ROOT.glob("functions/**/*.py"), *ROOT.glob("etcd_resize_cli/**/*.py")]
    sources.remove(ROOT / "etcd_resize_cli/manual/topics.py")  # It lists the links of earlier releases.
    links = {
        link for source in sources for link in DOC_PATH_PATTERN.findall(source.read_text(encoding="utf-8"))
    }
    assert len(links) > 8
    assert [link for link in links if not is_valid_link_target(ROOT / link[0], link[1])] == []


def iter_printable_strings(path: str, source: str) -> Iterator[str]:
    """Yield the text of a source file without its comments and docstrings."""
    if path.endswith((".yaml", ".sh", ".awk")):
        yield re.sub(r"(?m)^ *#.*", "", source)
    elif path.endswith(".py") and ".md" in source:
        nodes = [*ast.walk(ast.parse(source))]
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        yield from (
            str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings
        )


@cache
def list_printed_links(archive: Path) -> set[tuple[str, str]]:
    """Return the path and the anchor of each page that the programs and templates of a release can print."""
    release = files.read_archive_files(archive)
    strings = [text for path, source in release.items() for text in iter_printable_strings(path, source)]
    links = {link for text in strings for link in DOC_PATH_PATTERN.findall(text)}
    # The command prints the links in its table of errors as paths without anchors.
    for page in release.keys() & {"docs/errors.md", "docs/reference/errors.md"}:
        if "etcd_resize_cli/__main__.py" in release:
            targets = (target for target, _ in MARKDOWN_LINK_PATTERN.findall(release[page]) if target)
            links |= {(posixpath.normpath(f"{page}/../{target}"), "") for target in targets}
    return links - {("docs/errors.md", "")}  # Releases 0.4 to 0.6 open their own copy of this file.


@pytest.mark.parametrize("archive", files.list_release_archives(), ids=lambda path: path.name)
def test_help_finds_each_section_that_an_earlier_release_names_even_in_a_comment(archive: Path) -> None:
    sources = [
        text
        for path, text in files.read_archive_files(archive).items()
        if path.endswith((".py", ".yaml", ".sh"))
    ]
    links = {link for source in sources for link in DOC_PATH_PATTERN.findall(source)}
    links |= {link for link in list_printed_links(archive) if link[0].endswith(".md")}
    assert links
    for path, anchor in links:
        link = f"{path}#{anchor}" if anchor else path
        new_path, new_anchor = MANUAL.resolve_topic(link)
        assert is_valid_link_target(ROOT / new_path, new_anchor), f"add {link} to MOVED_LINKS"
        assert anchor in {"", new_anchor} or link in MOVED_LINKS


@pytest.mark.parametrize("archive", files.list_release_archives(), ids=lambda path: path.name)
def test_each_printed_link_into_a_folder_of_the_manual_can_be_opened_in_a_clone(archive: Path) -> None:
    links = {link for link in list_printed_links(archive) if posixpath.dirname(link[0]) in GROUP_TITLES}
    links = {
        link for link in links if get_topic(link[0]) not in MERGED_TOPICS
    }  # Only ``help`` follows these.
    assert [link for link in links if not is_valid_link_target(ROOT / link[0], link[1])] == []


def test_help_accepts_each_topic_of_the_last_release() -> None:
    release = files.read_archive_files(files.list_release_archives()[-1])
    topics = {get_topic(path) for path in release if path.endswith(".md")}
    assert "lost-quorum" in topics
    for path, anchor in map(MANUAL.resolve_topic, topics):
        assert is_valid_link_target(ROOT / path, anchor)


def test_each_moved_link_is_one_that_a_release_prints() -> None:
    printed = {link for archive in files.list_release_archives() for link in list_printed_links(archive)}
    assert MOVED_LINKS.keys() - {f"{path}#{anchor}" if anchor else path for path, anchor in printed} == set()


def test_help_prints_no_html_anchor() -> None:
    pages = [page for page, text in MANUAL.pages.items() if '<a id="' in text]
    assert pages
    assert [page for page in pages if "</a>" in MANUAL.format_topic(page)] == []


def test_index_links_to_each_page() -> None:
    targets = MARKDOWN_LINK_PATTERN.findall(MANUAL.pages["docs/README.md"])
    linked = {posixpath.normpath(f"docs/{target}") for target, _ in targets}
    assert {page for page in MANUAL.pages if page.startswith("docs/")} - linked == {"docs/README.md"}


def test_table_of_ports_lists_those_that_the_template_opens() -> None:
    opened = re.findall(r"(?:From|To)Port: (\d+)", (ROOT / "template.yaml").read_text(encoding="utf-8"))
    assert {*re.findall(r"(?m)^\| (\d+) \|", MANUAL.pages["docs/reference/security.md"])} == {*opened}
