"""Test that the simulated systemd of a process machine behaves like the real one in a container machine."""

from __future__ import annotations

import os
import signal
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from etcd_resize.instance.cloud_init import ETCD_UNIT, SYSTEMD_UNIT_DIR
from etcd_resize.instance.instance_files import JOIN_FILE
from playground.host.waiting import wait_until
from playground.machines import containers, machines, network
from playground.machines.machines import BootConditions, LaunchSpec
from playground.machines.process_machine import EtcdUnitState, ProcessMachine
from playground.machines.systemd import Unit
from tests.support.machines.containers import (
    is_member_healthy,
    render_default_single_member_user_data,
    require_containers,
)

pytestmark = pytest.mark.integration

RunCommand = Callable[..., tuple[int, str]]
"""A function that runs a command on the machine, and returns its exit status and output."""
DROP_IN_DIRECTORY = f"{SYSTEMD_UNIT_DIR}/{ETCD_UNIT}.d"
TIMEOUT_SECONDS = 60.0


@pytest.fixture(params=["process", pytest.param("container", marks=pytest.mark.long)])
def run(
    request: pytest.FixtureRequest, etcd: Path, addresses: list[str], tmp_path: Path
) -> Iterator[RunCommand]:
    """Boot a machine with a healthy single-member cluster, and yield a function that runs commands on it."""
    with ExitStack() as cleanup:
        if request.param == "process":
            launch = LaunchSpec(
                "i-1", addresses[0], "ami-1", render_default_single_member_user_data(addresses[0]), "lonely"
            )
            process_machine = ProcessMachine(
                tmp_path / "i-1", launch, find_etcd=lambda _: etcd, ca_certificate=tmp_path
            )
            cleanup.callback(process_machine.terminate)
            assert process_machine.boot(BootConditions())
            address, run = addresses[0], process_machine.run
        else:
            require_containers()
            net = cleanup.enter_context(network.create_temporary_network(tmp_path / "network"))
            address = f"{net.prefix}.1.11"
            booted = cleanup.enter_context(
                containers.boot_container(
                    render_default_single_member_user_data(address),
                    folder=tmp_path / "machine",
                    machine_network=net,
                )
            )

            def run(*command: str) -> tuple[int, str]:
                text = booted.run("sh", "-c", '"$@"; echo "$?"', "sh", *command)
                output, _, status = text.rstrip("\n").rpartition("\n")
                return int(status), f"{output}\n" if output else ""

        wait_until(lambda: is_member_healthy(address), "it is healthy", TIMEOUT_SECONDS)
        if request.param == "container":
            run("cloud-init", "status", "--wait")
        yield run


