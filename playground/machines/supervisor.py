"""Define the base class that supervises a running machine, and the machines that are containers.

Each machine has a supervisor thread that polls the desired power state in the machine's folder (see
`machines.write_desired_power_state`). This lets any process stop the machine and start it again.
"""

from __future__ import annotations

import itertools
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from playground.host import json_files
from playground.host.processes import read_start_time
from playground.machines import containers, machines
from playground.machines.containers import Container
from playground.machines.machines import BootConditions, LaunchSpec, Machine
from playground.machines.network import Network

POLL_INTERVAL_SECONDS = 0.05
"""How often a supervisor polls for a new run request while its machine is down."""


class SupervisedMachine:
    """The base class of both kinds of machines, which manages the state folder and the supervisor thread.

    A subclass implements the first boot (`_prepare_first_boot`) and each start (`_start_main_process`).
    `_get_restart_delay` decides whether and when the machine restarts after it has exited by itself.
    `stop_timeout_seconds` is how long the machine may take to stop.
    """

    kind: str
    stop_timeout_seconds: float

    def __init__(self, folder: Path, launch: LaunchSpec, name: str = "") -> None:
        self.folder = folder
        self.user_data = launch.user_data
        self._record: dict[str, Any] = {
            "kind": self.kind,
            "instance": launch.instance,
            "address": launch.address,
            "image": launch.image,
            "name": name,
            "state": "never-booted",
            "pid": None,
            "started": "",
            "protected": False,
        }
        self._terminated = threading.Event()
        self._lock = threading.Lock()
        self._supervisor = threading.Thread(
            target=self._start_machine_on_each_power_on_request,
            daemon=True,
            name=f"machine-{launch.instance}",
        )
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "user-data").write_bytes(launch.user_data)
        self.update_record()

    @property
    def record(self) -> dict[str, Any]:
        """Return the machine's record. It is neither ahead of machine.json nor behind it."""
        with self._lock:
            return dict(self._record)

    def boot(self, conditions: BootConditions) -> bool:
        """Boot the machine for the first time, start its supervisor thread, and return whether it could boot."""
        if not self._prepare_first_boot(conditions):
            return False
        self.update_record(state="stopped")
        self._supervisor.start()
        self._wait_until(lambda: self.record["state"] != "stopped")
        return True

    def set_user_data(self, user_data: bytes) -> None:
        """Replace the machine's UserData."""
        self.user_data = user_data
        (self.folder / "user-data").write_bytes(user_data)

    def reboot(self) -> None:
        """Restart the machine, and wait until it is running again. Do nothing if it has never booted."""
        previous_start_time = self.record["started"]
        if self._supervisor.ident is not None:
            machines.restart(self._get_machine_state())
            self._wait_until(
                lambda: self.record["state"] == "running" and self.record["started"] != previous_start_time
            )

    def terminate(self) -> None:
        """Shut the machine down permanently, and kill it if it takes longer than `stop_timeout_seconds`."""
        self._terminated.set()
        machines.send_signal(self._get_machine_state(), signal.SIGTERM)
        machines.resume(self._get_machine_state())  # A paused machine does not react to SIGTERM.
        if self._supervisor.ident is not None:
            self._supervisor.join(self.stop_timeout_seconds)
            machines.send_signal(self._get_machine_state(), signal.SIGKILL)
            self._supervisor.join()
        self.update_record(state="terminated", pid=None)

    @staticmethod
    def _delete_etcd_data(root: Path) -> None:
        """Delete etcd's data below the root directory of a terminated machine, as EC2 deletes its volume.

        Even an empty member takes over 60 MB, and a test run launches hundreds. The logs stay for debugging.
        """
        # The machine may never have had data, or a test may have mounted a disk there.
        shutil.rmtree(root / "var/lib/etcd", ignore_errors=True)

    def update_record(self, **changes: object) -> None:
        """Update fields of the machine's record, and write the record to machine.json."""
        with self._lock:
            self._record.update(changes)
            json_files.write_atomically(self.folder / "machine.json", self._record)

    def _prepare_first_boot(self, conditions: BootConditions) -> bool:
        """Prepare the machine for its first boot, and return whether it can boot."""
        raise NotImplementedError

    def _can_start(self) -> bool:
        """Return whether the machine's main process may start.

        If it may not, the supervisor thread waits for the next request to start the machine.
        """
        return True

    def _start_main_process(self) -> subprocess.Popen[bytes]:
        """Start the machine's main process, and return it."""
        raise NotImplementedError

    def _clean_up_after_exit(self) -> None:
        """Clean up after the machine's main process has exited."""

    def _get_restart_delay(self, status: int, attempt: int) -> float | None:
        """Return how many seconds to wait before restarting a machine whose main process has exited.

        Return None if the machine must stay down.
        """
        raise NotImplementedError

    def _get_machine_state(self) -> Machine:
        """Return an immutable view of the machine's current state."""
        return Machine(**self.record, user_data=self.user_data, folder=self.folder)

    def _start_machine_on_each_power_on_request(self) -> None:
        """Run the supervisor thread's loop, which starts the machine each time that it is asked to power on.

        The loop polls the desired power state in the machine's folder, and ends when the machine is terminated.
        """
        handled_number = -1
        while not self._terminated.is_set():
            request = machines.read_desired_power_state(self.folder)
            if not request["running"] or request["number"] == handled_number:
                self._terminated.wait(POLL_INTERVAL_SECONDS)
                continue
            handled_number = request["number"]
            if self._can_start():
                self._run_with_restarts(handled_number)

    def _run_with_restarts(self, request_number: int) -> None:
        """Run the machine's main process, and restart it after each exit if the restart policy allows that.

        Return when the process stays down, when the machine is terminated, or when a newer request to start or stop
        the machine arrives.
        """
        for attempt in itertools.count():
            status = self._run_main_process(request_number)
            if self._detect_new_power_request_and_record_stop(request_number):
                return
            restart_delay = self._get_restart_delay(status, attempt)
            if restart_delay is None:
                break
            self._wait_for_new_power_request(restart_delay, request_number)
            if self._detect_new_power_request_and_record_stop(request_number):
                return
        self.update_record(state="exited", pid=None)

    def _detect_new_power_request_and_record_stop(self, request_number: int) -> bool:
        """Return whether the machine has been terminated, or has received a newer request to start or stop.

        If the machine must now stay down, also set its state to `stopped`.
        """
        request = machines.read_desired_power_state(self.folder)
        if self._terminated.is_set() or not request["running"]:
            self.update_record(state="stopped", pid=None)
            return True
        return bool(request["number"] != request_number)

    def _wait_for_new_power_request(self, seconds: float, request_number: int) -> None:
        """Wait up to `seconds` for a new request to start or stop the machine.

        The wait also ends if the machine is terminated.
        """
        deadline = time.monotonic() + seconds
        while (
            time.monotonic() < deadline
            and machines.read_desired_power_state(self.folder)["number"] == request_number
        ):
            if self._terminated.wait(min(POLL_INTERVAL_SECONDS, seconds)):
                return

    def _run_main_process(self, request_number: int) -> int:
        """Start the machine's main process, wait for it to exit, and return its exit status."""
        process = self._start_main_process()
        self.update_record(state="running", pid=process.pid, started=read_start_time(process.pid) or "")

        # A request that has arrived during the start could not signal this process, which was not recorded yet.
        request = machines.read_desired_power_state(self.folder)
        if not request["running"]:
            process.kill()
        elif request["number"] != request_number or self._terminated.is_set():
            process.terminate()

        status = process.wait()
        self._clean_up_after_exit()
        return status

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        """Wait up to `stop_timeout_seconds` for a condition, without raising an error on timeout."""
        deadline = time.monotonic() + self.stop_timeout_seconds
        while not condition() and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL_SECONDS)


