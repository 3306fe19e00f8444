"""Test the generator of docs/reference/errors.md."""

from __future__ import annotations

from etcd_resize_cli.diagnosis.aws_errors import Advice
from scripts.pages import errors


def test_page_is_up_to_date() -> None:
    assert errors.PAGE_FILE.read_text(encoding="utf-8") == errors.render_page(), "run make errors"


def test_row_lists_all_patterns_escapes_pipes_and_sets_the_command_in_bold() -> None:
    advice = Advice(("denied", "expired"), "Run `renew`, then `a | b`.", command="renew")
    assert errors.format_advice_row(advice) == r"| `denied`, `expired` | Run **`renew`**, then `a \| b`. |"
