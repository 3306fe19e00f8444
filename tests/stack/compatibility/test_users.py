"""Test ``etcd-resize user`` if either the command or the stack belongs to the last release."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.load.world import World
from scripts.history import LATEST_RELEASE
from tests.support.checkout.doc_shell import DocShell
from tests.support.checkout.releases import build_release, install_released_command

pytestmark = [pytest.mark.stack, pytest.mark.long]


def list_firing_error_alarms(world: World) -> list[str]:
    alarms = world.playground.client("cloudwatch").describe_alarms(AlarmNamePrefix=world.stack)[
        "MetricAlarms"
    ]
    states = {alarm["AlarmName"]: alarm["StateValue"] for alarm in alarms if "Errors" in alarm["AlarmName"]}
    assert states
    return [name for name, state in states.items() if state == "ALARM"]


def test_refused_user_requests_between_releases_fail_without_an_alarm(
    playground: Playground, new_world: Callable[[Playground, str], World], tmp_path: Path
) -> None:
    release = build_release(LATEST_RELEASE, playground, tmp_path / "release")
    world = new_world(playground, "readers")
    parameters = {**world.timeout_parameters, "ClusterName": world.stack, "ClusterSize": "1"}
    assert playground.deploy(world.stack, parameters, template=release.template).ok
    shell = DocShell(world, tmp_path)
    change = "etcd-resize user change orders --prefix /orders/ --read-prefix /flags/"

    with world.inject_fault("alarms"):
        shell.run_commands(["etcd-resize user add orders --prefix /orders/"])
        assert "update the stack" in shell.run_commands([f"! {change}"])
        shell.run_commands(["etcd-resize user add old --prefix /old/", "etcd-resize user remove old"])
        assert list_firing_error_alarms(world) == []

        assert playground.deploy(world.stack, {"ClusterSize": "1"}).ok
        shell.run_commands([change])

        released = f"{install_released_command(release, tmp_path / 'released')} --stack {world.stack} user"
        assert "/flags/ (read-only)" in shell.run_commands([f"{released} list"])
        assert "the user orders exists" in shell.run_commands([f"! {released} add orders --prefix /other/"])
        assert "there is no user nobody" in shell.run_commands([f"! {released} remove nobody"])
        assert list_firing_error_alarms(world) == []