class ContainerMachine(SupervisedMachine):
    """A machine of the kind `container`, which is a Debian system with its own systemd and cloud-init."""

    kind = "container"
    stop_timeout_seconds = containers.STOP_TIMEOUT_SECONDS

    def __init__(
        self,
        folder: Path,
        launch: LaunchSpec,
        *,
        base: Path,
        machine_network: Network,
        prepare: Callable[[Path], None],
    ) -> None:
        """Create the container on the root file system `base`.

        `prepare` adds files to the machine before it boots.
        """
        super().__init__(folder, launch, launch.name)
        external_addresses = {
            machine_network.s3_address: launch.reachability.s3,
            machine_network.internet_address: launch.reachability.internet,
        }
        self._container = Container(
            folder,
            launch.user_data,
            base=base,
            machine_network=machine_network,
            address=launch.address,
            instance=launch.instance,
            prepare=prepare,
            unreachable=[address for address, is_reachable in external_addresses.items() if not is_reachable],
        )
        self.update_record(control_group=str(self._container.control_group), port=self._container.port)

    def set_user_data(self, user_data: bytes) -> None:
        """Replace the machine's UserData, including the copy that cloud-init reads."""
        self._container.set_user_data(user_data)
        super().set_user_data(user_data)

    def terminate(self) -> None:
        """Shut the machine down permanently, release its address, and delete etcd's data."""
        super().terminate()
        self._container.kill_and_detach_from_network()
        self._delete_etcd_data(self._container.upper_dir)

    def _prepare_first_boot(self, conditions: BootConditions) -> bool:
        return conditions.can_boot

    def _start_main_process(self) -> subprocess.Popen[bytes]:
        return self._container.start()

    def _clean_up_after_exit(self) -> None:
        self._container.wait_for_exit_and_kill_leftovers()

    def _get_restart_delay(self, status: int, _attempt: int) -> float | None:
        return 0 if status == containers.REBOOT_EXIT_STATUS else None
