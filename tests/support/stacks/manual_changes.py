"""Change the data of a member behind the stack's back."""

from __future__ import annotations

import signal
import subprocess
from pathlib import Path

from playground.host.waiting import wait_until
from playground.load.world import World
from playground.machines import machines
from playground.machines.containers import build_nsenter_command
from playground.machines.machines import Machine


def force_new_cluster_without_systemd(world: World, machine: Machine) -> None:
    """Start the member once with ``--force-new-cluster``, and then start it as usual."""
    process = Path(f"/proc/{machine.pid}")
    program = (process / "exe").readlink()
    pairs = (process / "environ").read_text().rstrip("\0").split("\0")
    environment = dict(pair.split("=", 1) for pair in pairs)
    machines.write_desired_power_state(machine.folder, running=False)
    # Use SIGTERM as systemd does. After SIGKILL, etcd could forget which entries are committed.
    machines.send_signal(machine, signal.SIGTERM)
    wait_until(lambda: not process.exists(), "its etcd ends")
    url = environment["ETCD_LISTEN_CLIENT_URLS"]
    with (machine.folder / "alone.log").open("wb") as log:
        etcd = subprocess.Popen([program, "--force-new-cluster"], env=environment, stdout=log, stderr=log)
    try:
        wait_until(lambda: len(world.read_cluster_view([url]).voters) == 1, "it is the only member")
    finally:
        etcd.terminate()
        etcd.wait(20)
    world.playground.restart(
        next(candidate for candidate in world.machines if candidate.instance == machine.instance)
    )


def run_on_machine(machine: Machine, *lines: str) -> None:
    """Run these lines on the machine, as root in a login shell."""
    assert machine.pid
    script = "\n".join(("set -eux", *lines))
    subprocess.run(
        build_nsenter_command(machine.pid, "bash", "-lc", script),
        check=True,
        capture_output=True,
        text=True,
        timeout=60,
    )
