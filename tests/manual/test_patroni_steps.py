"""Test that the manual shows the steps for Patroni that the command prints."""

from __future__ import annotations

from scripts.pages import patroni_steps


def test_pages_are_up_to_date() -> None:
    for file, text in patroni_steps.render_pages().items():
        assert file.read_text(encoding="utf-8") == text, "run make patroni-steps"
