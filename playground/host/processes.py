"""Identify a process by its ID and its start time, because the kernel reuses process IDs."""

from __future__ import annotations

from pathlib import Path


def read_start_time(pid: int) -> str | None:
    """Return the start time of a process in clock ticks since boot, or None if the process has exited."""
    try:
        state, *fields = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rpartition(")")[2].split()
    except OSError:
        return None
    return None if state in "ZX" else fields[18]


def is_suspended(pid: int) -> bool:
    """Return whether all threads of a process are suspended by a signal such as SIGSTOP."""
    threads = Path(f"/proc/{pid}/task").glob("*/stat")
    try:
        states = {thread.read_text(encoding="utf-8").rpartition(")")[2].split()[0] for thread in threads}
    except OSError:
        return False
    return states == {"T"}
