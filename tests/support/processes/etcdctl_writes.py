"""Define a client that writes with ``etcdctl``, to be run as a ``ClientProgram``."""

from __future__ import annotations

WRITE_LOOP_COMMAND = (
    "sh",
    "-c",
    """
put() { for try in 1 2 3 4; do etcdctl --command-timeout=2s put "$@" && return; sleep 1; done; return 1; }
while put /app/etcdctl written > /dev/null; do echo written; sleep 0.2; done
""",
)
"""A shell loop that writes continuously, and exits when a write has failed four times."""
