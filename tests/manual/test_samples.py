"""Check that the sample output in the manual is what the command prints. With UPDATE_SAMPLES=1, write it instead."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator

import pytest

from playground.host.tools import ROOT
from tests.support.checkout.doc_pages import DOC_PAGES
from tests.support.fakes.speedups import speed_up_fake_stacks
from tests.support.samples import SAMPLE_PATTERN, render_samples, select_lines


@pytest.fixture(autouse=True)
def _print_times_in_utc() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "UTC")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize("page", DOC_PAGES)
def test_samples_are_up_to_date(page: str) -> None:
    written = (ROOT / page).read_text(encoding="utf-8")
    comments = [line for line in written.splitlines() if line.lstrip().startswith("<!-- sample")]
    assert len(comments) == len(SAMPLE_PATTERN.findall(written)), "a text block must follow each comment"

    with speed_up_fake_stacks():
        rendered = render_samples(written)

    if not os.environ.get("UPDATE_SAMPLES"):
        assert written == rendered, "run this test with UPDATE_SAMPLES=1, and read the page again"
    elif written != rendered:
        (ROOT / page).write_text(rendered, encoding="utf-8")


def test_outdated_sample_in_a_list_is_replaced_and_other_blocks_stay() -> None:
    other_block = "```text\nkept\n```\n"
    page = f"   <!-- sample: incidents.show_dead_member -->\n   ```text\n   outdated\n   ```\n{other_block}"
    with speed_up_fake_stacks():
        rendered = render_samples(page)
    assert "outdated" not in rendered
    assert "\n   Next: etcd-resize restart etcd-2" in rendered
    assert rendered.endswith(f"\n   ```\n{other_block}")


def test_shortened_output_marks_its_gaps_and_needs_each_line() -> None:
    assert select_lines("a\nb\nc\nd\n", "a", "d") == "a\n…\nd"
    with pytest.raises(AssertionError, match="no line matches 'e'"):
        select_lines("a\n", "e")
