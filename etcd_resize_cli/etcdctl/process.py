"""Run etcdctl against the relay's sockets. It inherits the standard streams, so its output stays as it is."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial

from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.etcdctl.arguments import PER_MEMBER_COMMANDS, REFUSED_FLAGS, EtcdctlArguments
from etcd_resize_cli.etcdctl.relay import Relay
from etcd_resize_cli.terminal.activity import hide_activity
from etcd_resize_cli.terminal.output import print_to_stderr
from etcd_resize_cli.terminal.signals import record_signal

DEFAULT_TIMEOUTS = {"--command-timeout": "30s", "--dial-timeout": "30s"}
"""etcdctl's own defaults of five and two seconds leave no time for Lambda, or for passing over a dead member."""
IGNORED_VARIABLES = ("ETCDCTL_API", "HTTPS_PROXY", "https_proxy")
"""The variables that would keep etcdctl from the sockets, besides those of the refused flags."""
FORWARDED_SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM)
SIGNAL_STATUS_OFFSET = 128
"""A shell reports the death from a signal as this number plus the number of the signal."""

UNKNOWN_OUTCOME_MESSAGE = (
    "The outcome of the write is unknown: etcd may have applied it, or may still apply it. It was not repeated."
    " Read the current state before you try again."
)


def find_etcdctl() -> str:
    """Return the path of the user's etcdctl. Raise CommandError if it is not installed."""
    if path := shutil.which("etcdctl"):
        return path
    raise CommandError(
        "etcdctl is not on your PATH. Install version 3.4 or newer: run sudo apt install etcd-client on Debian and"
        " Ubuntu, or brew install etcd on macOS, or download it from https://github.com/etcd-io/etcd/releases"
    )


def run_etcdctl(program: str, arguments: EtcdctlArguments, relay: Relay) -> int:
    """Run etcdctl with its calls going through the relay, and return its exit status."""
    from etcd_resize_cli.etcdctl.sockets import serve_sockets  # noqa: PLC0415 - Only a run needs grpcio.

    if arguments.command in PER_MEMBER_COMMANDS:
        forwarders = {name: partial(relay.forward_call, [name]) for name in relay.urls}
    else:
        # With one socket, the relay passes over a dead member, and etcdctl has no failed attempt to log.
        forwarders = {"any-member": partial(relay.forward_call, list(relay.urls))}

    command_line = [program, *build_timeout_flags(os.environ), *arguments.words]
    signals = _SignalForwarder()
    with signals.install():
        with hide_activity(), serve_sockets(forwarders) as endpoints:
            environment = build_environment(os.environ, endpoints)
            with subprocess.Popen(command_line, env=environment) as process:
                signals.forward_to(process)
                status = process.wait()

        if relay.has_unresolved_write:
            print_to_stderr(UNKNOWN_OUTCOME_MESSAGE)
        if status and relay.failure_note:
            print_to_stderr(relay.failure_note)
    return status if status >= 0 else SIGNAL_STATUS_OFFSET - status


def build_timeout_flags(inherited: Mapping[str, str]) -> list[str]:
    """Return the flags for the default timeouts, or for those in the user's variables. A later flag overrides them.

    Variables would not do, because most commands of etcdctl start their timeout before they read the environment.
    """
    return [
        f"{flag}={inherited.get(_get_variable_name(flag)) or timeout}"
        for flag, timeout in DEFAULT_TIMEOUTS.items()
    ]


def build_environment(inherited: Mapping[str, str], endpoints: Sequence[str]) -> dict[str, str]:
    """Return etcdctl's environment, without the variables that ``etcd-resize connect`` has set for any cluster.

    The variables of the timeouts are left out, too, because etcdctl refuses a flag whose variable is set.
    """
    ignored = {*IGNORED_VARIABLES, *map(_get_variable_name, (*REFUSED_FLAGS, *DEFAULT_TIMEOUTS))}
    environment = {name: value for name, value in inherited.items() if name not in ignored}
    return environment | {"ETCDCTL_ENDPOINTS": ",".join(endpoints)}


def _get_variable_name(flag: str) -> str:
    return f"ETCDCTL_{flag.lstrip('-').replace('-', '_').upper()}"


class _SignalForwarder:
    """Lets a signal end etcdctl first. This process removes the sockets, and dies from the signal when it exits."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._signals: list[int] = []

    @contextmanager
    def install(self) -> Iterator[None]:
        """Handle the signals during the block, except those that are ignored, as under ``nohup``."""
        numbers = [number for number in FORWARDED_SIGNALS if signal.getsignal(number) != signal.SIG_IGN]
        previous = {number: signal.signal(number, self._handle_signal) for number in numbers}
        # A connection that AWS has closed must cause an error, and not end the process silently.
        previous[signal.SIGPIPE] = signal.signal(signal.SIGPIPE, signal.SIG_IGN)
        try:
            yield
        finally:
            for number, handler in previous.items():
                signal.signal(number, handler)
            for received in self._signals:
                record_signal(received)

    def forward_to(self, process: subprocess.Popen[bytes]) -> None:
        """Send all signals to this process, including those that have arrived before it started."""
        self._process = process
        for number in self._signals:
            process.send_signal(number)

    def _handle_signal(self, number: int, _frame: object) -> None:
        self._signals.append(number)
        if self._process:
            self._process.send_signal(number)
