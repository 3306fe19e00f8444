"""Check that the page of each incident gives the symptom, the command and its output, and corner cases last."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from playground.host.tools import ROOT
from tests.support.samples import SAMPLE_PATTERN

SUPPORTING_PAGES = {"README", "after-recovery", "patroni-recovery", "safe-order", "manual-repair"}
"""The index, and the procedures to which several incidents lead."""
ALL_PAGES = sorted(ROOT.glob("docs/incidents/*.md"))
INCIDENT_PAGES = [page for page in ALL_PAGES if page.stem not in SUPPORTING_PAGES]
CORNER_CASES_HEADING = "Corner cases"
EARLIER_RELEASE_PATTERN = re.compile(r"(?i)\b(?:earlier|older|old) releases?\b|\b(?:release|of) 0\.\d+\b")


@pytest.mark.parametrize("page", INCIDENT_PAGES, ids=lambda page: page.stem)
def test_page_starts_with_the_symptom_and_a_command(page: Path) -> None:
    introduction = page.read_text(encoding="utf-8").partition("\n## ")[0]
    _title, first_paragraph, *_ = introduction.split("\n\n")
    assert not first_paragraph.startswith(("```", "Run "))
    assert re.search(r"(etcd-resize|etcdctl) [a-z]", introduction)


@pytest.mark.parametrize("page", INCIDENT_PAGES, ids=lambda page: page.stem)
def test_page_shows_output_before_its_corner_cases(page: Path) -> None:
    steps, _, _ = page.read_text(encoding="utf-8").partition(f"\n## {CORNER_CASES_HEADING}\n")
    assert SAMPLE_PATTERN.search(steps)


@pytest.mark.parametrize("page", ALL_PAGES, ids=lambda page: page.stem)
def test_corner_cases_come_last(page: Path) -> None:
    headings = re.findall(r"(?m)^## (.+)", page.read_text(encoding="utf-8"))
    assert CORNER_CASES_HEADING not in headings[:-1]


def test_no_page_mentions_earlier_releases() -> None:
    mentions = [
        page.stem for page in ALL_PAGES if EARLIER_RELEASE_PATTERN.search(page.read_text(encoding="utf-8"))
    ]
    assert mentions == []
