"""The manual stays short, and each link to it leads somewhere: from a page, from the product, and from outside."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

from playground.host.tools import ROOT
from tests.support import pages

PAGES = [ROOT / page for page in (*pages.PAGES, "CHANGELOG.md")]
MOST_WORDS = 20_000
PUBLISHED = Path(__file__).with_name("published_links.txt")
"""Each page of a release, with the anchors that it had. If a section moves, an anchor stays beside a link to it."""
BLOCK = re.compile(r"^ *```\w*\n.*?^ *```", re.DOTALL | re.MULTILINE)
LINK = re.compile(r"\]\(([^)#:\s]*)(?:#([^)]+))?\)")
NAMED = re.compile(r"\b(docs/[\w/-]+\.md)(?:#([\w-]+))?")


def headings(page: Path) -> set[str]:
    """The anchors that GitHub makes from the headings of a page. It numbers those that come again."""
    titles = re.findall(r"^#+ (.+)$", BLOCK.sub("", page.read_text(encoding="utf-8")), re.MULTILINE)
    counts = Counter(re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in titles)
    return {*counts, *(f"{name}-{number}" for name, count in counts.items() for number in range(1, count))}


def leads_to_a_section(page: Path, anchor: str) -> bool:
    """Whether the link needs no anchor of an earlier release, and no page that only forwards."""
    if page.suffix != ".md" or not page.exists():
        return page.exists()
    return anchor in headings(page) if anchor else bool(headings(page))


def test_all_pages_together_are_short() -> None:
    assert sum(len(page.read_text(encoding="utf-8").split()) for page in PAGES) <= MOST_WORDS


def test_each_link_of_a_page_leads_to_a_section() -> None:
    links = [(page, *link) for page in PAGES for link in LINK.findall(page.read_text(encoding="utf-8"))]
    assert len(links) > 200
    assert [
        f"{page.name}: {target}#{anchor}"
        for page, target, anchor in links
        if not leads_to_a_section(page.parent / target if target else page, anchor)
    ] == []


def test_each_link_in_a_message_or_a_template_leads_to_a_section() -> None:
    sources = [*ROOT.glob("*.yaml"), *ROOT.glob("functions/**/*.py"), *ROOT.glob("etcd_resize_cli/**/*.py")]
    links = {link for source in sources for link in NAMED.findall(source.read_text(encoding="utf-8"))}
    assert len(links) > 8
    assert [link for link in links if not leads_to_a_section(ROOT / link[0], link[1])] == []


def test_each_page_and_heading_of_a_release_is_still_there() -> None:
    for name, *anchors in map(str.split, PUBLISHED.read_text(encoding="utf-8").splitlines()):
        kept = re.findall(r'<a id="([\w-]+)"></a>', (ROOT / name).read_text(encoding="utf-8"))
        assert {*anchors} - {*kept} - headings(ROOT / name) == set(), name


def test_the_picture_of_the_network_has_the_ports_that_the_template_opens() -> None:
    opened = re.findall(r"(?:From|To)Port: (\d+)", (ROOT / "template.yaml").read_text(encoding="utf-8"))
    assert {*re.findall(r">(\d+): ", (ROOT / "docs/network.svg").read_text(encoding="utf-8"))} == {*opened}
