"""Give a process machine a disk of its own. Otherwise, all machines share the disk of this computer."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from playground.load.world import World

DATA_DIRECTORY = "root/var/lib/etcd/default"
"""The data directory of a process machine, relative to the machine's folder."""


@contextmanager
def move_data_to_memory_disk(world: World, number: int, size_bytes: int) -> Iterator[Path]:
    """Restart a member with its data directory on a file system in memory, and yield that directory.

    This needs root. The data is discarded at the end of the block.
    """
    machine, size = world.get_machine(number), len(world.read_cluster_view().voters)
    directory, saved = machine.folder / DATA_DIRECTORY, machine.folder / "saved-data"
    world.kill(number)
    directory.rename(saved)
    directory.mkdir()
    options = f"size={size_bytes},mode=700"
    subprocess.run(["mount", "-t", "tmpfs", "-o", options, "tmpfs", directory], check=True)
    try:
        shutil.copytree(saved, directory, dirs_exist_ok=True)
        world.restart(number)
        world.wait_for_healthy_voters(size)
        yield directory
    finally:
        subprocess.run(["umount", "--lazy", directory], check=True)
