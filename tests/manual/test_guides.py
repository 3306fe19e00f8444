"""Check that the guides keep their corner cases for last."""

from __future__ import annotations

import pytest

from etcd_resize_cli.manual.topics import load_manual

PAGES = {
    path: text
    for path, text in load_manual().pages.items()
    if path.startswith("docs/guides/") or path == "README.md"
}


@pytest.mark.parametrize("page", PAGES)
def test_no_section_follows_the_corner_cases(page: str) -> None:
    _, _, corner_cases = PAGES[page].partition("\n## Corner cases\n")
    assert "\n## " not in corner_cases
