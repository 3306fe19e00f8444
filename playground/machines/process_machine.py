"""Run a machine as an etcd process on a loopback address, with a minimal emulation of systemd.

The machine runs the stack's part of the UserData, including all of its programs, with their paths relocated into
the machine's folder. Only `systemctl`, `journalctl`, `id` and the installation of etcd are faked.
"""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import os
import re
import shlex
import signal
import socket
import ssl
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from playground.machines import machines, userdata
from playground.machines.machines import BootConditions, LaunchSpec, Reachability
from playground.machines.supervisor import POLL_INTERVAL_SECONDS, SupervisedMachine
from playground.machines.systemd import Unit, parse_assignments
from playground.machines.userdata import InvalidUserData

RESTART_DELAY_SECONDS = 1.0
"""How long systemd waits before it restarts etcd (RestartSec)."""
DOWNLOAD_TIMEOUT_SECONDS = 10.0
"""How long the local S3 may take to send a UserData that was too large for the response to CloudFormation."""
STOP_TIMEOUT_SECONDS = 5.0
"""How long etcd may take to exit after SIGTERM before it is killed."""
CONFIG_DIR = "etc/etcd-resize"
S3_HOST = "127.0.0.1"
"""The address at which a process machine reaches the local S3."""
TIMEOUT_MESSAGE = "<urlopen error timed out>"
KERNEL_PANIC_MESSAGE = "Kernel panic - not syncing: VFS: Unable to mount root fs"
"""The console output of a machine that does not boot."""
CLEAN_EXIT_STATUSES = {
    0,
    *(-number for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGPIPE)),
}
"""The exit statuses after which Restart=on-failure does not restart etcd (see systemd.service(5))."""
RELOCATED_PATH_PATTERN = re.compile(
    r"(?<![\w./*])/(?:etc|var|run|data|mnt|srv|usr/lib|usr/local|usr/bin/etcd|proc/stat)(?![\w-])"
)
"""The paths that are relocated into the machine's folder. All other paths refer to the host.

A machine has no /proc/stat, because the steal time of the host would make all of its machines look starved.
"""
SHELL_SAFE_PATH_PATTERN = re.compile(r"[A-Za-z0-9/._+-]+")
"""A path that scripts and units can use without quoting."""
ETCD_BINARY_PATHS = (
    "usr/bin/etcd",
    "usr/local/bin/etcd",
    "usr/lib/etcd-resize/etcd",
    "usr/lib/flatcar/etcd-wrapper",
)
"""The locations of the etcd binary for all installation methods."""
PACKAGED_UNITS = {
    "etcd.service": "[Service]\nExecStart=/usr/bin/etcd $DAEMON_ARGS\n",
    "etcd-member.service": "[Service]\nExecStart=/usr/lib/flatcar/etcd-wrapper $ETCD_OPTS\n",
}
"""The etcd units that Debian's package and Flatcar provide."""
BOOT_SCRIPT_PATH = "/var/lib/cloud/boot"
FAKE_PROGRAMS = {
    # The machine reads the command from the pipe `systemctl`, and responds through the pipe `answer.PID`.
    "systemctl": """answer=$MACHINE/answer.$$
mkfifo "$answer" && exec 3<>"$answer" && [ -p "$MACHINE/systemctl" ] && echo "$$ $*" >"$MACHINE/systemctl" || exit 1
while IFS= read -r line <&3; do
    case $line in "exit "*) rm "$answer" && exit "${line#exit }" ;; esac
    printf '%s\\n' "$line"
done
""",
    "systemd-run": 'while case $1 in -*) ;; *) false ;; esac; do shift; done\nexec "$@"\n',
    # Only the options -n and --reverse have an effect, and there are neither priorities nor a kernel log.
    "journalctl": """lines=+1 order=cat
while [ $# != 0 ]; do
    case $1 in -n) lines=$2 ;; --reverse) order=tac ;; -p | _TRANSPORT=kernel) exit 0 ;; esac
    shift
done
grep -sv '^systemd: ' "$MACHINE/etcd.log" | tail -n "$lines" | $order
""",
    # Run the host's etcd tool instead of the one in the image. Usage: in-image run OPTIONS IMAGE ARGUMENTS
    "in-image": """shift
while case $1 in --entrypoint=*) program=${1#*=} ;; -*) ;; *) false ;; esac; do shift; done
shift
exec "$program" "$@"
""",
    # There is no user etcd, because all files belong to the user who runs the playground.
    "id": "exit 1\n",
    # Only sync individual files, because a global sync would flush the whole host. The Rust coreutils ignore
    # the files unless they get the option -d, which they accept only once.
    "sync": '[ "$1" != -d ] || shift\n[ $# = 0 ] || command -p sync -d "$@"\n',
}


