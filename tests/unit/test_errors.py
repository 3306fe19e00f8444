"""Test that an error message is one line that is shortened only on request, and then in the middle."""

from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_resize.errors import InvalidRequest, Refused, describe_bug, shorten_message
from etcd_resize.model.formats.text import format_command


def test_short_message_is_not_truncated() -> None:
    assert str(Refused("no\n  quorum", "bring back m2")) == "no quorum: bring back m2"


def test_long_message_keeps_its_end_with_remedy() -> None:
    reason = shorten_message("join etcd-9: " + "x" * 500 + ": bring back m2", 240)
    assert len(reason) == 240
    assert reason.startswith("join etcd-9: ")
    assert reason.endswith(": bring back m2")


def test_long_error_keeps_its_whole_text() -> None:
    refusal = Refused("join etcd-9: " + "x" * 500, "bring back m2")
    assert str(refusal) == f"join etcd-9: {'x' * 500}: bring back m2"


@given(st.text())
def test_any_message_is_one_line_within_limit(text: str) -> None:
    assert len(shorten_message(text, 240)) <= 240
    assert len(shorten_message(text, 240).splitlines()) <= 1


def test_every_invalid_property_is_listed() -> None:
    problems = [f"{name * 90} is wrong" for name in "abc"]
    assert str(InvalidRequest(*problems)) == "; ".join(problems)


def test_bug_is_located_in_our_code_and_not_in_a_library() -> None:
    with pytest.raises(TypeError) as bug:
        format_command(1)  # type: ignore[arg-type]
    assert re.fullmatch(r"TypeError in etcd_resize/model/formats/text\.py:\d+", describe_bug(bug.value))
