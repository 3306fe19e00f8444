"""Test the order of release numbers."""

from __future__ import annotations

import pytest

from etcd_resize.model.formats.versions import parse_release_number


def test_releases_sort_by_their_numbers_and_an_unrecorded_one_sorts_first() -> None:
    releases = ["", "0.2.0", "0.9.0", "0.10.0", "0.13.0-rc1", "0.13.1+fork", "1.0.0"]
    numbers = [parse_release_number(release) for release in releases]
    assert numbers == sorted(set(numbers))


def test_text_that_is_no_number_does_not_pass_for_an_early_release() -> None:
    with pytest.raises(ValueError, match="unknown"):
        parse_release_number("unknown")
