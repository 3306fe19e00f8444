"""Test that a power failure reaches a machine whose process keeps restarting, like the etcd of a joining member."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from playground.host import json_files
from playground.host.waiting import wait_until
from playground.machines import machines
from playground.machines.machines import BootConditions, LaunchSpec
from playground.machines.supervisor import SupervisedMachine


class SleepingMachine(SupervisedMachine):
    kind, stop_timeout_seconds = "process", 30.0
    loses_power_during_start = False
    is_restarted_during_start = False
    start_count = 0

    def _prepare_first_boot(self, _conditions: BootConditions) -> bool:
        return True

    def _start_main_process(self) -> subprocess.Popen[bytes]:
        if self.loses_power_during_start:
            machines.kill(self._get_machine_state())
        if self.is_restarted_during_start:
            self.is_restarted_during_start = False
            machines.restart(self._get_machine_state())

        self.start_count += 1
        return subprocess.Popen(["sleep", "600"])


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SleepingMachine]:
    """Provide a running machine whose files are written slowly, as on a busy host."""
    write_atomically = json_files.write_atomically

    def write_slowly(path: Path, value: object) -> None:
        time.sleep(0.1)
        write_atomically(path, value)

    monkeypatch.setattr(json_files, "write_atomically", write_slowly)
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


def test_record_is_not_ahead_of_its_file(machine: SleepingMachine) -> None:
    (listed,) = machines.read(machine.folder.parent)
    assert (listed.state, listed.pid) == ("running", machine.record["pid"])


def test_restart_reaches_a_process_that_has_started_since_the_machine_was_listed(
    machine: SleepingMachine,
) -> None:
    (listed,) = machines.read(machine.folder.parent)
    machine.reboot()
    machines.restart(listed)
    wait_until(lambda: machine.start_count == 3, "the machine has restarted twice", 30)


def test_restart_reaches_a_process_that_is_just_starting(machine: SleepingMachine) -> None:
    machine.is_restarted_during_start = True
    machines.restart(*machines.read(machine.folder.parent))
    wait_until(lambda: machine.start_count == 3, "the machine has restarted twice", 30)
