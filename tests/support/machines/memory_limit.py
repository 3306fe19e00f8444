"""Limit the memory of processes, as a small instance does. This requires root, and cgroups version 1 or 2."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from playground.host.waiting import wait_until

CGROUP_ROOT = Path("/sys/fs/cgroup")


@contextmanager
def create_memory_cgroup(mebibytes: int) -> Iterator[Path]:
    """Yield the cgroup.procs file of a new cgroup with a memory limit.

    The processes whose IDs are written to the file share that limit, which includes their page cache.
    """
    if os.geteuid():
        pytest.skip("limiting the memory of a process needs root")
    is_version_1 = (CGROUP_ROOT / "memory").is_dir()
    group = (CGROUP_ROOT / "memory" if is_version_1 else CGROUP_ROOT) / f"etcd-resize-{os.getpid()}"
    if not is_version_1:
        (CGROUP_ROOT / "cgroup.subtree_control").write_text("+memory")
    group.mkdir()
    try:
        limit = str(mebibytes << 20)
        (group / ("memory.limit_in_bytes" if is_version_1 else "memory.max")).write_text(limit)
        with suppress(OSError):  # Without swap, the kernel may not provide this file.
            swap, swap_limit = (
                ("memory.memsw.limit_in_bytes", limit) if is_version_1 else ("memory.swap.max", "0")
            )
            (group / swap).write_text(swap_limit)
        yield group / "cgroup.procs"
    finally:
        wait_until(lambda: not (group / "cgroup.procs").read_text(), "the processes have ended")
        group.rmdir()
