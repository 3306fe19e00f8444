"""A machine of the kind `process`: etcd on a loopback address, and the part of systemd that the UserData needs.

It runs the stack's part of the UserData, with all programs in it. Their paths are moved into the machine's folder. Only
`systemctl`, `journalctl`, `id` and the installation of etcd are fakes.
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
from playground.machines.booting import POLL_SECONDS, Supervised
from playground.machines.machines import Conditions, Launch, Ways
from playground.machines.systemd import Unit, assignments
from playground.machines.userdata import InvalidUserData

RESTART_SECONDS = 1.0
"""How long systemd waits before it starts etcd again (RestartSec)."""
FETCH_SECONDS = 10.0
"""How long the local S3 may take to send a UserData that was too large for the answer to CloudFormation."""
STOP_SECONDS = 5.0
"""How long etcd may take to end after SIGTERM before it is killed."""
FOLDER = "etc/etcd-resize"
HOST = "127.0.0.1"
"""Where a machine of this kind finds the local S3."""
UNREACHABLE = "<urlopen error timed out>"
PANIC = "Kernel panic - not syncing: VFS: Unable to mount root fs"
"""The console output of a machine that does not boot."""
CLEAN = {0, *(-number for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGPIPE))}
"""The exit statuses after which Restart=on-failure does not start etcd again (systemd.service(5))."""
MOVED = re.compile(r"(?<![\w./*])/(?:etc|var|run|data|mnt|srv|usr/lib|usr/local|usr/bin/etcd)(?![\w-])")
"""The paths that are in the machine's folder. All others are those of this computer."""
SAFE = re.compile(r"[A-Za-z0-9/._+-]+")
"""A path that scripts and units may have without quotes."""
ETCDS = ("usr/bin/etcd", "usr/local/bin/etcd", "usr/lib/etcd-resize/etcd", "usr/lib/flatcar/etcd-wrapper")
"""Where etcd is, however it is installed."""
PACKAGED = {
    "etcd.service": "[Service]\nExecStart=/usr/bin/etcd $DAEMON_ARGS\n",
    "etcd-member.service": "[Service]\nExecStart=/usr/lib/flatcar/etcd-wrapper $ETCD_OPTS\n",
}
"""The units of Debian's package and of Flatcar."""
BOOT = "/var/lib/cloud/boot"
PLAYED = {
    # the machine reads the command in the pipe `systemctl`, and answers in the pipe `answer.PID`
    "systemctl": """answer=$MACHINE/answer.$$
mkfifo "$answer" && exec 3<>"$answer" && echo "$$ $*" >"$MACHINE/systemctl" || exit 1
while IFS= read -r line <&3; do
    case $line in "exit "*) rm "$answer" && exit "${line#exit }" ;; esac
    printf '%s\\n' "$line"
done
""",
    "systemd-run": 'while case $1 in -*) ;; *) false ;; esac; do shift; done\nexec "$@"\n',
    "journalctl": "grep -sv '^systemd: ' \"$MACHINE/etcd.log\" | tail -n 300\n",
    # etcd's own tool of this computer, in place of that in the image: in-image run OPTIONS IMAGE ARGUMENTS
    "in-image": """shift
while case $1 in --entrypoint=*) program=${1#*=} ;; -*) ;; *) false ;; esac; do shift; done
shift
exec "$program" "$@"
""",
    # there is no user etcd: all files belong to the user of the playground
    "id": "exit 1\n",
    # only single files: the whole computer has more to write
    "sync": '[ $# = 0 ] || command -p sync "$@"\n',
}


@dataclasses.dataclass
class State:
    """The state of etcd's unit. The playground cannot see a difference between its sub-states."""

    active: str = "inactive"
    pid: int = 0
    restarts: int = 0
    """The automatic restarts since the last other start."""
    starts: int = 0
    """All starts since the machine booted."""
    failures: int = 0
    """The newest of these starts that has ended by itself."""


