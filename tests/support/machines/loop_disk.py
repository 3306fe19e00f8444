"""Provide a file system on a loop device that can lose its power."""

from __future__ import annotations

import fcntl
import os
import shutil
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

DISK_BYTES = 3 * 1024**3
"""The size of the sparse image."""
FS_IOC_SHUTDOWN, SHUTDOWN_WITHOUT_LOG_FLUSH = 0x8004587D, 2
"""The ioctl and its flag with which ext4 and XFS stop writing at once (ioctl_xfs_goingdown(2))."""
MOUNT_OPTIONS = {"ext4": "loop,noauto_da_alloc,commit=600", "xfs": "loop,nouuid"}
"""By default, ext4 would hide some missing syncs, because it flushes replaced files and commits every five seconds."""


class LoopDisk:
    """A file system in an image file, which is mounted at ``path``. Create it with ``mount_loop_disk``."""

    def __init__(self, folder: Path, file_system: str) -> None:
        self.path, self.image = folder / "disk", folder / "disk.img"
        self._options = MOUNT_OPTIONS[file_system]

    def mount(self) -> None:
        subprocess.run(["mount", "-o", self._options, self.image, self.path], check=True)

    def unmount(self) -> None:
        subprocess.run(["umount", "--lazy", self.path], check=True)

    def cut_power(self) -> None:
        """Shut the file system down, and discard everything that has not reached the device."""
        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            if os.fstat(descriptor).st_dev == self.path.parent.stat().st_dev:
                raise RuntimeError(f"{self.path} is not mounted, so this would shut down the host's disk")
            fcntl.ioctl(descriptor, FS_IOC_SHUTDOWN, struct.pack("I", SHUTDOWN_WITHOUT_LOG_FLUSH))
        finally:
            os.close(descriptor)

    def restore_power(self) -> None:
        """Mount a copy of the image, because the mount namespace of another test may still hold the original."""
        self.unmount()
        copy = self.image.with_suffix(".copy")
        subprocess.run(["cp", "--sparse=always", self.image, copy], check=True)
        copy.replace(self.image)
        self.mount()


@contextmanager
def mount_loop_disk(folder: Path, file_system: str) -> Iterator[LoopDisk]:
    """Create and mount a file system, and delete it when the block ends. Skip the test if the host cannot do that."""
    if not (os.access("/dev/loop-control", os.W_OK) and shutil.which(f"mkfs.{file_system}")):
        pytest.skip(f"this test needs root, loop devices and mkfs.{file_system}")
    disk = LoopDisk(folder, file_system)
    disk.path.mkdir()
    with disk.image.open("xb") as image:
        image.truncate(DISK_BYTES)
    subprocess.run([f"mkfs.{file_system}", "-q", disk.image], check=True)
    disk.mount()
    try:
        yield disk
    finally:
        disk.unmount()
        disk.image.unlink()
