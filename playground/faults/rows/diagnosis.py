"""Fill disks and cut links between members, and check that ``etcd-resize status`` names the cause."""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Callable
from pathlib import Path

from etcd_resize.errors import EtcdResizeError
from playground.client.account import PlaygroundError
from playground.faults.fault import Fault
from playground.faults.mailbox import ResponseMailbox
from playground.faults.world import FaultWorld
from playground.host.waiting import wait_until
from playground.load.memory_disk import move_data_to_memory_disk

MIB = 1024**2
SMALL_DISK_BYTES = 200 * MIB
"""The size of a small disk. An empty etcd needs about 125 MiB of it for two files of its write-ahead log."""
LARGE_VALUE = "-" * 10**6
MAX_LARGE_WRITES = 100
STATUS_TIMEOUT_SECONDS = 60.0
REFUSAL_TIMEOUT_SECONDS = 300.0


def _wait_for_status(world: FaultWorld, *texts: str) -> str:
    """Run ``etcd-resize status`` until it prints all these texts, and return its output."""
    outputs = [""]

    def prints_all_texts() -> bool:
        command = ("etcd-resize", "status", "--stack", world.stack)
        outputs.append(
            world.playground.run_command(*command, timeout=STATUS_TIMEOUT_SECONDS, check=False).stdout
        )
        return all(text in outputs[-1] for text in texts)

    try:
        wait_until(prints_all_texts, f"status prints {texts}", STATUS_TIMEOUT_SECONDS)
    except TimeoutError as timeout:
        raise PlaygroundError(f"{timeout}. It prints: {outputs[-1]}") from timeout
    return outputs[-1]


def _fill_disk(directory: Path, free_bytes: int) -> None:
    """Enlarge a file named ``filler`` on a small disk until only ``free_bytes`` are left."""
    if not directory.is_mount():
        raise PlaygroundError(f"{directory} is not a disk of its own")
    with (directory / "filler").open("ab") as filler:
        os.posix_fallocate(filler.fileno(), filler.tell(), shutil.disk_usage(directory).free - free_bytes)


def _write_until_member_fails(world: FaultWorld, number: int) -> None:
    """Write large values through a member until it fails, because its database cannot grow."""
    member = world.get_member(number)
    with world.connect() as client, contextlib.suppress(EtcdResizeError):
        for count in range(MAX_LARGE_WRITES):
            client.measure_write_latency(member, f"/large/{count}", LARGE_VALUE)


