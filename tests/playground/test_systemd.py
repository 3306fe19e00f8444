"""The systemd of a process machine answers as the real one of a container machine does."""

from __future__ import annotations

import os
import signal
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from etcd_resize.instance.cloud_init import UNIT, UNITS
from etcd_resize.instance.instance_files import JOIN_FILE
from playground.host.waiting import wait_until
from playground.machines import containers, machines, network
from playground.machines.machines import Conditions, Launch
from playground.machines.process_machine import ProcessMachine, State
from playground.machines.systemd import Unit
from tests.support.containers import healthy, lonely, require

pytestmark = [pytest.mark.integration, pytest.mark.timeout(300)]

Run = Callable[..., tuple[int, str]]
"""Runs a command on the machine, and returns its exit status and what it prints."""
DROP_INS = f"{UNITS}/{UNIT}.d"
PATIENCE = 60.0


@pytest.fixture(params=["process", pytest.param("container", marks=pytest.mark.ci)])
def run(request: pytest.FixtureRequest, etcd: Path, addresses: list[str], tmp_path: Path) -> Iterator[Run]:
    """A machine with the only member of a cluster, which is healthy."""
    with ExitStack() as ending:
        if request.param == "process":
            launch = Launch("i-1", addresses[0], "ami-1", lonely(addresses[0]), "lonely")
            played = ProcessMachine(tmp_path / "i-1", launch, etcd=lambda _: etcd, trusted=tmp_path)
            ending.callback(played.terminate)
            assert played.boot(Conditions())
            address, run = addresses[0], played.run
        else:
            require()
            net = ending.enter_context(network.scratch(tmp_path / "network"))
            address = f"{net.prefix}.1.11"
            booted = ending.enter_context(
                containers.boot(lonely(address), folder=tmp_path / "machine", within=net)
            )

            def run(*command: str) -> tuple[int, str]:
                text = booted.run("sh", "-c", '"$@"; echo "$?"', "sh", *command)
                output, _, status = text.rstrip("\n").rpartition("\n")
                return int(status), f"{output}\n" if output else ""

        wait_until(lambda: healthy(address), "it is healthy", PATIENCE)
        if request.param == "container":
            run("cloud-init", "status", "--wait")
        yield run


def test_systemctl_answers_as_systemd_does(run: Run) -> None:
    def shown(name: str) -> str:
        return run("systemctl", "show", "-p", name, "--value", "etcd")[1].strip()

    def active() -> tuple[int, str]:
        return run("systemctl", "is-active", "etcd")

    def end(number: signal.Signals) -> None:
        pid = shown("MainPID")
        run("kill", f"-{number}", pid)
        wait_until(lambda: shown("MainPID") != pid, "systemd has noticed it", PATIENCE)

    def joined() -> str:
        """What the instance tells the function, without an order."""
        _, output = run("sh", "-c", 'sh "$0" </dev/null', str(Path(JOIN_FILE).with_name("talk.sh")))
        return next(line for line in output.splitlines() if line.startswith("joined "))

    wait_until(lambda: active() == (0, "active\n"), "etcd serves", PATIENCE)
    assert shown("LoadState") == "loaded"
    assert shown("FragmentPath").endswith("/lib/systemd/system/etcd.service")
    assert "/usr/bin/etcd ; argv[]=" in shown("ExecStart")
    assert shown("EnvironmentFiles").endswith(f"{JOIN_FILE} (ignore_errors=no)")
    assert shown("DropInPaths").endswith(f"{DROP_INS}/99-etcd-resize.conf")
    for change in ("touch", "rm"):
        before = shown("DropInPaths")
        assert run(change, f"{DROP_INS}/999.conf")[0] == 0
        assert shown("DropInPaths") == before, "systemd reads files only when it is told to"
        run("systemctl", "daemon-reload")
        assert shown("DropInPaths") != before

    assert (shown("NRestarts"), joined()) == ("0", "joined 0")
    for count in ("1", "2"):
        end(signal.SIGKILL)
        wait_until(lambda: active()[0] == 0, "etcd serves again", PATIENCE)
        assert (shown("NRestarts"), joined()) == (count, f"joined {count}")

    assert run("systemctl", "restart", "etcd")[0] == 0
    assert (active(), shown("NRestarts"), joined()) == ((0, "active\n"), "0", "joined 0")

    end(signal.SIGTERM)  # no failure, so systemd does not restart it
    wait_until(lambda: active() == (3, "inactive\n"), "etcd stays down", PATIENCE)

    run("mv", JOIN_FILE, f"{JOIN_FILE}.away")
    assert run("systemctl", "restart", "etcd")[0] == 0, "an unmet condition is no failure"
    assert active() == (3, "inactive\n")
    run("mv", f"{JOIN_FILE}.away", JOIN_FILE)
    assert active() == (3, "inactive\n"), (
        "systemd looks at a condition only when it is told to start the unit"
    )

    run("cp", JOIN_FILE, f"{JOIN_FILE}.good")
    run("sh", "-c", 'echo ETCD_QUOTA_BACKEND_BYTES=many >>"$0"', JOIN_FILE)
    assert run("systemctl", "restart", "etcd")[0] == 1
    wait_until(lambda: int(shown("NRestarts")) > 1, "systemd tries again and again", PATIENCE)
    assert active() == (3, "activating\n")
    run("mv", f"{JOIN_FILE}.good", JOIN_FILE)
    assert run("systemctl", "restart", "etcd")[0] == 0
    assert (active(), shown("NRestarts")) == ((0, "active\n"), "0")


def test_a_start_fails_while_an_order_replaces_the_settings_and_is_then_repeated(tmp_path: Path) -> None:
    machine = object.__new__(ProcessMachine)
    machine.folder, machine._place, machine._state = tmp_path, tmp_path, State()
    machine._etcd, machine._trusted = tmp_path / "etcd", tmp_path / "ca.pem"
    machine._unit = Unit(None, (), defaultdict(list, EnvironmentFile=[str(tmp_path / "join")]))
    assert machine._start().wait() == 1


def test_a_restart_of_an_ended_etcd_does_not_end_the_new_one(
    etcd: Path, addresses: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a busy machine, the supervisor starts etcd before `systemctl` goes on."""
    launch = Launch("i-1", addresses[0], "ami-1", lonely(addresses[0]), "lonely")
    machine, order = (
        ProcessMachine(tmp_path / "i-1", launch, etcd=lambda _: etcd, trusted=tmp_path),
        machines.order,
    )

    def wait_for(state: str) -> None:
        wait_until(lambda: machine._state.active == state, f"etcd is {state}", PATIENCE)

    def slow_order(folder: Path, *, running: bool) -> None:
        order(folder, running=running)
        wait_for("active")
        monkeypatch.setattr(machines, "send", lambda _, number: signals.append(number))

    signals: list[signal.Signals] = []
    with ExitStack() as ending:
        ending.callback(machine.terminate)
        ending.callback(monkeypatch.undo)
        assert machine.boot(Conditions())
        wait_for("active")
        os.kill(machine._state.pid, signal.SIGTERM)
        wait_for("inactive")
        monkeypatch.setattr(machines, "order", slow_order)
        assert (machine.run("systemctl", "restart", "etcd")[0], signals) == (0, [])
