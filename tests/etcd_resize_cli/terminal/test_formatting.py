"""Test the wording of ages and sizes."""

from __future__ import annotations

import pytest

from etcd_resize_cli.terminal.formatting import format_age, format_size


@pytest.mark.parametrize(
    ("seconds", "text"), [(0, "0 minutes"), (70, "1 minute"), (7100, "118 minutes"), (7200, "2 hours")]
)
def test_age_has_the_plural_only_where_it_needs_one(seconds: float, text: str) -> None:
    assert format_age(seconds) == text


@pytest.mark.parametrize(("size", "text"), [(20_480, "20 KiB"), (1024**2, "1 MiB"), (22_000_000, "21 MiB")])
def test_new_database_does_not_look_empty(size: int, text: str) -> None:
    assert format_size(size) == text