def check_member_with_full_disk_is_replaced(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that ``status`` warns of a filling disk, names it when etcd has stopped, and advises a replacement."""
    name, advice = f"{world.stack}-3", f"Next: etcd-resize --stack {world.stack} replace {world.stack}-3"
    world.make_leader(1)
    with move_data_to_memory_disk(world, 3, SMALL_DISK_BYTES) as directory:
        _fill_disk(directory, 10 * MIB)
        _wait_for_status(world, "a disk is filling up", f"{name} has", advice)
        _fill_disk(directory, 0)
        _write_until_member_fails(world, 3)
        _wait_for_status(world, f"{name}: its disk is full", advice)
        world.resize(3, **world.build_replacement_parameters(3))


def check_only_member_survives_full_disk(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that ``status`` advises no rebuild if a full disk has stopped a cluster whose data is intact."""
    with move_data_to_memory_disk(world, 1, SMALL_DISK_BYTES) as directory:
        _fill_disk(directory, 0)
        _write_until_member_fails(world, 1)
        printed = _wait_for_status(world, f"{world.stack}-1: its disk is full")
        world.expect(
            "Next:" not in printed and "security group" not in printed, f"status misleads: {printed}"
        )
        (directory / "filler").unlink()
        world.wait_for_healthy_voters(1)
        world.resize(1, **world.build_replacement_parameters(1))  # The small disk is about to disappear.


def _restart_with_closed_peer_ports(world: FaultWorld, *numbers: int) -> None:
    """Restart these members so that no peer can connect to them. They can still connect to their peers."""
    world.write_control_file("machines", *(f"{world.stack}-{number} deaf" for number in numbers))
    for number in numbers:
        world.restart(number)
        world.wait_for_healthy_voters(world.size)


def _reopen_peer_ports(world: FaultWorld, *numbers: int) -> None:
    """Restart these members with their usual peer ports, and wait until ``status`` finds all links working."""
    world.write_control_file("machines")
    for number in numbers:
        world.restart(number)
        world.wait_for_healthy_voters(world.size)
    _wait_for_status(world, "3 of 3 members are healthy")


def check_one_way_partition_is_named(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that ``status`` names the member to which nobody can connect, although all members serve."""
    stack = world.stack
    world.make_leader(1)
    _restart_with_closed_peer_ports(world, 3)
    _wait_for_status(world, f"{stack}-1 and {stack}-2 cannot connect to {stack}-3", "3 of 3")
    _reopen_peer_ports(world, 3)


def check_separated_followers_are_named(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that ``status`` names two followers that cannot reach each other, and that they cost no write.

    Only the leader connects them, so it must be neither restarted nor removed.
    """
    stack = world.stack
    cause = f"{stack}-1 and {stack}-2 cannot reach each other"
    world.make_leader(3)
    _restart_with_closed_peer_ports(world, 1, 2)
    _wait_for_status(world, "something is wrong", cause)
    for command in (("restart", f"{stack}-3"), ("resize", "2")):
        result = world.playground.run_command(
            "etcd-resize", *command, "--stack", stack, timeout=REFUSAL_TIMEOUT_SECONDS, check=False
        )
        world.expect(
            result.returncode and cause in result.stdout, f"{command[0]} was not refused: {result.stdout}"
        )
    _reopen_peer_ports(world, 1, 2)


def check_partition_without_quorum_needs_no_repair(world: FaultWorld, _: ResponseMailbox) -> None:
    """Check that ``status`` blames the network if the two members that run cannot reach each other."""
    stack = world.stack
    world.make_leader(1)
    _restart_with_closed_peer_ports(world, 2, 3)
    world.kill(1)
    printed = _wait_for_status(
        world, "no quorum", f"{stack}-2 and {stack}-3 cannot reach each other", "port 2380"
    )
    world.expect("Next:" not in printed, f"status advises a command: {printed}")
    world.restart(1)
    _reopen_peer_ports(world, 2, 3)


def _build_disk_fault(
    name: str, after: str, size: int, run: Callable[[FaultWorld, ResponseMailbox], None]
) -> Fault:
    return Fault(
        name=name,
        group="diagnosis",
        cause="another file takes all free space, and clients write",
        after=after,
        size=size,
        next_size=2,
        run=run,
        outage=True,
        alone=True,
        skip=lambda: "" if os.geteuid() == 0 else "giving a machine its own small disk needs root (tmpfs)",
    )


FAULTS = (
    _build_disk_fault(
        "a disk fills up on one of three members",
        "status warns before etcd stops, and a replacement ends the outage",
        3,
        check_member_with_full_disk_is_replaced,
    ),
    _build_disk_fault(
        "a disk fills up on the only member",
        "status names the disk, and etcd returns with all writes when there is room",
        1,
        check_only_member_survives_full_disk,
    ),
    Fault(
        "a partition in one direction",
        "diagnosis",
        "no member can connect to the peer port of one follower",
        "status names the member",
        3,
        2,
        check_one_way_partition_is_named,
    ),
    Fault(
        "a partition between two followers",
        "diagnosis",
        "the followers reach only the leader",
        "status names both, and the leader is neither restarted nor removed",
        3,
        2,
        check_separated_followers_are_named,
    ),
    Fault(
        "a partition between two followers, and the leader dies",
        "diagnosis",
        "the two members that run cannot reach each other",
        "status names the network, and advises no rebuild",
        3,
        2,
        check_partition_without_quorum_needs_no_repair,
        outage=True,
    ),
)
