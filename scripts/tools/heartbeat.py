"""Run a quiet command, and report at regular intervals that it is still running.

    python3 -m scripts.tools.heartbeat MESSAGE COMMAND ...

This module uses only the standard library, because it runs before anything is installed.
"""

from __future__ import annotations

import signal
import subprocess
import sys
import time

INTERVAL_SECONDS = 15.0
SIGNAL_STATUS_OFFSET = 128
"""A shell reports a command that a signal has killed with this exit status plus the signal's number."""


def wait_with_heartbeat(process: subprocess.Popen[bytes], message: str, interval: float) -> int:
    """Print the message every ``interval`` seconds until the process exits, and return its exit status."""
    started = time.monotonic()
    while True:
        try:
            status = process.wait(interval)
        except subprocess.TimeoutExpired:
            print(f"{message} ({time.monotonic() - started:.0f} s)", flush=True)
        else:
            return status if status >= 0 else SIGNAL_STATUS_OFFSET - status


def main(message: str, *command: str) -> int:
    """Run the command with a heartbeat, and return its exit status."""
    with subprocess.Popen(command) as process:
        # The terminal sends Ctrl-C to the command too, whereas make sends SIGTERM only to this process.
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.signal(signal.SIGTERM, lambda *_: process.terminate())
        return wait_with_heartbeat(process, message, INTERVAL_SECONDS)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
