"""Manage the machines that boot etcd from a UserData. Each machine keeps its state in a folder.

The local CloudFormation starts and stops machines through `MachineManager`. Any other process can read their state
with `read`, and inject faults with `kill`, `pause`, `resume`, `restart`, `disconnect_network` and
`reconnect_network`. These functions identify a machine by its process ID and start time, so they never signal an
unrelated process that reuses the ID.

A machine is either a process (see `process_machine`) or a container (see `supervisor`).
"""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import json
import os
import signal
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Protocol

from playground.host import control_groups, json_files
from playground.host.journal import Journal
from playground.host.processes import is_suspended, read_start_time
from playground.machines import network

PAUSE_TIMEOUT_SECONDS = 1.0
"""How long a machine may take to freeze. Its threads can keep running for a few milliseconds."""


@dataclasses.dataclass(frozen=True)
class Machine:
    """A snapshot of a machine's state."""

    instance: str
    address: str
    name: str
    """The instance's Name tag, which is also the name of its member, or an empty string if there is no such tag."""
    pid: int | None
    """The process ID of etcd or of a container's systemd-nspawn, or None if the machine is not running."""
    state: str
    """One of booting, running, stopped, never-booted and exited."""
    protected: bool
    """Whether EC2 refuses to terminate the instance."""
    user_data: bytes
    image: str
    started: str = ""
    """The start time of the process in kernel clock ticks. It is needed because the kernel reuses process IDs."""
    folder: Path = Path()
    kind: str = "process"
    """Either process or container."""
    control_group: str = ""
    """The control group that contains all processes of a container, or an empty string for a process machine."""
    port: str = ""
    """The container's port on the playground's bridge, for `network.set_bridge_port_up_or_down`."""


@dataclasses.dataclass(frozen=True)
class Reachability:
    """The destinations outside its VPC that a subnet can reach."""

    s3: bool = True
    internet: bool = True


@dataclasses.dataclass(frozen=True)
class LaunchSpec:
    """The properties with which EC2 launches a machine."""

    instance: str
    address: str
    image: str
    user_data: bytes
    name: str
    """The instance's Name tag."""
    reachability: Reachability = Reachability()


@dataclasses.dataclass(frozen=True)
class BootConditions:
    """The faults and delays to inject into a machine's first boot. Containers only honor `can_boot`."""

    can_boot: bool = True
    """Whether the image boots."""
    install_seconds: float = 0.0
    """How long the installation of etcd takes."""
    install_error: str = ""
    """The error message with which the installation of etcd fails, or an empty string if it succeeds."""


class MachineError(Exception):
    """An operation on a machine failed."""


class BootableMachine(Protocol):
    """The interface that `MachineManager` needs from both process machines and container machines."""

    user_data: bytes

    @property
    def record(self) -> dict[str, Any]:
        """Return the content of machine.json, which has all fields of `Machine` except `user_data` and `folder`."""

    def boot(self, conditions: BootConditions) -> bool:
        """Boot the machine for the first time, and return whether the boot succeeded.

        After a failure, the machine stays in the state never-booted.
        """

    def set_user_data(self, user_data: bytes) -> None:
        """Replace the machine's UserData. The files that the first boot has written do not change."""

    def reboot(self) -> None:
        """Stop the machine, and start it again."""

    def terminate(self) -> None:
        """Shut the machine down permanently."""

    def update_record(self, **changes: object) -> None:
        """Update fields of the machine's record, and write the record to machine.json."""


# ---- reading the state and injecting faults, from any process ----


def read(root: Path) -> list[Machine]:
    """Read the state of all machines in a folder, and return them sorted by address.

    Terminated machines are omitted.
    """
    candidates = [_read_machine(folder) for folder in root.glob("i-*")] if root.exists() else []
    machines = [machine for machine in candidates if machine is not None and machine.state != "terminated"]
    return sorted(machines, key=lambda machine: [int(part) for part in machine.address.split(".")])


def sort_by_name(machines: Iterable[Machine]) -> list[Machine]:
    """Sort machines by the names of their members, with unnamed machines last."""
    return sorted(machines, key=lambda machine: (not machine.name, machine.name))


def kill(machine: Machine) -> None:
    """Kill a machine as a power failure would. The machine stays down until it is started again."""
    write_desired_power_state(machine.folder, running=False)
    # The caller's view may be outdated, because the etcd of a joining member restarts every second.
    send_signal(_read_machine(machine.folder) or machine, signal.SIGKILL)


def pause(machine: Machine) -> None:
    """Freeze a machine, so that it stops responding without exiting."""
    if machine.control_group:
        control_groups.set_frozen(Path(machine.control_group), frozen=True)
    else:
        send_signal(machine, signal.SIGSTOP)
    deadline = time.monotonic() + PAUSE_TIMEOUT_SECONDS
    while not is_paused(machine) and time.monotonic() < deadline:
        time.sleep(0.001)


