"""An error message is one line, and short enough for crhelper. A long one keeps its beginning and its end."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from etcd_resize.errors import REASON_LIMIT, InvalidRequest, Refused, sentence


def test_a_short_sentence_stays_as_it_is() -> None:
    assert str(Refused("no\n  quorum", "bring back m2")) == "no quorum: bring back m2"


def test_long_message_keeps_its_end_with_remedy() -> None:
    reason = sentence("join etcd-9: " + "x" * 500 + ": bring back m2")
    assert len(reason) == REASON_LIMIT
    assert reason.startswith("join etcd-9: ")
    assert reason.endswith(": bring back m2")


def test_remedy_stays_whole_behind_a_long_text() -> None:
    refusal = Refused("join etcd-9: " + "x" * 500, "bring back m2")
    assert str(refusal) == f"{sentence(refusal.problem.text)}: bring back m2"
    assert refusal.whole == f"join etcd-9: {'x' * 500}: bring back m2"


@given(st.text())
def test_no_text_is_too_long_or_has_a_second_line(text: str) -> None:
    assert len(sentence(text)) <= REASON_LIMIT
    assert len(sentence(text).splitlines()) <= 1


def test_problems_that_do_not_fit_are_counted_and_stay_whole_in_the_log() -> None:
    problems = [f"{name * 90} is wrong" for name in "abc"]
    refusal = InvalidRequest(*problems)
    assert str(refusal) == f"{problems[0]}; {problems[1]}; etcd-resize logs has 1 more"
    assert refusal.whole == "; ".join(problems)


@given(st.lists(st.text(max_size=300), min_size=1, max_size=9))
def test_no_list_of_problems_is_too_long(problems: list[str]) -> None:
    assert len(str(InvalidRequest(*problems))) <= REASON_LIMIT
