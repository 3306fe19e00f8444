"""Test that a power failure reaches a machine whose process keeps restarting, like the etcd of a joining member."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from playground.host.waiting import wait_until
from playground.machines import machines
from playground.machines.machines import BootConditions, LaunchSpec
from playground.machines.supervisor import SupervisedMachine


class SleepingMachine(SupervisedMachine):
    kind, stop_timeout_seconds = "process", 30.0
    loses_power_during_start = False

    def _prepare_first_boot(self, _conditions: BootConditions) -> bool:
        return True

    def _start_main_process(self) -> subprocess.Popen[bytes]:
        if self.loses_power_during_start:
            machines.kill(self._get_machine_state())
        return subprocess.Popen(["sleep", "600"])


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[SleepingMachine]:
    created = SleepingMachine(tmp_path / "i-1", LaunchSpec("i-1", "127.0.0.1", "ami-1", b"", "etcd-1"))
    created.boot(BootConditions())
    wait_until(lambda: created.record["pid"], "the machine has started")
    yield created
    created.terminate()


def test_kill_reaches_a_process_that_has_started_since_the_machine_was_listed(
    machine: SleepingMachine,
) -> None:
    (listed,) = machines.read(machine.folder.parent)
    machines.restart(listed)
    wait_until(lambda: machine.record["pid"] != listed.pid, "the machine has restarted")
    machines.kill(listed)
    wait_until(lambda: machine.record["state"] == "stopped", "the machine has stopped", 30)


def test_kill_reaches_a_process_that_is_just_starting(machine: SleepingMachine) -> None:
    machine.loses_power_during_start = True
    machines.restart(*machines.read(machine.folder.parent))
    wait_until(lambda: machine.record["state"] == "stopped", "the machine has stopped", 30)