def resume(machine: Machine) -> None:
    """Resume a paused machine."""
    if machine.control_group:
        control_groups.set_frozen(Path(machine.control_group), frozen=False)
    else:
        send_signal(machine, signal.SIGCONT)


def is_paused(machine: Machine) -> bool:
    """Return whether a machine is paused."""
    if machine.control_group:
        return control_groups.is_frozen(Path(machine.control_group))
    return machine.pid is not None and is_suspended(machine.pid)


def restart(machine: Machine) -> None:
    """Start a machine again with its data, and shut it down first if it is running."""
    current = _read_machine(machine.folder) or machine  # The caller's view may be outdated.
    write_desired_power_state(machine.folder, running=True)
    send_signal(current, signal.SIGTERM)
    resume(current)  # A paused machine does not react to SIGTERM.


def disconnect_network(machine: Machine) -> None:
    """Disconnect a container from the network. Raise MachineError for a process machine."""
    network.set_bridge_port_up_or_down(_require_bridge_port(machine), on=False)


def reconnect_network(machine: Machine) -> None:
    """Reconnect a container to the network. Raise MachineError for a process machine."""
    network.set_bridge_port_up_or_down(_require_bridge_port(machine), on=True)


def kill_all(root: Path) -> list[Machine]:
    """Kill all machines in a folder, and return those that were running.

    This includes machines that another process has started.
    """
    running_machines = [machine for machine in read(root) if machine.pid is not None]
    for machine in running_machines:
        kill(machine)
    return running_machines


def send_signal(machine: Machine, signal_number: signal.Signals) -> None:
    """Send a signal to a machine's process, if that process is still running."""
    if machine.pid is not None and read_start_time(machine.pid) == machine.started:
        with contextlib.suppress(ProcessLookupError):  # The process has just exited.
            os.kill(machine.pid, signal_number)


def _read_machine(folder: Path) -> Machine | None:
    """Read a machine's state from its folder, or return None if the folder is still incomplete.

    If the recorded process no longer exists, the machine is reported as not running.
    """
    try:
        record = json.loads((folder / "machine.json").read_text(encoding="utf-8"))
        user_data = (folder / "user-data").read_bytes()
    except OSError:
        return None  # The folder is still being created.
    machine = Machine(**record, user_data=user_data, folder=folder)
    if machine.pid is not None and read_start_time(machine.pid) != machine.started:
        return dataclasses.replace(
            machine, pid=None, state="exited" if machine.state == "running" else machine.state
        )
    return machine


def _require_bridge_port(machine: Machine) -> str:
    """Return a container's port on the bridge, or raise MachineError for a process machine."""
    if not machine.port:
        raise MachineError(
            f"{machine.name} is a process in the host's network. Only a container can be cut off."
        )
    return machine.port


def write_desired_power_state(folder: Path, *, running: bool) -> None:
    """Write whether a machine should be running or stopped to the file that its supervisor thread polls.

    Each write is a request with the next sequence number. The supervisor starts the machine once for each request
    to run.
    """
    json_files.write_atomically(
        folder / "orders.json", {"running": running, "number": read_desired_power_state(folder)["number"] + 1}
    )


def read_desired_power_state(folder: Path) -> dict[str, Any]:
    """Read whether a machine should be running or stopped, and return a dictionary with `running` and `number`.

    `running` is the desired state, and `number` is the sequence number of the request that set it. If no request
    has been written, the machine should be running.
    """
    try:
        request: dict[str, Any] = json.loads((folder / "orders.json").read_text(encoding="utf-8"))
    except OSError:
        return {"running": True, "number": 0}
    return request


# ---- starting and stopping machines, from the local CloudFormation ----


