"""Test when the creation of a cluster stops waiting for its first member."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

import pytest

from etcd_resize.errors import Refused
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import InstanceStatus
from tests.support.fakes.recovery.recovery_steps import count_writes, create_stack, get_instance, repair
from tests.support.fakes.stacks.stack import FakeStack

ERROR = "x509: malformed tbs certificate"
RESTARTING = {
    "unit_state": "activating",
    "etcd_uptime_seconds": None,
    "fatal_error": ERROR,
    "last_message": ERROR,
}
CRASH_LOOP = {**RESTARTING, "restarts": 3}
DELAY_SECONDS = 60


def delay_first_start(monkeypatch: pytest.MonkeyPatch, world: FakeStack, evidence: Mapping[str, Any]) -> None:
    """Let the agent of the member that starts a cluster report ``evidence`` for a while before its etcd runs."""
    send_command, get_statuses = world.send_command, world.get_statuses
    pending: dict[Identity, tuple[str, float]] = {}

    def hold_back_start(identity: Identity, text: str) -> None:
        if "STATE=new" in text:
            pending[identity] = text, world.clock.now + DELAY_SECONDS
        else:
            send_command(identity, text)

    def report_evidence(identities: Iterable[Identity]) -> dict[Identity, InstanceStatus]:
        for identity, (text, starts_at) in [*pending.items()]:
            if world.clock.now >= starts_at:
                del pending[identity]
                send_command(identity, text)
        return {
            identity: replace(status, **evidence) if identity in pending else status
            for identity, status in get_statuses(identities).items()
        }

    monkeypatch.setattr(world, "send_command", hold_back_start)
    monkeypatch.setattr(world, "get_statuses", report_evidence)


@pytest.mark.parametrize("evidence", [CRASH_LOOP, {**RESTARTING, "joined": True, "exit_count": 3}])
def test_etcd_that_keeps_exiting_fails_the_creation_with_its_error(
    monkeypatch: pytest.MonkeyPatch, evidence: Mapping[str, Any]
) -> None:
    world = FakeStack()
    delay_first_start(monkeypatch, world, evidence)
    with pytest.raises(Refused, match=f"^the etcd of etcd-1 stopped 3 times: {ERROR}: "):
        world.create_cluster(1)


@pytest.mark.parametrize(
    "evidence",
    [
        pytest.param({**CRASH_LOOP, "restarts": 2}, id="two exits"),
        pytest.param({**CRASH_LOOP, "etcd_uptime_seconds": 20}, id="slow start after exits"),
        pytest.param({**CRASH_LOOP, "unit_state": "inactive"}, id="download of a snapshot"),
        pytest.param({"restarts": 40, "fatal_error": ""}, id="retried download of an image"),
    ],
)
def test_slow_first_member_gets_its_time(
    monkeypatch: pytest.MonkeyPatch, evidence: Mapping[str, Any]
) -> None:
    world = FakeStack()
    delay_first_start(monkeypatch, world, evidence)
    world.create_cluster(1)
    assert world.list_member_names() == ["etcd-1"]


def test_recovery_waits_for_an_etcd_that_keeps_exiting(monkeypatch: pytest.MonkeyPatch) -> None:
    world = create_stack(3)
    writes = count_writes(world)
    for number in (1, 2):
        world.destroy(get_instance(world, number))
    delay_first_start(monkeypatch, world, CRASH_LOOP)
    repair(world)
    assert count_writes(world) == writes > 0
