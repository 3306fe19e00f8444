"""``HealthSilentAlarm`` gets samples while a stack is created, and only then without a cluster."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from etcd_resize.upkeep import health
from scripts.interface import files
from tests.support import events
from tests.support.fake_stack import FakeStack


def samples(capsys: pytest.CaptureFixture[str]) -> list[tuple[str, float]]:
    """The stack and the value of each sample that was logged."""
    logged = [json.loads(line) for line in capsys.readouterr().out.splitlines() if '"_aws"' in line]
    return [(sample["Stack"], sample["HasLeader"]) for sample in logged]


def test_the_first_sample_comes_from_the_settings_before_there_is_an_alarm(
    capsys: pytest.CaptureFixture[str],
) -> None:
    world = FakeStack()
    assert samples(capsys) == [("etcd", 1)]
    world.set()
    assert not samples(capsys)
    assert "Settings: !Ref Settings" in files.checkout()["template.yaml"].partition("\n  Watch:\n")[2]


@pytest.mark.parametrize(
    ("status", "event", "count"),
    [
        ("CREATE_IN_PROGRESS", {}, 1),
        ("CREATE_IN_PROGRESS", {"action": "look"}, 0),
        ("UPDATE_COMPLETE", {}, 0),
    ],
)
def test_health_check_without_a_cluster_is_silent_unless_the_stack_is_being_created(
    status: str,
    event: object,
    count: int,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    world = FakeStack()
    world.stacks.stack = replace(world.stacks.stack, status=status)
    variables = {"STATE_PREFIX": events.PREFIX, "SNAPSHOT_MAX_AGE_HOURS": "0"}
    for name, value in (variables | {"SNAPSHOT_RATE": "off", "SNAPSHOT_CHECK": "off"}).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(health, "real_services", world.services)
    capsys.readouterr()
    health.handler(event, None)
    assert samples(capsys) == [("etcd", 1)] * count
