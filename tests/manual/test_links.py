"""Check that each link to the manual leads to a section, whether it is on a page or in the product."""

from __future__ import annotations

import posixpath
import re
from collections import Counter
from pathlib import Path

from etcd_resize_cli.manual.topics import load_manual
from playground.host.tools import ROOT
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
    """Return whether a link leads to a file, or to a heading of a page."""
    if page.suffix != ".md" or not page.exists():
        return page.exists()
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
    links = {
        link for source in sources for link in DOC_PATH_PATTERN.findall(source.read_text(encoding="utf-8"))
    }
    assert len(links) > 8
    assert [link for link in links if not is_valid_link_target(ROOT / link[0], link[1])] == []


def test_index_links_to_each_page() -> None:
    targets = MARKDOWN_LINK_PATTERN.findall(MANUAL.pages["docs/README.md"])
    linked = {posixpath.normpath(f"docs/{target}") for target, _ in targets}
    assert {page for page in MANUAL.pages if page.startswith("docs/")} - linked == {"docs/README.md"}


def test_table_of_ports_lists_those_that_the_template_opens() -> None:
    opened = re.findall(r"(?:From|To)Port: (\d+)", (ROOT / "template.yaml").read_text(encoding="utf-8"))
    assert {*re.findall(r"(?m)^\| (\d+) \|", MANUAL.pages["docs/reference/security.md"])} == {*opened}
