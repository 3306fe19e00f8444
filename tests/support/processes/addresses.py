"""Reserve loopback and private addresses for this test process, so that several can run on one host."""

from __future__ import annotations

import fcntl
import os
import socket
import tempfile
from pathlib import Path

_MAX_PROCESSES = 22
"""How many test processes can run at once. Each prefix below takes this many second octets between 100 and 255."""


def _lock_process_number() -> int:
    """Lock and return the first number that no other process holds. The lock lasts until this process exits."""
    for number in range(_MAX_PROCESSES):
        path = Path(tempfile.gettempdir(), f"etcd-resize-tests-{number}.lock")
        try:
            fcntl.flock(os.open(path, os.O_CREAT | os.O_RDWR, 0o666), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:  # Another process holds the lock, or another user owns the file.
            continue
        return number
    raise RuntimeError(f"{_MAX_PROCESSES} test processes run here already: wait until one has ended")


_PROCESS_NUMBER = _lock_process_number()

TESTS_NETWORK, STACKS_NETWORK, RUNTIME_NETWORK, PLAYGROUND_NETWORK, COMMAND_NETWORK, FAULTS_NETWORK = (
    f"127.{100 + kind * _MAX_PROCESSES + _PROCESS_NUMBER}" for kind in range(6)
)
"""The first two octets for clusters that a test starts itself, and for playgrounds with process machines."""
CONTAINERS_NETWORK, STACKS_CONTAINERS_NETWORK, KILLED_PLAYGROUND_NETWORK = (
    f"10.{100 + kind * _MAX_PROCESSES + _PROCESS_NUMBER}" for kind in range(3)
)
"""The first two octets for playgrounds with containers: for playground tests, for stack tests, and for one that is
killed."""


def find_free_port() -> int:
    """Return a free TCP port on 127.0.0.1."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])
