"""Test random sequences of resizes, replacements, member failures, crashes, lost responses and cancellations.

Hypothesis plays the roles of CloudFormation and Lambda, and chooses what fails, while the fake cluster enforces
etcd's rules. No step may cost the quorum, and no instance of a voter may be terminated. An event that a newer event
has superseded changes nothing more. Once all members are healthy again, a single deploy reaches the desired size.
"""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis.stateful import run_state_machine_as_test

from tests.support.fakes.resize_state_machine import (
    ResizeStateMachine,
)


@pytest.mark.ci
@pytest.mark.timeout(600)
@pytest.mark.hypothesis
def test_random_sequences() -> None:
    run_state_machine_as_test(
        ResizeStateMachine,
        settings=settings(
            stateful_step_count=10,
            phases=(
                Phase.explicit,
                Phase.reuse,
                Phase.generate,
            ),  # not Phase.shrink, which would take minutes
            suppress_health_check=[HealthCheck.too_slow, HealthCheck.filter_too_much],
        ),
    )
