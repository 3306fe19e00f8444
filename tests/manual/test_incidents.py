"""Check that the page of each incident tells the operator first which command to run."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from playground.host.tools import ROOT

SUPPORTING_PAGES = {"README", "after-recovery", "patroni-recovery", "safe-order", "manual-repair"}
"""The index, and the procedures to which several incidents lead."""
INCIDENT_PAGES = [
    page for page in sorted(ROOT.glob("docs/incidents/*.md")) if page.stem not in SUPPORTING_PAGES
]


@pytest.mark.parametrize("page", INCIDENT_PAGES, ids=lambda page: page.stem)
def test_page_starts_with_a_command(page: Path) -> None:
    text = page.read_text(encoding="utf-8")
    assert re.search(r"(etcd-resize|etcdctl) [a-z]", text.partition("\n## ")[0])
