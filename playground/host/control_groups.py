"""Freeze or kill all processes of a container at once, by means of control groups (cgroup v2)."""

from __future__ import annotations

import contextlib
import os
import time
from pathlib import Path

KILL_TIMEOUT_SECONDS = 5.0
"""How long killed processes may take to exit."""
POLL_INTERVAL_SECONDS = 0.01


class ControlGroupError(Exception):
    """An operation on a control group failed."""


def find_current_group() -> Path:
    """Return the directory of this process's control group.

    Raise ControlGroupError if cgroup v2 is not mounted.
    """
    groups = Path("/proc/self/cgroup").read_text(encoding="utf-8").splitlines()
    paths = [line.removeprefix("0::") for line in groups if line.startswith("0::")]
    if not (roots := _find_mount_points(" - cgroup2 ")) or not paths:
        raise ControlGroupError("Container machines need cgroup v2, which is not mounted.")
    return roots[0] / paths[0].lstrip("/")


def set_frozen(group: Path, *, frozen: bool) -> None:
    """Freeze or thaw all processes of a control group, if the group exists."""
    with contextlib.suppress(FileNotFoundError):
        (group / "cgroup.freeze").write_text("1" if frozen else "0", encoding="utf-8")


def is_frozen(group: Path) -> bool:
    """Return whether all processes of a control group are frozen. Freezing takes a few milliseconds."""
    try:
        return "frozen 1" in (group / "cgroup.events").read_text(encoding="utf-8").splitlines()
    except OSError:
        return False


def kill_processes_and_remove_group(group: Path) -> None:
    """Kill all processes in a control group and its subgroups, and remove the groups.

    Do nothing if the group does not exist. Raise ControlGroupError if the processes do not exit in time.
    """
    if not group.exists():
        return
    (group / "cgroup.kill").write_text("1", encoding="utf-8")
    deadline = time.monotonic() + KILL_TIMEOUT_SECONDS
    while "populated 1" in (group / "cgroup.events").read_text(encoding="utf-8"):
        if time.monotonic() > deadline:
            raise ControlGroupError(f"The processes in {group} did not exit after they were killed.")
        time.sleep(POLL_INTERVAL_SECONDS)
    (root,) = [root for root in _find_mount_points(" - cgroup2 ") if group.is_relative_to(root)][:1]
    # If cgroup v1 is mounted too, systemd-nspawn also creates these directories in systemd's hierarchy.
    for hierarchy in (root, *_find_mount_points("name=systemd")):
        for folder, _, _ in os.walk(hierarchy / group.relative_to(root), topdown=False):
            Path(folder).rmdir()


def _find_mount_points(marker: str) -> list[Path]:
    """Return the mount points whose lines in /proc/self/mountinfo contain ``marker``."""
    lines = Path("/proc/self/mountinfo").read_text(encoding="utf-8").splitlines()
    return [Path(line.split()[4]) for line in lines if marker in line]