def test_systemctl_behaves_like_real_systemd(run: RunCommand) -> None:
    def show_property(name: str) -> str:
        return run("systemctl", "show", "-p", name, "--value", "etcd")[1].strip()

    def query_active_state() -> tuple[int, str]:
        return run("systemctl", "is-active", "etcd")

    def kill_etcd(number: signal.Signals) -> None:
        pid = show_property("MainPID")
        run("sh", "-c", 'kill "$0" "$1"', f"-{number}", pid)  # A minimal system has only the shell's kill.
        wait_until(lambda: show_property("MainPID") != pid, "systemd has noticed it", TIMEOUT_SECONDS)

    def read_joined_status() -> str:
        """Return the status line that the agent reports to the function when it gets no command."""
        _, output = run("sh", "-c", 'sh "$0" </dev/null', str(Path(JOIN_FILE).with_name("agent.sh")))
        return next(line for line in output.splitlines() if line.startswith("joined "))

    wait_until(lambda: query_active_state() == (0, "active\n"), "etcd serves", TIMEOUT_SECONDS)
    assert show_property("LoadState") == "loaded"
    assert show_property("FragmentPath").endswith("/lib/systemd/system/etcd.service")
    assert "/usr/bin/etcd ; argv[]=" in show_property("ExecStart")
    assert show_property("EnvironmentFiles").endswith(f"{JOIN_FILE} (ignore_errors=no)")
    assert show_property("DropInPaths").endswith(f"{DROP_IN_DIRECTORY}/99-etcd-resize.conf")
    for change in ("touch", "rm"):
        before = show_property("DropInPaths")
        assert run(change, f"{DROP_IN_DIRECTORY}/999.conf")[0] == 0
        assert show_property("DropInPaths") == before, "systemd reads files only when it is told to"
        run("systemctl", "daemon-reload")
        assert show_property("DropInPaths") != before

    assert (show_property("NRestarts"), read_joined_status()) == ("0", "joined 0")
    for count in ("1", "2"):
        kill_etcd(signal.SIGKILL)
        wait_until(lambda: query_active_state()[0] == 0, "etcd serves again", TIMEOUT_SECONDS)
        assert (show_property("NRestarts"), read_joined_status()) == (count, f"joined {count}")

    assert run("systemctl", "restart", "etcd")[0] == 0
    assert (query_active_state(), show_property("NRestarts"), read_joined_status()) == (
        (0, "active\n"),
        "0",
        "joined 0",
    )

    kill_etcd(signal.SIGTERM)  # This is a clean exit, so systemd does not restart etcd.
    wait_until(lambda: query_active_state() == (3, "inactive\n"), "etcd stays down", TIMEOUT_SECONDS)

    run("mv", JOIN_FILE, f"{JOIN_FILE}.away")
    assert run("systemctl", "restart", "etcd")[0] == 0, "an unmet condition is no failure"
    assert query_active_state() == (3, "inactive\n")
    run("mv", f"{JOIN_FILE}.away", JOIN_FILE)
    assert query_active_state() == (3, "inactive\n"), (
        "systemd looks at a condition only when it is told to start the unit"
    )

    run("cp", JOIN_FILE, f"{JOIN_FILE}.good")
    run("sh", "-c", 'echo ETCD_QUOTA_BACKEND_BYTES=many >>"$0"', JOIN_FILE)
    assert run("systemctl", "restart", "etcd")[0] == 1
    wait_until(lambda: int(show_property("NRestarts")) > 1, "systemd tries again and again", TIMEOUT_SECONDS)
    assert query_active_state() == (3, "activating\n")
    run("mv", f"{JOIN_FILE}.good", JOIN_FILE)
    assert run("systemctl", "restart", "etcd")[0] == 0
    # NRestarts is not checked, because systemd does not always reset it while it is retrying by itself.
    assert query_active_state() == (0, "active\n")


def test_start_fails_while_the_agent_is_replacing_the_environment_file(tmp_path: Path) -> None:
    machine = object.__new__(ProcessMachine)
    machine.folder, machine._safe_folder, machine._state = tmp_path, tmp_path, EtcdUnitState()
    machine._etcd_binary, machine._ca_certificate = tmp_path / "etcd", tmp_path / "ca.pem"
    machine._unit = Unit(None, (), defaultdict(list, EnvironmentFile=[str(tmp_path / "join")]))
    assert machine._start_main_process().wait() == 1


def test_restart_of_exited_etcd_does_not_kill_the_new_process(
    etcd: Path, addresses: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a busy machine, the supervisor starts etcd before `systemctl` continues."""
    launch = LaunchSpec(
        "i-1", addresses[0], "ami-1", render_default_single_member_user_data(addresses[0]), "lonely"
    )
    machine = ProcessMachine(tmp_path / "i-1", launch, find_etcd=lambda _: etcd, ca_certificate=tmp_path)
    original_write = machines.write_desired_power_state

    def wait_for(state: str) -> None:
        wait_until(lambda: machine._state.active_state == state, f"etcd is {state}", TIMEOUT_SECONDS)

    def write_power_state_slowly(folder: Path, *, running: bool) -> None:
        original_write(folder, running=running)
        wait_for("active")
        monkeypatch.setattr(machines, "send_signal", lambda _, number: signals.append(number))

    signals: list[signal.Signals] = []
    with ExitStack() as cleanup:
        cleanup.callback(machine.terminate)
        cleanup.callback(monkeypatch.undo)
        assert machine.boot(BootConditions())
        wait_for("active")
        os.kill(machine._state.pid, signal.SIGTERM)
        wait_for("inactive")
        monkeypatch.setattr(machines, "write_desired_power_state", write_power_state_slowly)
        assert (machine.run("systemctl", "restart", "etcd")[0], signals) == (0, [])
