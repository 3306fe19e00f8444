"""Check that the guides describe today's product, and tell the common case first."""

from __future__ import annotations

import re

import pytest

from etcd_resize_cli.manual.topics import load_manual

PAGES = {
    path: text
    for path, text in load_manual().pages.items()
    if path.startswith("docs/guides/") or path == "README.md"
}
RELEASE_PATTERN = re.compile(r"(?i)\b(?:earlier|previous|older) releases?\b|\b(?:release|of|from) 0\.\d+\b")


@pytest.mark.parametrize("page", PAGES)
def test_no_section_follows_the_corner_cases(page: str) -> None:
    _, _, corner_cases = PAGES[page].partition("\n## Corner cases\n")
    assert "\n## " not in corner_cases


def test_only_the_guide_to_upgrading_names_earlier_releases() -> None:
    assert [page for page, text in PAGES.items() if RELEASE_PATTERN.search(text)] == [
        "docs/guides/upgrading.md"
    ]