@dataclasses.dataclass
class EtcdUnitState:
    """The state of etcd's systemd unit. The playground does not distinguish between sub-states."""

    active_state: str = "inactive"
    pid: int = 0
    restarts: int = 0
    """The number of automatic restarts since the last explicit start."""
    starts: int = 0
    """The total number of starts since the machine booted."""
    last_failed_start: int = 0
    """The sequence number of the latest start after which etcd exited by itself."""
    request_number: int = -1
    """The number of the run request for which etcd was last started."""


class ProcessMachine(SupervisedMachine):
    """A machine of the kind `process`, which is in the state `booting` until etcd is told to join a cluster."""

    kind = "process"
    stop_timeout_seconds = STOP_TIMEOUT_SECONDS

    def __init__(
        self, folder: Path, launch: LaunchSpec, *, find_etcd: Callable[[str], Path], ca_certificate: Path
    ) -> None:
        """Create the machine, which trusts `ca_certificate` when it downloads from the local AWS.

        `find_etcd` returns the binary for an etcd version, or the binary of the image's package if the version is
        empty.
        """
        super().__init__(folder, launch, launch.name)
        self._find_etcd = find_etcd
        self._ca_certificate = ca_certificate
        self._safe_folder = (
            folder
            if SHELL_SAFE_PATH_PATTERN.fullmatch(str(folder))
            else _open_folder_as_shell_safe_path(folder)
        )
        """The path by which the machine's programs refer to its folder. It needs no quoting."""
        self._root = self._safe_folder / "root"
        self._reachability = launch.reachability
        self._agent_listener: socket.socket | None = None
        self._child_processes: set[subprocess.Popen[Any]] = set()
        self._post_start_processes: list[subprocess.Popen[bytes]] = []
        self._state = EtcdUnitState()
        self._stop_request_number = -1
        """The number of the run request with which `systemctl stop` stopped etcd. The machine itself keeps running."""
        self._unit: Unit
        self._notify_socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._notify_socket.bind("")  # Linux chooses a free abstract address.
        self._systemctl_pipe = folder / "systemctl"
        os.mkfifo(self._systemctl_pipe)

    def boot(self, conditions: BootConditions) -> bool:
        """Emulate cloud-init's first boot, and return False if the image or the UserData does not work."""
        if not self._prepare_first_boot(conditions):
            return False
        self.update_record(state="booting")
        self._supervisor.start()
        return True

    def terminate(self) -> None:
        """Shut the machine down permanently: close its port, stop all its processes, and delete etcd's data."""
        if self._agent_listener:
            with contextlib.suppress(OSError):
                self._agent_listener.shutdown(socket.SHUT_RDWR)
            self._agent_listener.close()
        super().terminate()
        for program in [*self._child_processes]:
            program.kill()
        # A program that outlives the machine must not wait forever for a pipe that nobody reads.
        with contextlib.suppress(OSError):
            _write_to_pipe(self._systemctl_pipe.rename(self.folder / "systemctl.closed"), "\n")
        for response_pipe in self.folder.glob("answer.*"):  # A program may be waiting for `systemctl`.
            _write_to_pipe(response_pipe, "exit 1\n")
        with contextlib.suppress(OSError):
            self._notify_socket.shutdown(socket.SHUT_RDWR)
        self._notify_socket.close()
        self._delete_etcd_data(self._root)
        (self._root / CONFIG_DIR / "reserve").unlink(missing_ok=True)

    def _prepare_first_boot(self, conditions: BootConditions) -> bool:
        """Emulate cloud-init: write the UserData's files, run its boot script, and return whether that succeeded.

        Fake versions of `systemctl` and other system programs are installed first. Also return False if the
        UserData is invalid, or if a test has made the image unbootable.
        """
        try:
            files, script = userdata.parse_user_data(self._get_or_download_full_user_data())
        except (InvalidUserData, OSError) as error:
            self._log(f"cloud-init: {error}")
            return False
        if not conditions.can_boot:
            (self.folder / "console.log").write_text(f"{KERNEL_PANIC_MESSAGE}\n", encoding="utf-8")
            return False
        self._conditions = conditions
        texts = "\n".join((script, *files.values()))
        settings = parse_assignments("\n".join(re.findall("^(?:UNIT|DATA|VERSION)=.*", texts, re.MULTILINE)))
        self._unit_name = settings["UNIT"]
        self._etcd_binary = self._find_etcd(settings["VERSION"])
        for path in ETCD_BINARY_PATHS:
            (self._root / path).parent.mkdir(parents=True, exist_ok=True)
            (self._root / path).symlink_to(self._etcd_binary)
        Path(self._rewrite_paths_to_machine_folder(settings["DATA"])).mkdir(mode=0o700, parents=True)
        (self._root / "etc/ssl").mkdir(parents=True)
        # This matches Ignition's containers.
        (self._root / "etc/ssl/certs").symlink_to(self._root / CONFIG_DIR)
        packaged = {f"/usr/lib/systemd/system/{name}": text for name, text in PACKAGED_UNITS.items()}
        cloud_init = {BOOT_SCRIPT_PATH: script, "/var/lib/cloud/data/instance-id": self.record["instance"]}
        for path, text in {**packaged, **files, **cloud_init}.items():
            self._write_file_and_set_mode(
                self._root / path.lstrip("/"), self._rewrite_paths_to_machine_folder(text)
            )
        for name, text in FAKE_PROGRAMS.items():
            self._write_file_and_set_mode(self.folder / "bin" / name, f"#!/bin/sh\n{text}")
        self._start_thread(self._serve_systemctl_calls)
        self._start_thread(self._receive_ready_notifications)
        return self._run_logged_command(
            ["sh", self._rewrite_paths_to_machine_folder(BOOT_SCRIPT_PATH)],
            {"INSTANCE_ID": self.record["instance"]},
        )

    def _write_file_and_set_mode(self, path: Path, text: str) -> None:
        """Write a text file, and make it executable if it starts with a shebang. Create missing parent directories."""
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
        path.chmod(0o755 if text.startswith("#!") else 0o644)

    def _start_thread(self, target: Callable[..., object], *arguments: object) -> None:
        threading.Thread(target=target, args=arguments, daemon=True, name=self.record["instance"]).start()

    def _get_or_download_full_user_data(self) -> bytes:
        """Return the machine's full UserData. If the machine was launched with only a link to S3, download it.

        Raise OSError if the download fails. Raise InvalidUserData if the URL does not use HTTPS, or if the checksum
        is wrong.
        """
        reference = userdata.parse_download_reference(self.user_data)
        if reference is None:
            return self.user_data
        url, sha256 = reference
        if not self._reachability.s3:
            raise OSError(f"{url.partition('?')[0]}: {TIMEOUT_MESSAGE}")
        if not url.startswith("https://"):
            raise InvalidUserData(f"the UserData refers to {url}, which is not an HTTPS URL")
        context = ssl.create_default_context(cafile=str(self._ca_certificate))
        with urllib.request.urlopen(url, timeout=DOWNLOAD_TIMEOUT_SECONDS, context=context) as response:  # noqa: S310 - the scheme was checked above
            document: bytes = response.read()
        if hashlib.sha256(document).hexdigest() != sha256:
            raise InvalidUserData(f"the document at {url.partition('?')[0]} has the wrong SHA-256 checksum")
        return document

    # ---- etcd ----

    def _can_start(self) -> bool:
        """Return whether etcd may start.

        etcd must not have been stopped with `systemctl stop`, and the conditions of its unit must be met.
        """
        return (
            machines.read_desired_power_state(self.folder)["number"] != self._stop_request_number
            and self._are_unit_conditions_met()
        )

    def _are_unit_conditions_met(self) -> bool:
        """Return whether all paths in the ConditionPathExists settings of etcd's unit exist."""
        return all(Path(path).exists() for path in self._unit.settings["ConditionPathExists"])

    def _run_with_restarts(self, request_number: int) -> None:
        self._state.request_number = request_number
        self._state.restarts = -1  # systemd resets the counter to 0 at each explicit start.
        super()._run_with_restarts(request_number)
        self._state.active_state, self._state.pid = "inactive", 0

    def _start_main_process(self) -> subprocess.Popen[bytes]:
        """Start etcd as systemd would, and return its process.

        This runs the ExecStartPre, ExecStart and ExecStartPost commands of etcd's unit. If an environment file is
        missing or an ExecStartPre command fails, return a process that fails immediately instead.
        """
        state, unit = self._state, self._unit
        state.active_state, state.restarts, state.starts = "activating", state.restarts + 1, state.starts + 1
        try:
            environment = unit.load_environment()
        except FileNotFoundError as missing:
            # The agent is replacing the file right now. systemd retries such a start.
            self._log(f"systemd: {missing}")
            return self._start_logged_command(["false"], None)
        environment["NOTIFY_SOCKET"] = f"@{self._notify_socket.getsockname()[1:].decode()}"
        pre_start_succeeded = all(
            self._run_logged_command(hook_command, environment)
            for hook_command in unit.expand_commands("ExecStartPre", environment)
        )
        *_, command = unit.expand_commands("ExecStart", environment)
        for mount_point, source in unit.get_bind_mounts().items():
            if mount_point == command[0]:
                command[0] = source
            elif not Path(mount_point).exists():  # Emulate the bind mount with a symbolic link.
                Path(mount_point).symlink_to(source)
        process = self._start_logged_command(command if pre_start_succeeded else ["false"], environment)
        state.pid = process.pid
        environment["MAINPID"] = str(process.pid)
        self._post_start_processes = [
            self._start_logged_command(hook_command, environment)
            for hook_command in unit.expand_commands("ExecStartPost", environment)
        ]
        return process

    def _clean_up_after_exit(self) -> None:
        for program in self._post_start_processes:
            program.kill()
            program.wait()

    def _get_restart_delay(self, status: int, _attempt: int) -> float | None:
        """Record that etcd has exited, and return the seconds until its restart, or None if it stays down.

        The decision follows systemd's Restart=on-failure.
        """
        self._log(f"systemd: etcd ended with status {status}")
        self._state.active_state, self._state.pid, self._state.last_failed_start = (
            "activating",
            0,
            self._state.starts,
        )
        return RESTART_DELAY_SECONDS if status not in CLEAN_EXIT_STATUSES and self._can_start() else None

    def _receive_ready_notifications(self) -> None:
        """Listen on systemd's notification socket, and mark etcd's unit as active when etcd sends READY=1."""
        with contextlib.suppress(OSError):  # Terminating the machine closes the socket.
            while message := self._notify_socket.recv(4096):
                if b"READY=1" in message.splitlines():
                    self._state.active_state = "active"

    # ---- systemd emulation ----

    def _serve_systemctl_calls(self) -> None:
        """Read the commands that the fake `systemctl` script writes to a pipe, and handle each one in a new thread.

        The loop ends when the machine is terminated.
        """
        with open(os.open(self._systemctl_pipe, os.O_RDWR), encoding="utf-8") as pipe:  # noqa: PTH123 - O_RDWR prevents an end of file
            for line in pipe:
                if self._terminated.is_set():
                    return
                self._start_thread(self._handle_systemctl_call, *line.split())

    def _handle_systemctl_call(self, caller_pid: str, *arguments: str) -> None:
        """Execute one `systemctl` call, and send its output and exit status to the caller's response pipe."""
        try:
            status, output = self._emulate_systemctl(arguments)
        except OSError as error:  # For example, the agent's address is in use.
            status, output = 1, ""
            self._log(f"systemd: {' '.join(arguments)}: {error}")
        _write_to_pipe(self.folder / f"answer.{caller_pid}", f"{output}exit {status}\n")

    def _emulate_systemctl(self, arguments: Sequence[str]) -> tuple[int, str]:
        """Emulate a `systemctl` command, and return its exit status and its output."""
        verb, *operands = (argument for argument in arguments if not argument.startswith("-"))
        state = self._state
        if verb == "show":  # -p NAME [-p NAME]... UNIT
            running = {
                "ActiveState": state.active_state,
                "MainPID": state.pid,
                "NRestarts": max(state.restarts, 0),
            }
            properties = self._unit.get_properties() | running
            line = "{value}\n" if "--value" in arguments else "{name}={value}\n"
            return 0, "".join(
                line.format(name=name, value=properties.get(name, "")) for name in operands[:-1]
            )
        if verb == "is-active":
            return 0 if state.active_state == "active" else 3, f"{state.active_state}\n"
        # The boot takes no time, so no job is pending, and the agent need not start before it is enabled.
        is_early_start = (verb, operands) == ("start", ["etcd-talk.socket"])
        if verb in {"daemon-reload", "enable", "add-wants", "list-jobs"} or is_early_start:
            self._unit = Unit.read(self._root, self._unit_name)
            if "etcd-talk.socket" in operands and not is_early_start:
                self._start_agent_listener()
            if "etcd-prepare.service" in operands:
                self._start_thread(self._simulate_etcd_installation)
            return 0, ""
        if verb == "kill":  # --signal=KILL
            machines.send_signal(self._get_machine_state(), signal.SIGKILL)
            return 0, ""
        if verb in {"restart", "stop"}:
            return self._restart_or_stop_etcd(
                running=verb == "restart", wait="--no-block" not in arguments
            ), ""
        self._log(f"systemd: unsupported systemctl command: {' '.join(arguments)}")
        return 1, ""

    def _restart_or_stop_etcd(self, *, running: bool, wait: bool) -> int:
        """Restart etcd, or stop it if `running` is false, and return the exit status for `systemctl`."""
        # The machine's scripts keep running after a power failure.
        if not machines.read_desired_power_state(self.folder)["running"]:
            return 1
        previous_starts = self._state.starts
        will_start = running and self._are_unit_conditions_met()
        if not will_start:  # systemd only evaluates conditions when it is asked to start the unit.
            self._stop_request_number = machines.read_desired_power_state(self.folder)["number"] + 1
        machines.write_desired_power_state(self.folder, running=True)

        # The supervisor may already have started the etcd of this request, which must not get the signal.
        machine = self._get_machine_state()
        if self._state.request_number != machines.read_desired_power_state(self.folder)["number"]:
            machines.send_signal(machine, signal.SIGTERM)

        if not wait:
            return 0
        if not will_start:  # An unmet condition is not a failure.
            self._wait_for_etcd_exit(previous_starts)
            return 0
        while not self._terminated.is_set():  # TimeoutStartSec=infinity
            if self._state.last_failed_start > previous_starts:
                return 1
            if self._state.starts > previous_starts and self._state.active_state == "active":
                return 0
            time.sleep(POLL_INTERVAL_SECONDS)
        return 1

    def _wait_for_etcd_exit(self, previous_starts: int) -> None:
        """Wait until etcd has exited or has been started again.

        etcd takes seven seconds to exit while a client has a watch open.
        """
        while self._state.starts == previous_starts and not self._terminated.is_set():
            if self._state.active_state == "inactive":
                self.update_record(state="exited", pid=None)
                return
            time.sleep(POLL_INTERVAL_SECONDS)

    def _start_agent_listener(self) -> None:
        """Listen on the port of the instance's agent, and accept connections in a background thread.

        The agent is the program through which the Lambda functions control etcd. This method emulates its systemd
        socket unit.
        """
        (stream,) = Unit.read(self._root, "etcd-talk.socket").settings["ListenStream"]
        host, _, port = stream.partition(":")
        self._agent_listener = socket.create_server((host, int(port)), backlog=16)
        self._start_thread(self._accept_agent_connections, self._agent_listener)

    def _accept_agent_connections(self, server: socket.socket) -> None:
        """Accept connections, and start one process of the instance's agent for each of them.

        While the machine is powered off, connections are closed immediately. While it is paused, they wait in the
        socket's backlog.
        """
        (command,) = Unit.read(self._root, "etcd-talk@.service").expand_commands("ExecStart", {})
        with contextlib.suppress(OSError):  # Terminating the machine closes the socket.
            while True:
                connection, _ = server.accept()
                while machines.is_paused(self._get_machine_state()):
                    time.sleep(POLL_INTERVAL_SECONDS)
                if machines.read_desired_power_state(self.folder)["running"]:
                    self._start_thread(self._run_agent_on_connection, connection, command)
                else:
                    connection.close()

    def _run_agent_on_connection(self, connection: socket.socket, command: Sequence[str]) -> None:
        """Serve one connection by running the instance's agent program, and wait until that program exits.

        The connection becomes the agent's standard input and output.
        """
        with connection, (self.folder / "talk.log").open("ab") as log:
            self._wait_for_child(
                self._spawn_command(command, stdin=connection, stdout=connection, stderr=log)
            )

    def _simulate_etcd_installation(self) -> None:
        """Simulate the installation of etcd by running the commands of the systemd unit `etcd-prepare.service`.

        Nothing is really installed. The step takes the time that a test has configured, and then succeeds or fails.
        """
        unit = Unit.read(self._root, "etcd-prepare.service")
        (command,) = unit.expand_commands("ExecStart", {})
        problem = self._conditions.install_error or simulate_download_error_if_unreachable(
            command, self._reachability
        )
        failure_script = f"echo {shlex.quote(problem)} >&2; exit 1\n" if problem else ""
        podman_script = (
            f'[ "$1" != run ] || exec {self._safe_folder}/bin/in-image "$@"\n'
            f"sleep {self._conditions.install_seconds}\n{failure_script}"
        )
        self._write_file_and_set_mode(self.folder / "bin/podman", f"#!/bin/sh\n{podman_script}")
        # With Ignition, the command does more and calls podman itself.
        if self._unit_name == "etcd.service":
            command[2:] = ["podman"]
        for unit_command in (*unit.expand_commands("ExecStartPre", {}), command):
            self._run_logged_command(unit_command)

    # ---- programs ----

    def run(self, *command: str) -> tuple[int, str]:
        """Run a command on the machine, and return its exit status and its output."""
        program = self._spawn_command(
            [self._rewrite_paths_to_machine_folder(word) for word in command],
            stdout=subprocess.PIPE,
            text=True,
        )
        output, _ = program.communicate()
        return program.returncode, output

    def _run_logged_command(self, command: Sequence[str], variables: Mapping[str, str] | None = None) -> bool:
        """Run a command, append its output to the machine's etcd.log, and return whether it succeeded."""
        status = self._wait_for_child(self._start_logged_command(command, variables))
        if status:
            self._log(f"systemd: {' '.join(command)[:200]} ended with status {status}")
        return status == 0

    def _start_logged_command(
        self, command: Sequence[str], variables: Mapping[str, str] | None
    ) -> subprocess.Popen[bytes]:
        """Start a command whose output is appended to the machine's etcd.log."""
        with (self.folder / "etcd.log").open("ab") as log:
            return self._spawn_command(command, variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _spawn_command(
        self, command: Sequence[str], variables: Mapping[str, str] | None = None, **streams: Any
    ) -> subprocess.Popen[Any]:
        """Start a command in the machine's folder, and return its process.

        The command's PATH begins with the fake versions of `systemctl` and other system programs.
        """
        path = [
            str(self._safe_folder / "bin"),
            str(self._etcd_binary.parent),
            os.environ.get("PATH", os.defpath),
        ]
        machine_variables = {
            "PATH": ":".join(path),
            "MACHINE": str(self._safe_folder),
            "SSL_CERT_FILE": str(self._ca_certificate),
        }
        return subprocess.Popen(
            command, env={**(variables or {}), **machine_variables}, cwd=self.folder, **streams
        )

    def _wait_for_child(self, program: subprocess.Popen[Any]) -> int:
        """Wait for a child process, and return its exit status.

        During the wait, the process is registered so that `terminate` can kill it.
        """
        self._child_processes.add(program)
        status = program.wait()
        self._child_processes.discard(program)
        return status

    def _rewrite_paths_to_machine_folder(self, text: str) -> str:
        """Rewrite system paths such as /etc and /var in a text, so that they point into the machine's folder."""
        return RELOCATED_PATH_PATTERN.sub(lambda match: f"{self._root}{match[0]}", text)

    def _log(self, line: str) -> None:
        with (self.folder / "etcd.log").open("a", encoding="utf-8") as log:
            log.write(line + "\n")


def _open_folder_as_shell_safe_path(folder: Path) -> Path:
    """Return an alternative path to a folder that needs no quoting in a shell.

    A script would split the real path if it contains a space. This function therefore opens the folder and returns
    its path under /proc/PID/fd, which is valid until this process exits.
    """
    return Path(f"/proc/{os.getpid()}/fd/{os.open(folder, os.O_PATH)}")


def _write_to_pipe(pipe: Path, text: str) -> None:
    """Write text to a named pipe, and do nothing if the pipe no longer has a reader."""
    with contextlib.suppress(OSError), open(os.open(pipe, os.O_WRONLY | os.O_NONBLOCK), "w") as file:  # noqa: PTH123
        file.write(text)


def simulate_download_error_if_unreachable(command: Sequence[str], reachability: Reachability) -> str:
    """Return a simulated error message if the machine cannot reach the source from which `command` downloads etcd.

    The source is either S3 or the internet. Return an empty string if the machine can reach the source.
    """
    url = next((word for word in command if word.startswith("https://")), "")
    if reachability.s3 if urlsplit(url).hostname == S3_HOST else reachability.internet:
        return ""
    if url:
        return f"{url.partition('?')[0]}: {TIMEOUT_MESSAGE}"
    return "E: Unable to locate package etcd-server" if "apt-get" in " ".join(command) else TIMEOUT_MESSAGE