class MachineManager:
    """The manager that starts and stops all machines of a playground, and records this in the journal."""

    def __init__(
        self,
        root: Path,
        factory: Callable[[Path, LaunchSpec], BootableMachine],
        control_dir: Path,
        journal: Journal,
    ) -> None:
        """Initialize the manager with a factory that creates a machine in a given folder.

        These files in `control_dir` inject faults into the first boot:

        - `never-boot`: no machine boots while this file exists.
        - `boot-seconds`: how long the installation of etcd takes.
        - `install-fails`: a member's name, followed by the error message of its installation.

        Files in the subdirectory `<cluster>` apply only to that cluster, and take precedence.
        """
        self._root = root
        self._factory = factory
        self._control_dir = control_dir
        self._journal = journal
        self._machines: dict[str, BootableMachine] = {}

    def launch(self, launch: LaunchSpec) -> None:
        """Create and boot a new machine, and record in the journal whether it booted.

        A failed boot does not raise an error. A process machine that cannot read its UserData writes the reason to
        its log.
        """
        machine = self._factory(self._root / launch.instance, launch)
        self._machines[launch.instance] = machine
        booted = machine.boot(self._read_injected_boot_faults(launch.name))
        self._write_journal_record("start" if booted else "never-booted", machine)

    def _read_injected_boot_faults(self, name: str) -> BootConditions:
        """Return the boot failures and delays that a test has configured for the member with this name."""

        def read_control_file(file: str) -> str | None:
            for folder in (self._control_dir / name.rpartition("-")[0], self._control_dir):
                if (folder / file).is_file():
                    return (folder / file).read_text(encoding="utf-8").strip()
            return None

        failing_member, _, error_message = (read_control_file("install-fails") or "").partition(" ")
        return BootConditions(
            can_boot=read_control_file("never-boot") is None,
            install_seconds=float(read_control_file("boot-seconds") or 0),
            install_error=error_message if failing_member == name else "",
        )

    def terminate(self, instance: str) -> None:
        """Terminate a machine, if it still exists."""
        machine = self._machines.pop(instance, None)
        if machine:
            machine.terminate()
            self._write_journal_record("stop", machine)

    def terminate_all(self) -> None:
        """Terminate all machines in parallel."""
        threads = [threading.Thread(target=machine.terminate) for machine in self._machines.values()]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    def set_user_data(self, instance: str, user_data: bytes) -> None:
        """Replace a machine's UserData.

        As on EC2, the files that cloud-init has written at the first boot do not change.
        """
        self._machines[instance].set_user_data(user_data)

    def reboot(self, instance: str) -> None:
        """Reboot a machine, wait until it is running again, and record the reboot in the journal.

        The local CloudFormation calls this method after it has changed a property such as the machine's UserData.
        """
        machine = self._machines[instance]
        machine.reboot()
        self._write_journal_record("reboot", machine)

    def set_power(self, instance: str, *, on: bool) -> None:
        """Power a machine on or off, without waiting for the result.

        The machine keeps its data. Powering on has no effect on a running machine, unless that machine is shutting
        down.
        """
        folder = self._root / instance
        machine = _read_machine(folder)
        if instance not in self._machines or machine is None:
            return
        if not on:
            write_desired_power_state(folder, running=False)
            send_signal(machine, signal.SIGTERM)
            resume(machine)  # A paused machine does not react to SIGTERM.
        elif machine.pid is None or not read_desired_power_state(folder)["running"]:
            write_desired_power_state(folder, running=True)

    def set_reachable(self, instance: str, *, reachable: bool) -> None:
        """Cut a running machine off from all others, or reconnect it. Do nothing if the machine is not running.

        A container loses its network and keeps running. A process machine has no network of its own, so it is paused.
        """
        machine = _read_machine(self._root / instance)
        if machine is None or machine.pid is None:
            return
        if machine.port:
            (reconnect_network if reachable else disconnect_network)(machine)
        else:
            (resume if reachable else pause)(machine)

    def restart(self, instance: str) -> None:
        """Restart a running or stopped machine with its data, without waiting for the result."""
        if machine := _read_machine(self._root / instance):
            restart(machine)

    def record_termination_protection(self, instance: str, *, protected: bool) -> None:
        """Record whether a machine has termination protection, both in its state and in the journal.

        Do nothing if the machine is unknown or the setting has not changed.
        """
        machine = self._machines.get(instance)
        if machine and machine.record["protected"] != protected:
            machine.update_record(protected=protected)
            self._write_journal_record("protect" if protected else "unprotect", machine)

    def record_refused_termination(self, instance: str) -> None:
        """Record in the journal that EC2 refused to stop or terminate a protected machine."""
        if machine := self._machines.get(instance):
            self._write_journal_record("refused", machine)

    def read_console(self, instance: str) -> bytes:
        """Return the last 64 KiB of a machine's console output, which is empty if there is no console log."""
        console = self._root / instance / "console.log"
        return console.read_bytes()[-65536:] if console.exists() else b""

    def get_state(self, instance: str) -> str:
        """Return a machine's state, such as `booting` or `running`, or an empty string for an unknown machine."""
        machine = self._machines.get(instance)
        return str(machine.record["state"]) if machine else ""

    def _write_journal_record(self, event: str, machine: BootableMachine) -> None:
        record = machine.record
        self._journal.write(
            "machine",
            what=event,
            instance=record["instance"],
            address=record["address"],
            name=record["name"],
            image=record["image"],
            user_data_sha256=hashlib.sha256(machine.user_data).hexdigest(),
        )
