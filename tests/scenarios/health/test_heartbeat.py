"""Test that ``HealthSilentAlarm`` gets samples without a cluster only while the stack is being created."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from etcd_resize.handlers import health
from scripts.interface import files
from tests.support.fakes.builders import events
from tests.support.fakes.stacks.stack import FakeStack


def read_logged_samples(capsys: pytest.CaptureFixture[str]) -> list[tuple[str, float]]:
    """Return the stack name and the value of each logged sample."""
    logged = [json.loads(line) for line in capsys.readouterr().out.splitlines() if '"_aws"' in line]
    return [(sample["Stack"], sample["HasLeader"]) for sample in logged]


def test_settings_resource_sends_first_sample_before_alarm_exists(
    capsys: pytest.CaptureFixture[str],
) -> None:
    world = FakeStack()
    assert read_logged_samples(capsys) == [("etcd", 1)]
    world.send_settings_event()
    assert not read_logged_samples(capsys)
    assert (
        "Settings: !Ref Settings" in files.read_checkout_files()["template.yaml"].partition("\n  Watch:\n")[2]
    )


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
    variables = {"STATE_PREFIX": events.STATE_PREFIX, "SNAPSHOT_MAX_AGE_HOURS": "0"}
    for name, value in (variables | {"SNAPSHOT_RATE": "off", "SNAPSHOT_CHECK": "off"}).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(health, "create_services", world.create_services)
    capsys.readouterr()
    health.handler(event, None)
    assert read_logged_samples(capsys) == [("etcd", 1)] * count
