"""Test the helper that follows the advice of ``status`` in the playground."""

from __future__ import annotations

from unittest.mock import Mock, call

import pytest

from playground.client.advice import Advice, EndlessAdviceError, follow_advice

WAIT, REPAIR = "etcd-resize --stack night status --wait 240", "etcd-resize --stack night repair"
STARTING = f"night-1 is still starting: wait for up to 4 min, for example with {WAIT}\n"
BROKEN = f"{STARTING}\nNext: {REPAIR}\n"


def test_wait_is_followed_only_without_a_next_command_and_does_not_count() -> None:
    run_status, run_line = Mock(side_effect=[BROKEN, STARTING, "night is fine"]), Mock()
    assert follow_advice(run_status, run_line, 1) == ([Advice(REPAIR, BROKEN)], "night is fine")
    assert run_line.call_args_list == [call(REPAIR), call(WAIT)]


@pytest.mark.parametrize("status", [BROKEN, STARTING], ids=["command", "wait"])
def test_advice_that_does_not_end_is_an_error(status: str) -> None:
    with pytest.raises(EndlessAdviceError):
        follow_advice(lambda: status, lambda _: "", 2)