class ProcessMachine(Supervised):
    """See above. Its state is `booting` until its etcd is told which cluster to join."""

    kind = "process"
    stop_seconds = STOP_SECONDS

    def __init__(self, folder: Path, launch: Launch, *, etcd: Callable[[str], Path], trusted: Path) -> None:
        """`trusted` is the certificate of the local AWS, from which the machine downloads.

        `etcd` gives the program of a version, or that of the image's package if the version is empty.
        """
        super().__init__(folder, launch, launch.name)
        self._etcds = etcd
        self._trusted = trusted
        self._place = folder if SAFE.fullmatch(str(folder)) else _alias(folder)
        """The folder, as the machine's programs name it."""
        self._root = self._place / "root"
        self._ways = launch.ways
        self._server: socket.socket | None = None
        self._programs: set[subprocess.Popen[Any]] = set()
        self._after: list[subprocess.Popen[bytes]] = []
        self._state = State()
        self._stopped = -1
        """The number of the order with which `systemctl stop` stopped etcd. The machine itself still runs."""
        self._unit: Unit
        self._notified = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._notified.bind("")  # Linux chooses a free name
        self._orders = folder / "systemctl"
        os.mkfifo(self._orders)

    def boot(self, conditions: Conditions) -> bool:
        """Do what cloud-init does at the first boot. Return False if the image or the UserData does not work."""
        if not self._install(conditions):
            return False
        self.save(state="booting")
        self._supervisor.start()
        return True

    def terminate(self) -> None:
        """Close the port for the function, then end all programs."""
        if self._server:
            with contextlib.suppress(OSError):
                self._server.shutdown(socket.SHUT_RDWR)
            self._server.close()
        super().terminate()
        for program in [*self._programs]:
            program.kill()
        _send(self._orders, "\n")
        for answer in self.folder.glob("answer.*"):  # a program may have called `systemctl` just now
            _send(answer, "exit 1\n")
        with contextlib.suppress(OSError):
            self._notified.shutdown(socket.SHUT_RDWR)
        self._notified.close()

    def _install(self, conditions: Conditions) -> bool:
        try:
            files, script = userdata.read(self._real_user_data())
        except (InvalidUserData, OSError) as error:
            self._log(f"cloud-init: {error}")
            return False
        if not conditions.starts:
            (self.folder / "console.log").write_text(f"{PANIC}\n", encoding="utf-8")
            return False
        self._conditions = conditions
        texts = "\n".join((script, *files.values()))
        settings = assignments("\n".join(re.findall("^(?:UNIT|DATA|VERSION)=.*", texts, re.MULTILINE)))
        self._name = settings["UNIT"]
        self._etcd = self._etcds(settings["VERSION"])
        for path in ETCDS:
            (self._root / path).parent.mkdir(parents=True, exist_ok=True)
            (self._root / path).symlink_to(self._etcd)
        Path(self._moved(settings["DATA"])).mkdir(mode=0o700, parents=True)
        (self._root / "etc/ssl").mkdir(parents=True)
        (self._root / "etc/ssl/certs").symlink_to(self._root / FOLDER)  # as in the containers of Ignition
        packaged = {f"/usr/lib/systemd/system/{name}": text for name, text in PACKAGED.items()}
        cloud_init = {BOOT: script, "/var/lib/cloud/data/instance-id": self.facts["instance"]}
        for path, text in {**packaged, **files, **cloud_init}.items():
            self._write(self._root / path.lstrip("/"), self._moved(text))
        for name, text in PLAYED.items():
            self._write(self.folder / "bin" / name, f"#!/bin/sh\n{text}")
        self._beside(self._obey)
        self._beside(self._hear)
        return self._run_logged(["sh", self._moved(BOOT)], {"INSTANCE_ID": self.facts["instance"]})

    def _write(self, path: Path, text: str) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
        path.chmod(0o755 if text.startswith("#!") else 0o644)

    def _beside(self, target: Callable[..., object], *arguments: object) -> None:
        threading.Thread(target=target, args=arguments, daemon=True, name=self.facts["instance"]).start()

    def _real_user_data(self) -> bytes:
        """The UserData, or the one that it tells the machine to fetch."""
        order = userdata.fetches(self.user_data)
        if order is None:
            return self.user_data
        url, sha256 = order
        if not self._ways.s3:
            raise OSError(f"{url.partition('?')[0]}: {UNREACHABLE}")
        if not url.startswith("https://"):
            raise InvalidUserData(f"it fetches from {url}, and not by https")
        context = ssl.create_default_context(cafile=str(self._trusted))
        with urllib.request.urlopen(url, timeout=FETCH_SECONDS, context=context) as answer:  # noqa: S310 - it is https, as was just checked
            document: bytes = answer.read()
        if hashlib.sha256(document).hexdigest() != sha256:
            raise InvalidUserData(f"what it fetches from {url.partition('?')[0]} has another sha256")
        return document

    # ---- etcd ----

    def _may_start(self) -> bool:
        return machines.orders(self.folder)["number"] != self._stopped and self._met()

    def _met(self) -> bool:
        """Whether the conditions of etcd's unit hold."""
        return all(Path(path).exists() for path in self._unit.settings["ConditionPathExists"])

    def _serve(self, number: int) -> None:
        self._state.restarts = -1  # systemd sets the counter to 0 at each start that is no automatic restart
        super()._serve(number)
        self._state.active, self._state.pid = "inactive", 0

    def _start(self) -> subprocess.Popen[bytes]:
        state, unit = self._state, self._unit
        state.active, state.restarts, state.starts = "activating", state.restarts + 1, state.starts + 1
        try:
            environment = unit.environment()
        except (
            FileNotFoundError
        ) as missing:  # an order replaces the file just now. systemd repeats such a start
            self._log(f"systemd: {missing}")
            return self._start_logged(["false"], None)
        environment["NOTIFY_SOCKET"] = f"@{self._notified.getsockname()[1:].decode()}"
        ready = all(self._run_logged(one, environment) for one in unit.commands("ExecStartPre", environment))
        *_, command = unit.commands("ExecStart", environment)
        for over, source in unit.binds().items():
            if over == command[0]:
                command[0] = source
            elif not Path(over).exists():  # the other way to put a program there
                Path(over).symlink_to(source)
        started = self._start_logged(command if ready else ["false"], environment)
        state.pid = started.pid
        environment["MAINPID"] = str(started.pid)
        self._after = [
            self._start_logged(one, environment) for one in unit.commands("ExecStartPost", environment)
        ]
        return started

    def _ended(self) -> None:
        for program in self._after:
            program.kill()
            program.wait()

    def _again(self, status: int, _attempt: int) -> float | None:
        """As etcd's unit says: Restart=on-failure."""
        self._log(f"systemd: etcd ended with status {status}")
        self._state.active, self._state.pid, self._state.failures = "activating", 0, self._state.starts
        return RESTART_SECONDS if status not in CLEAN and self._may_start() else None

    def _hear(self) -> None:
        """Wait until etcd says that it serves. Its unit has Type=notify."""
        with contextlib.suppress(OSError):  # until the machine is terminated
            while said := self._notified.recv(4096):
                if b"READY=1" in said.splitlines():
                    self._state.active = "active"

    # ---- what else systemd does ----

    def _obey(self) -> None:
        """Answer each `systemctl`, until the machine is terminated."""
        with open(os.open(self._orders, os.O_RDWR), encoding="utf-8") as orders:  # noqa: PTH123 - it is never at its end
            for order in orders:
                if self._over.is_set():
                    return
                self._beside(self._answer, *order.split())

    def _answer(self, caller: str, *words: str) -> None:
        try:
            status, text = self._systemctl(words)
        except OSError as error:  # its address is in use, for instance
            status, text = 1, ""
            self._log(f"systemd: {' '.join(words)}: {error}")
        _send(self.folder / f"answer.{caller}", f"{text}exit {status}\n")

    def _systemctl(self, words: Sequence[str]) -> tuple[int, str]:
        """Do what `systemctl` was called for. Return its exit status and what it prints."""
        verb, *rest = (word for word in words if not word.startswith("-"))
        state = self._state
        if verb == "show":  # -p NAME UNIT
            running = {"ActiveState": state.active, "MainPID": state.pid, "NRestarts": max(state.restarts, 0)}
            name = "" if "--value" in words else f"{rest[0]}="
            return 0, f"{name}{(self._unit.properties() | running).get(rest[0], '')}\n"
        if verb == "is-active":
            return 0 if state.active == "active" else 3, f"{state.active}\n"
        if verb in {"daemon-reload", "enable", "add-wants"}:
            self._unit = Unit.read(self._root, self._name)
            if "etcd-talk.socket" in rest:
                self._listen()
            if "etcd-prepare.service" in rest:
                self._beside(self._prepare)
            return 0, ""
        if verb == "kill":  # --signal=KILL
            machines.send(self._machine(), signal.SIGKILL)
            return 0, ""
        if verb in {"restart", "stop"}:
            return self._restart(running=verb == "restart", wait="--no-block" not in words), ""
        self._log(f"systemd: nobody knows how to {' '.join(words)}")
        return 1, ""

    def _restart(self, *, running: bool, wait: bool) -> int:
        """Restart or stop etcd. Return the exit status of `systemctl`."""
        if not machines.orders(self.folder)["running"]:  # its programs go on after a power cut
            return 1
        before, has_ended = self._state.starts, self._state.active == "inactive"
        starts = running and self._met()
        if not starts:  # systemd looks at a condition only when it is told to start the unit
            self._stopped = machines.orders(self.folder)["number"] + 1
        machines.order(self.folder, running=True)
        if not has_ended:  # else the signal could hit the etcd that this order starts
            machines.send(self._machine(), signal.SIGTERM)
        if not wait:
            return 0
        if not starts:  # an unmet condition is no failure
            self._wait_for_end(before)
            return 0
        while not self._over.is_set():  # TimeoutStartSec=infinity
            if self._state.failures > before:
                return 1
            if self._state.starts > before and self._state.active == "active":
                return 0
            time.sleep(POLL_SECONDS)
        return 1

    def _wait_for_end(self, starts: int) -> None:
        """Wait until etcd has ended, which takes seven seconds while a client watches, or has started again."""
        while self._state.starts == starts and not self._over.is_set():
            if self._state.active == "inactive":
                self.save(state="exited", pid=None)
                return
            time.sleep(POLL_SECONDS)

    def _listen(self) -> None:
        """While the machine is up, start a program for each connection from the function."""
        (stream,) = Unit.read(self._root, "etcd-talk.socket").settings["ListenStream"]
        host, _, port = stream.partition(":")
        self._server = socket.create_server((host, int(port)), backlog=16)
        self._beside(self._accept, self._server)

    def _accept(self, server: socket.socket) -> None:
        (command,) = Unit.read(self._root, "etcd-talk@.service").commands("ExecStart", {})
        with contextlib.suppress(OSError):  # until the machine is terminated
            while True:
                connection, _ = server.accept()
                if machines.orders(self.folder)["running"]:
                    self._beside(self._talk, connection, command)
                else:
                    connection.close()

    def _talk(self, connection: socket.socket, command: Sequence[str]) -> None:
        while machines.is_paused(self._machine()):
            time.sleep(POLL_SECONDS)
        with connection, (self.folder / "talk.log").open("ab") as log:
            self._attend(self._popen(command, stdin=connection, stdout=connection, stderr=log))

    def _prepare(self) -> None:
        """Run the unit that installs etcd. The installation itself takes some time, or fails, and does nothing."""
        unit = Unit.read(self._root, "etcd-prepare.service")
        (command,) = unit.commands("ExecStart", {})
        problem = self._conditions.fails or unreachable(command, self._ways)
        fails = f"echo {shlex.quote(problem)} >&2; exit 1\n" if problem else ""
        pulls = f'[ "$1" != run ] || exec {self._place}/bin/in-image "$@"\nsleep {self._conditions.seconds}\n{fails}'
        self._write(self.folder / "bin/podman", f"#!/bin/sh\n{pulls}")
        if self._name == "etcd.service":  # only with Ignition, the command does more, and calls podman itself
            command[2:] = ["podman"]
        for each in (*unit.commands("ExecStartPre", {}), command):
            self._run_logged(each)

    # ---- programs ----

    def run(self, *command: str) -> tuple[int, str]:
        """Run a command as a program of the machine. Return its exit status and its output."""
        program = self._popen([self._moved(word) for word in command], stdout=subprocess.PIPE, text=True)
        said, _ = program.communicate()
        return program.returncode, said

    def _run_logged(self, command: Sequence[str], variables: Mapping[str, str] | None = None) -> bool:
        """Run a command to its end. Return whether it succeeded."""
        status = self._attend(self._start_logged(command, variables))
        if status:
            self._log(f"systemd: {' '.join(command)[:200]} ended with status {status}")
        return status == 0

    def _start_logged(
        self, command: Sequence[str], variables: Mapping[str, str] | None
    ) -> subprocess.Popen[bytes]:
        with (self.folder / "etcd.log").open("ab") as log:
            return self._popen(command, variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _popen(
        self, command: Sequence[str], variables: Mapping[str, str] | None = None, **streams: Any
    ) -> subprocess.Popen[Any]:
        path = [str(self._place / "bin"), str(self._etcd.parent), os.environ.get("PATH", os.defpath)]
        own = {"PATH": ":".join(path), "MACHINE": str(self._place), "SSL_CERT_FILE": str(self._trusted)}
        return subprocess.Popen(command, env={**(variables or {}), **own}, cwd=self.folder, **streams)

    def _attend(self, program: subprocess.Popen[Any]) -> int:
        """Wait until a program has ended. It does not outlive the machine."""
        self._programs.add(program)
        status = program.wait()
        self._programs.discard(program)
        return status

    def _moved(self, text: str) -> str:
        """A text of the UserData, with its paths moved into the machine's folder."""
        return MOVED.sub(lambda found: f"{self._root}{found[0]}", text)

    def _log(self, line: str) -> None:
        with (self.folder / "etcd.log").open("a", encoding="utf-8") as log:
            log.write(line + "\n")


def _alias(folder: Path) -> Path:
    """A safe path of the folder, as long as this process runs. A script would split the real one at a space."""
    return Path(f"/proc/{os.getpid()}/fd/{os.open(folder, os.O_PATH)}")


def _send(pipe: Path, text: str) -> None:
    """Write into a named pipe, unless nobody reads it any more."""
    with contextlib.suppress(OSError), open(os.open(pipe, os.O_WRONLY | os.O_NONBLOCK), "w") as file:  # noqa: PTH123
        file.write(text)


def unreachable(command: Sequence[str], ways: Ways) -> str:
    """The error message of a command that installs etcd and cannot reach its source; empty if it can."""
    url = next((word for word in command if word.startswith("https://")), "")
    if ways.s3 if urlsplit(url).hostname == HOST else ways.internet:
        return ""
    if url:
        return f"{url.partition('?')[0]}: {UNREACHABLE}"
    return "E: Unable to locate package etcd-server" if "apt-get" in " ".join(command) else UNREACHABLE
