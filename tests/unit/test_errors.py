"""Test that an error message is one line that fits crhelper's limit, and is truncated in the middle."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from etcd_resize.errors import MAX_REASON_LENGTH, InvalidRequest, Refused, shorten_message


def test_short_message_is_not_truncated() -> None:
    assert str(Refused("no\n  quorum", "bring back m2")) == "no quorum: bring back m2"


def test_long_message_keeps_its_end_with_remedy() -> None:
    reason = shorten_message("join etcd-9: " + "x" * 500 + ": bring back m2")
    assert len(reason) == MAX_REASON_LENGTH
    assert reason.startswith("join etcd-9: ")
    assert reason.endswith(": bring back m2")


def test_remedy_after_long_text_is_not_truncated() -> None:
    refusal = Refused("join etcd-9: " + "x" * 500, "bring back m2")
    assert str(refusal) == f"{shorten_message(refusal.problem.text)}: bring back m2"
    assert refusal.full_message == f"join etcd-9: {'x' * 500}: bring back m2"


@given(st.text())
def test_any_message_is_one_line_within_limit(text: str) -> None:
    assert len(shorten_message(text)) <= MAX_REASON_LENGTH
    assert len(shorten_message(text).splitlines()) <= 1


def test_omitted_problems_are_counted_and_logged_in_full() -> None:
    problems = [f"{name * 90} is wrong" for name in "abc"]
    refusal = InvalidRequest(*problems)
    assert str(refusal) == f"{problems[0]}; {problems[1]}; etcd-resize logs has 1 more"
    assert refusal.full_message == "; ".join(problems)


@given(st.lists(st.text(max_size=300), min_size=1, max_size=9))
def test_no_list_of_problems_is_too_long(problems: list[str]) -> None:
    assert len(str(InvalidRequest(*problems))) <= MAX_REASON_LENGTH
