"""Test a change of ``InstanceType`` with the function's real responses to ``Custom::EtcdMember``."""

from __future__ import annotations

import pytest

from tests.support.fakes.events import STATE_PREFIX
from tests.support.fakes.stack import FakeStack


@pytest.mark.parametrize("instance_type", ["t4g.large", "t4g.micro"])
@pytest.mark.parametrize("replaced", [(1, 2, 3), (2,)])
def test_members_can_be_replaced_by_another_instance_type(
    instance_type: str, replaced: tuple[int, ...]
) -> None:
    """Old and new members are in the cluster together, so a rule that compares them must allow this."""
    world = FakeStack()
    world.resize(3)
    world.resize(3, InstanceType=instance_type, **{f"Replace{number}": "green" for number in replaced})
    types = [
        member.launch_settings["InstanceType"] for member in world.bucket.read_state(STATE_PREFIX)[0].members
    ]
    assert sorted(types) == sorted([instance_type] * len(replaced) + ["t4g.small"] * (3 - len(replaced)))
