"""Test which instances ``repair`` restarts to bring a quorum back, and when it asks."""

from __future__ import annotations

import re

import pytest

from etcd_resize.model.membership import Member
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.repair.revival import try_regain_quorum
from etcd_resize_cli.repair.workflow import RepairWorkflow
from tests.support.fakes.recovery_steps import create_stack, get_host, get_instance
from tests.support.fakes.simulated_recovery import SimulatedOperations


def list_restarts(operations: SimulatedOperations) -> list[str]:
    return re.findall(r"Restarting (.+?)\.", operations.output.getvalue())


def test_unknown_quorum_starts_stopped_instances_and_restarts_the_others_singly_after_a_confirmation() -> (
    None
):
    world = create_stack(3)
    for host in world.hosts.values():
        host.is_firewalled = True
    world.set_power(get_instance(world, 2), is_powered=False)
    declined = SimulatedOperations(world, lambda _: False)
    assert [step.partition(",")[0] for step in RepairWorkflow(declined).describe_next_steps()] == [
        "- restart etcd-2",
        "- restart etcd-1 after a confirmation",
        "- restart etcd-3 after a confirmation",
        "- if the quorum does not return",
    ]
    with pytest.raises(CommandError, match="nothing was changed"):
        try_regain_quorum(declined)
    assert list_restarts(declined) == ["etcd-2"]
    assert not try_regain_quorum(confirmed := SimulatedOperations(world))
    assert list_restarts(confirmed) == ["etcd-1", "etcd-2", "etcd-3"]


def test_learner_does_not_enlarge_the_quorum_that_a_repair_waits_for() -> None:
    world = create_stack(3)
    world.etcd.members.append(Member(99, "", ("http://10.0.9.9:2380",), is_learner=True))
    get_host(world, 2).has_crashed, world.etcd.elects_at = True, world.clock.now + 100
    world.destroy(get_instance(world, 3))
    assert try_regain_quorum(SimulatedOperations(world, lambda _: False))
