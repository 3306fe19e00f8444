"""Start the processes of Lambda functions through ``fork_server.py``, and control them like other subprocesses."""

from __future__ import annotations

import contextlib
import json
import os
import select
import signal
import socket
import subprocess
import threading
from collections.abc import Mapping
from pathlib import Path

FORK_SERVER_SCRIPT = Path(__file__).with_name("fork_server.py")


class ForkServer:
    """A running ``fork_server.py``. It exits together with the local AWS."""

    def __init__(self, python: str, environment: Mapping[str, str]) -> None:
        """Start the fork server with this interpreter, without the ``sitecustomize`` that adapts a function."""
        self._lock = threading.Lock()
        self._requests, server_end = socket.socketpair()
        with server_end:
            self._process = subprocess.Popen(
                [python, "-P", FORK_SERVER_SCRIPT],
                stdin=server_end.fileno(),
                env={name: value for name, value in environment.items() if name != "PYTHONPATH"},
            )

    @property
    def is_running(self) -> bool:
        """Return whether the fork server can still take requests."""
        return self._process.poll() is None

    def close(self) -> None:
        """Stop the fork server. The processes that it has started continue to run."""
        self._requests.close()
        self._process.wait()

    def start_script(self, script: str, directory: str, environment: Mapping[str, str]) -> ForkedProcess:
        """Run a Python script in a new process, with pipes as its standard streams."""
        stdin, stdout, stderr, lifetime = (os.pipe() for _ in range(4))
        request = json.dumps({"script": script, "directory": directory, "environment": environment})
        child_ends = [stdin[0], stdout[1], stderr[1], lifetime[1]]
        # The socket is a stream, so the next request must wait until this one has been answered.
        with self._lock:
            try:
                socket.send_fds(self._requests, [b" "], child_ends)
                self._requests.sendall(f"{request}\n".encode())
            finally:
                for descriptor in child_ends:
                    os.close(descriptor)
            return ForkedProcess(stdin[1], stdout[0], stderr[0], lifetime[0])


class ForkedProcess:
    """The part of ``subprocess.Popen`` that ministack uses, for a process that the fork server has started.

    The process is not a child of this one, so its exit status is unknown. ministack only asks whether it has exited.
    """

    UNKNOWN_EXIT_STATUS = -1

    def __init__(self, stdin: int, stdout: int, stderr: int, lifetime_pipe: int) -> None:
        """Take over the pipes, and wait until the process has reported its ID."""
        self.stdin = os.fdopen(stdin, "w", encoding="utf-8", buffering=1)
        self.stdout = os.fdopen(stdout, encoding="utf-8")
        self.stderr = os.fdopen(stderr, encoding="utf-8")
        self._lifetime_pipe = os.fdopen(lifetime_pipe, "rb", buffering=0)
        if not (line := self._lifetime_pipe.readline()):
            raise RuntimeError("The fork server has exited. logs/cloudformation.log has its output.")
        self.pid = int(line)

    def close(self) -> None:
        """Close the pipes to the process."""
        for pipe in (self.stdin, self.stdout, self.stderr, self._lifetime_pipe):
            pipe.close()

    def _has_exited_within(self, seconds: float | None) -> bool:
        # select.select would fail for a file descriptor above 1023.
        poller = select.poll()
        poller.register(self._lifetime_pipe, select.POLLIN)
        return bool(poller.poll(None if seconds is None else seconds * 1000))

    def poll(self) -> int | None:
        """Return None if the process is still running."""
        return self.UNKNOWN_EXIT_STATUS if self._has_exited_within(0) else None

    def wait(self, timeout: float | None = None) -> int:
        """Wait until the process has exited, or raise subprocess.TimeoutExpired."""
        if not self._has_exited_within(timeout):
            raise subprocess.TimeoutExpired(f"process {self.pid}", timeout or 0)
        return self.UNKNOWN_EXIT_STATUS

    def terminate(self) -> None:
        """Send SIGTERM to the process."""
        self._send_signal(signal.SIGTERM)

    def kill(self) -> None:
        """Send SIGKILL to the process."""
        self._send_signal(signal.SIGKILL)

    def _send_signal(self, number: signal.Signals) -> None:
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)
