"""Check that each link to the manual leads to a section, whether it is on a page or in the product."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

from playground.host.tools import ROOT
from tests.support import pages

PAGES = [ROOT / page for page in (*pages.PAGES, "CHANGELOG.md")]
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


def test_the_picture_of_the_network_has_the_ports_that_the_template_opens() -> None:
    opened = re.findall(r"(?:From|To)Port: (\d+)", (ROOT / "template.yaml").read_text(encoding="utf-8"))
    assert {*re.findall(r">(\d+): ", (ROOT / "docs/network.svg").read_text(encoding="utf-8"))} == {*opened}
