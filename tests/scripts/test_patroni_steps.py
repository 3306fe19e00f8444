"""Test that the manual shows the steps for Patroni that the command prints."""

from __future__ import annotations

from scripts.pages import patroni_steps


def test_page_is_up_to_date() -> None:
    page = patroni_steps.PAGE_FILE.read_text(encoding="utf-8")
    assert page == patroni_steps.render_page(), "run make patroni-steps"
