"""Make a restore fail while a client writes, before or after it has stopped the members."""

from __future__ import annotations

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any

from playground.client.account import PlaygroundError
from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.world import FaultWorld
from playground.host.waiting import wait_until
from playground.machines.machines import Machine
from playground.machines.process_machine import CONFIG_DIR

STAGING_DIR = "root/var/lib/etcd/default/staged"
STAGING_RESULT_FILE = "root/run/etcd-resize/staging-result"
STAGING_MARKER_FILE = "root/run/etcd-resize/staging-marker"


def _take_snapshot(world: FaultWorld) -> str:
    response = world.playground.invoke_function(
        world.stack, "Watch/ClusterMaintenance", {"action": "snapshot"}
    )
    return str(response["Snapshot"])


def _request_restore(world: FaultWorld, snapshot: str, run_id: str) -> dict[str, Any]:
    request = {"stack": f"{world.stack}/stacks/{world.stack}", "run": run_id, "snapshot": snapshot}
    return world.playground.invoke_function(world.stack, "Provider", {"recover": request})


def check_denied_restore_keeps_original_cluster(
    world: FaultWorld, _: ResponseMailbox, *, denied_path: str, error_message: str
) -> None:
    """Attempt a snapshot restore while S3 denies the requests that contain ``denied_path``.

    The restore must be refused with ``error_message``, and the original members must be healthy afterwards.
    """
    members = world.describe_members_by_id()
    snapshot = _take_snapshot(world)
    world.write_control_file("calls", world.build_aws_call_fault_rule(denied_path, "refuse"))
    response = _request_restore(world, snapshot, denied_path)
    world.expect(error_message in response.get("Refused", ""), f"the restore ended with {response}")
    world.wait_for_healthy_voters(len(members))
    world.expect(world.describe_members_by_id() == members, "the cluster has other members")


def check_function_killed_during_staging(world: FaultWorld, _: ResponseMailbox) -> None:
    """Kill the function while a member stages the snapshot, and check that no member stops."""
    snapshot, processes = _take_snapshot(world), _prepare_staging_fault(world, "kill")
    with suppress(PlaygroundError):
        _request_restore(world, snapshot, "killed-while-staging")
    world.wait_for_injection_point("after-stage")
    _expect_staged_data_to_be_deleted(world, _find_staging_machine(world))
    world.expect(world.fingerprint_machines() == processes, "a member has stopped")


def check_power_cut_during_staging(world: FaultWorld, _: ResponseMailbox) -> None:
    """Cut the power of the member that stages the snapshot, and check that no other member stops.

    EC2 still reports the instance as running, so the restore cannot rule out that its etcd is running, too.
    """
    snapshot, processes = _take_snapshot(world), _prepare_staging_fault(world, "pause")
    leader = world.get_machine(world.wait_for_leader_number())
    with ThreadPoolExecutor(1) as pool:
        restore = pool.submit(_request_restore, world, snapshot, "power-cut-while-staging")
        try:
            world.wait_for_injection_point("after-stage")
            machine = _find_staging_machine(world)
            world.power_off(machine)
        finally:
            world.write_control_file("go-on")
    response = restore.result()
    world.expect(machine.name != leader.name, "the leader has staged the snapshot")
    world.expect("may still run" in response.get("Refused", ""), f"the restore ended with {response}")
    world.power_on(machine)
    world.wait_for_healthy_voters(len(processes))
    _expect_staged_data_to_be_deleted(world, machine)
    restarted = [name for name, process in world.fingerprint_machines().items() if process != processes[name]]
    world.expect(restarted == [machine.name], f"these members have restarted: {restarted}")


def _prepare_staging_fault(world: FaultWorld, action: str) -> dict[str, tuple[str, str, int | None]]:
    """Make the function die or pause once a member has begun to stage, and return the machines' fingerprints."""
    for machine in world.machines:  # An earlier fault may have used this stack.
        (machine.folder / STAGING_RESULT_FILE).unlink(missing_ok=True)
    world.write_control_file("points", f"after-stage {action}")
    return world.fingerprint_machines()


def _find_staging_machine(world: FaultWorld) -> Machine:
    (machine,) = (machine for machine in world.machines if (machine.folder / STAGING_RESULT_FILE).exists())
    return machine


def _expect_staged_data_to_be_deleted(world: FaultWorld, machine: Machine) -> None:
    """Let the staged data expire, and run the script of the instance's timer, which a process machine lacks."""
    result_file = machine.folder / STAGING_RESULT_FILE
    wait_until(lambda: "running" not in result_file.read_text(encoding="utf-8"), "the staging has ended")
    with suppress(FileNotFoundError):  # A staging that has failed leaves no marker.
        os.utime(machine.folder / STAGING_MARKER_FILE, (0, 0))
    subprocess.run(["sh", str(machine.folder / "root" / CONFIG_DIR / "limit_logs.sh")], check=True)
    world.expect(not (machine.folder / STAGING_DIR).exists(), f"{machine.name} still has the staged data")


FAULTS = (
    Fault(
        "a restore is killed while a member stages the snapshot",
        "restores",
        "SIGKILL after a member has begun to download and unpack the snapshot",
        "no member stops, and the instance deletes the staged data",
        3,
        2,
        check_function_killed_during_staging,
    ),
    Fault(
        "a restore loses the member that stages the snapshot",
        "restores",
        "the power of that member fails, and EC2 still reports its instance as running",
        "the restore is refused, no other member stops, and the instance deletes the staged data",
        3,
        2,
        check_power_cut_during_staging,
    ),
    Fault(
        "a restore cannot store its last snapshot",
        "restores",
        "S3 refuses the last snapshot, when all members have stopped",
        "the restore is refused, and the old cluster serves again",
        3,
        2,
        partial(
            check_denied_restore_keeps_original_cluster,
            denied_path="/snapshots/last-",
            error_message="cannot take the last snapshot",
        ),
        outage=True,
    ),
    Fault(
        "a restore cannot read its snapshot",
        "restores",
        "S3 refuses to read the snapshot",
        "the restore is refused before a member stops",
        2,
        1,
        partial(
            check_denied_restore_keeps_original_cluster,
            denied_path="/snapshots/2",
            error_message="cannot read",
        ),
    ),
)
