"""Check that the users' pages describe only today's release, apart from the page on upgrades."""

from __future__ import annotations

import re

import pytest

from etcd_resize.model import previous_release
from playground.host.tools import ROOT
from scripts.release import read_version
from tests.support.checkout.doc_pages import DOC_PAGES, read_command_blocks

USER_FOLDERS = ("docs/guides/", "docs/incidents/", "docs/reference/")
EXEMPT_PAGES = {
    "docs/guides/upgrading.md": "it updates the stacks of earlier releases",
    "docs/reference/licences.md": "its versions are those of other projects",
}
"""The reason for each page that may have such a version."""
VERSION_PATTERN = re.compile(
    r"""
    (?<![\d.$])                                         # not a price, or the end of an address or of etcd's version
    0\.[1-9]\d*(?:\.\d+)?
    (?!\.?\d|\ ?(?:%|[KMG]i?B|m?s|seconds)(?!\w))       # not a quantity
    """,
    re.VERBOSE,
)
PHRASE_PATTERN = re.compile(r"\b(?:earlier|older|old|former|previous)\s+(?:release|agent)s?\b", re.IGNORECASE)


def find_earlier_releases(text: str, current_version: str) -> list[str]:
    """Return each version number and each phrase with which a page refers to an earlier release."""
    versions = [version for version in VERSION_PATTERN.findall(text) if version != current_version]
    return versions + PHRASE_PATTERN.findall(text)


def test_no_page_for_users_names_an_earlier_release() -> None:
    pages = {page for page in DOC_PAGES if page.startswith(USER_FOLDERS)}
    assert pages > EXEMPT_PAGES.keys()

    mentions = {
        page: find_earlier_releases((ROOT / page).read_text(encoding="utf-8"), read_version(ROOT))
        for page in pages - EXEMPT_PAGES.keys()
    }
    assert {page: found for page, found in mentions.items() if found} == {}, (
        "move what still holds to docs/guides/upgrading.md"
    )


def test_steps_for_an_older_stack_use_the_command_that_the_refusal_names() -> None:
    install_lines, help_lines = read_command_blocks("docs/guides/upgrading.md")["Older releases"]

    assert install_lines == [previous_release.INSTALL_PREVIOUS_COMMAND]
    assert help_lines == [f"{previous_release.PREVIOUS_COMMAND} help upgrading"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("If release 0.16 or earlier has handled it", ["0.16"]),
        ("Until you update a stack of 0.8.", ["0.8"]),
        ("A v0.12.0 stack, or 0.4 stacks", ["0.12.0", "0.4"]),
        ("With an old\nagent, or a stack of an Earlier release", ["old\nagent", "Earlier release"]),
        ("Release: 0.17.0", []),
        ("etcd 3.6.17, Patroni 4.0.6, 10.0.0.5, 0.0.0.0/0, $0.29, 0.65 GB, 0.5 s and 0.1%", []),
    ],
)
def test_releases_are_told_from_other_numbers(text: str, expected: list[str]) -> None:
    assert find_earlier_releases(text, "0.17.0") == expected
