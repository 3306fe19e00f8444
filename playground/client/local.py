"""Start the playground, deploy to it with real sam, look at its machines, break them, and end everything.

All files are in one directory. All processes are ended by their ID. What only uses the local AWS is in ``account``.
"""

from __future__ import annotations

import contextlib
import functools
import ipaddress
import itertools
import os
import shutil
import signal
import socket
import ssl
import subprocess
import sysconfig
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from playground.client.account import (
    HOST,
    PORT,
    REGION,
    Account,
    PlaygroundError,
    read_json,
    region_of,
)
from playground.host import addresses, records, tools
from playground.host.journal import Journal
from playground.host.processes import start_time
from playground.machines import archives, containers, images, in_vpc, machines, network, tree
from playground.machines.machines import Machine

START_SECONDS = 60.0
"""How long the local AWS may take to answer for the first time."""
STOP_SECONDS = 10.0
"""How long the local AWS may take to end after SIGTERM. Then it is killed."""
MACHINE_SECONDS = 30.0
"""How long a machine may take to end or to start."""
POLL_SECONDS = 0.05
CHOICES = 20
"""How many ports, and how many ranges of addresses, the playground tries if the user chose none."""
FUNCTIONS = Path(__file__).parent / "functions"
"""The folder of ``sitecustomize.py``, which Python imports before a function starts."""
KEPT_VARIABLES = ("PATH", "HOME", "LANG", "LC_ALL", "TZ", "LD_LIBRARY_PATH", "XDG_CACHE_HOME")
"""The user's variables that the local AWS gets. AWS and Python settings are not among them."""


class Playground(Account):
    """A small AWS on one machine: a local CloudFormation, and machines that boot etcd.

    With the `kind` `process`, a machine is an etcd process. With `container`, it is a Debian system, which needs Linux
    and root. `release` chooses the Debian release, and the first start builds it. With `by_image`, a machine with one
    of Debian's images runs the release of that image. `etcd` is the program that new clusters run.

    `network` is the first half of the machines' addresses, and the VPC is <network>.0.0/16. Processes need loopback
    addresses, and containers a private range. Without a `port` or a `network`, `start` chooses the first free one.
    Use the playground as a context manager, or call `start` and `stop`.
    """

    def __init__(
        self,
        directory: Path,
        *,
        kind: str = "process",
        network: str = "",
        port: int = 0,
        etcd: Path | None = None,
        release: str = tree.DEFAULT,
        by_image: bool = False,
    ) -> None:
        super().__init__(directory, kind=kind, network=network, port=port)
        self.journal = Journal(self.directory / "journal.jsonl")
        first, _, second = self.network.partition(".")
        self._ports = [port] if port else range(PORT, PORT + CHOICES)
        self._networks = [network] if network else [f"{first}.{int(second) + n}" for n in range(CHOICES)]
        self._etcd = etcd
        self._release = release
        self._by_image = by_image
        self._cloud: subprocess.Popen[bytes] | None = None

    @classmethod
    def running(cls, directory: Path) -> Playground:
        """The playground that another process started in a directory. Raises PlaygroundError if none runs there."""
        state = read_state(directory)
        if not state or start_time(state["cloud_pid"]) != state["cloud_started"]:
            raise PlaygroundError(f"No playground runs in {directory}.")
        etcd = Path(state["etcd"])
        return cls(directory, kind=state["kind"], network=state["network"], port=state["port"], etcd=etcd)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    # ---- start and stop ----

    def start(self) -> None:
        """Start the local AWS and wait until it answers. Raises PlaygroundError or tools.ToolMissing."""
        self._refuse_network()
        self._refuse_second()
        with ExitStack() as reserved:  # holds the port and the addresses until the local AWS has them
            listener = reserved.enter_context(self._take_port())
            source = self.provide()
            end_machines(self.directory)
            sockets = [listener, *(reserved.enter_context(address) for address in self._take_network())]
            self._cloud = self._started(
                source, listener.fileno(), [inherited.fileno() for inherited in sockets]
            )
        try:
            self._save_state(self._cloud.pid)
            self._wait_until_ready(self._cloud)
            self._save_state(self._cloud.pid)
        except BaseException:
            self.stop()
            raise

    def _started(self, source: Path, listener: int, inherited: Sequence[int]) -> subprocess.Popen[bytes]:
        """Start the local AWS. It inherits the descriptors in ``inherited``, and listens with ``listener``."""
        for leftover in ("machines", "cloud", "logs", "control"):
            shutil.rmtree(self.directory / leftover, ignore_errors=True)
        for folder in ("machines", "cloud/tmp", "logs", "control"):
            (self.directory / folder).mkdir(parents=True)
        (self.directory / in_vpc.NAME).unlink(missing_ok=True)
        self.journal.clear()
        if self.kind == "container":
            self._make_certificate()
        command = [str(tools.cloud_python()), "-m", "playground.server"]
        command += [str(self.directory), self.network, self.kind, str(source)]
        command += [f"{name}={path}" for name, path in (self.etcds | self._by_images()).items()]
        with (self.directory / "logs/cloudformation.log").open("wb") as log:
            return subprocess.Popen(
                command,
                env=self._cloud_environment() | {"LISTENER": str(listener)},
                pass_fds=inherited,
                cwd=tools.ROOT,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,  # Ctrl-C must reach only `up`, which then ends this process in order
            )

    def provide(self) -> Path:
        """The etcd program, or the Debian tree for containers. If the tree is missing, this builds it in a few minutes.

        `start` calls this, too. Raises PlaygroundError or tools.ToolMissing.
        """
        self._by_images()
        return self._program() if self.kind == "process" else self._tree(self._release)

    def _by_images(self) -> dict[str, Path]:
        """The etcd program, or the Debian tree, for machines with one of Debian's images."""
        programs: dict[str, Path] = {}
        for debian in images.RELEASES:
            if self.kind == "container" and self._by_image:
                programs |= dict.fromkeys(debian.images, self._tree(debian.tree))
            elif self.kind == "process" and debian.etcd in self.etcds:
                programs |= dict.fromkeys(debian.images, self.etcds[debian.etcd])
        return programs

    # ---- etcd ----

    @functools.cached_property
    def version(self) -> str:
        """The version of etcd that new clusters run."""
        return tools.etcd_version(self._program())

    @functools.cached_property
    def etcds(self) -> dict[str, Path]:
        """The etcd programs that machines can install, by version."""
        return tools.etcds() | {self.version: self._program()}

    def etcd_version(self, version: str) -> str:
        """The value of EtcdVersion for a version. It has a sha256, because the archive here is not the official one."""
        return archives.parameter(self.etcds[version], version)

    def parameters(self) -> dict[str, str]:
        """The parameters that every new stack of this project's template needs here."""
        return {**super().parameters(), "EtcdVersion": self.etcd_version(self.version)}

    def stop(self) -> None:
        """End the local AWS, its functions and the machines, by process id."""
        self.let_go()
        if self._cloud is not None:
            pid, started = self._cloud.pid, start_time(self._cloud.pid)
            if self._cloud.returncode is None:  # nobody has waited for it, so no other process has its ID
                end_cloud(pid, lambda: start_time(pid) != started)
            self._cloud.wait()
            self._cloud = None
        end_machines(self.directory)
        (self.directory / "state.json").unlink(missing_ok=True)

    @property
    def alive(self) -> bool:
        """Whether the local AWS that this object started still runs."""
        return self._cloud is not None and self._cloud.poll() is None

    def _refuse_network(self) -> None:
        form = "127.77: the first half of loopback addresses"
        if self.kind == "container":
            form = "10.77: the first half of private addresses"
        try:
            address = ipaddress.ip_address(f"{self.network}.0.0")
            fits = address.is_private and address.is_loopback == (self.kind == "process")
        except ValueError:
            fits = False
        if not fits:
            raise PlaygroundError(f"The network {self.network} is not like {form}.")

    def _refuse_second(self) -> None:
        state = read_state(self.directory)
        if state and start_time(state["cloud_pid"]) == state["cloud_started"]:
            raise PlaygroundError(
                f"A playground runs in {self.directory} already: end it first, with `make down`."
            )

    def _take_port(self) -> socket.socket:
        """Listen at the chosen port, or at the first free one."""
        try:
            listener = addresses.listen(HOST, self._ports)
        except OSError as error:
            why = os.strerror(error.errno or 0).lower()
            raise PlaygroundError(
                f"Port {self._ports[0]} of {HOST} cannot be used ({why}): choose another one. Without PORT or --port,"
                " the playground finds one itself."
            ) from error
        self.port = listener.getsockname()[1]
        return listener

    def _take_network(self) -> list[socket.socket]:
        """Choose the first free range of addresses for the machines. The sockets reserve the range."""
        if self.kind == "container":  # needs no socket: the bridge reserves the range
            self.network = next(filter(network.is_free, self._networks), self._networks[0])
            return []
        for prefix in itertools.filterfalse(addresses.has_members, self._networks):
            self.network = prefix
            with contextlib.suppress(OSError):
                return [addresses.claim(prefix)]
            if len(self._networks) == 1:
                # A killed `up` leaves its local AWS, which keeps the claim. But no etcd uses the addresses.
                return []
        raise PlaygroundError(
            f"The addresses {self._networks[0]}.x.y are taken: choose others with --network. If an etcd of yours"
            f" listens at port {addresses.CLAIMED_PORT} of all addresses, end it."
        )

    def _program(self) -> Path:
        etcd = self._etcd or tools.etcd()
        program = (etcd / "etcd" if etcd.is_dir() else etcd).resolve()
        if not os.access(program, os.X_OK):
            raise PlaygroundError(f"{program} is no program that can be run.")
        return program

    def _tree(self, release: str) -> Path:
        try:
            tree.install()
            if lacking := tree.missing():
                raise PlaygroundError(lacking)
            root = tree.find(release)
            self.directory.mkdir(parents=True, exist_ok=True)
            containers.probe(root, self.directory)
        except (tree.TreeError, containers.ContainerError) as error:
            raise PlaygroundError(str(error)) from error
        return root

    def _make_certificate(self) -> None:
        """Make one for both addresses of the local AWS and for github.com. ministack's own is only for loopback."""
        self.certificate.parent.mkdir()
        command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "825"]
        names = f"subjectAltName=IP:{HOST},IP:{self.gateway},DNS:{archives.HOST}"
        command += ["-subj", "/CN=playground", "-addext", names]
        command += ["-addext", "basicConstraints=critical,CA:FALSE", "-addext", "extendedKeyUsage=serverAuth"]
        command += ["-keyout", str(self.certificate.with_suffix(".key")), "-out", str(self.certificate)]
        openssl = subprocess.run(command, capture_output=True, text=True, check=False)
        if openssl.returncode:
            raise PlaygroundError(f"openssl made no certificate: {openssl.stderr}")

    def _cloud_environment(self) -> dict[str, str]:
        variables = {name: os.environ[name] for name in KEPT_VARIABLES if name in os.environ}
        if self.kind == "container":
            variables |= {
                "MINISTACK_SSL_CERT": str(self.certificate),
                "MINISTACK_SSL_KEY": str(self.certificate.with_suffix(".key")),
                # also for the functions: machines use the URLs that they presign
                "AWS_ENDPOINT_URL_S3": f"https://{self.gateway}:{self.port}",
            }
        return variables | {
            "ETCD_ARCHIVE": self.etcd_version(self.version),
            "ANSWERS_ON_LOOPBACK": "1",  # otherwise, the functions answer only to the real S3
            "INTERNET_ON_LOOPBACK": f"{HOST}:{self.port}",  # this machine may have no internet
            "BIND_HOST": HOST,
            "MINISTACK_HOST": HOST,
            "MINISTACK_REGION": REGION,
            "GATEWAY_PORT": str(self.port),
            "USE_SSL": "1",
            "SFTP_ENABLED": "0",
            "IOT_MTLS_ENABLED": "0",
            "DOCKER_HOST": "unix:///nonexistent",
            "RES_OPTIONS": "timeout:1 attempts:1",  # this machine's name server may not answer
            "TMPDIR": str(self.directory / "cloud/tmp"),
            "PYTHONPATH": os.pathsep.join([str(tools.ROOT), str(FUNCTIONS)]),
            "COMPILED_MODULES": sysconfig.get_path("platlib"),  # this Python has the layers' packages, too
            "PYTHONUNBUFFERED": "1",
        }

    def _wait_until_ready(self, cloud: subprocess.Popen[bytes]) -> None:
        deadline = time.monotonic() + START_SECONDS
        log = self.directory / "logs/cloudformation.log"
        while not self._answers():
            if cloud.poll() is not None:
                last = (log.read_text(errors="replace").strip().splitlines() or [""])[-1]
                raise PlaygroundError(f"The local AWS ended at once, see {log}: {last}")
            if time.monotonic() > deadline:
                raise PlaygroundError(
                    f"The local AWS did not answer within {START_SECONDS:.0f} seconds, see {log}."
                )
            time.sleep(POLL_SECONDS)

    def _answers(self) -> bool:
        if not (self.certificate.exists() and self._vpc()):
            return False
        with contextlib.suppress(OSError, urllib.error.URLError):
            context = ssl.create_default_context(cafile=str(self.certificate))
            direct = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
            with urllib.request.build_opener(*direct).open(f"{self.endpoint}/_ministack/health", timeout=5):
                return True
        return False

    def _save_state(self, cloud: int) -> None:
        vpc = self._vpc()
        state = {
            "pid": os.getpid(),
            "started": start_time(os.getpid()),
            "cloud_pid": cloud,
            "cloud_started": start_time(cloud),
            "port": self.port,
            "kind": self.kind,
            "etcd": str(self.etcds[self.version]),
            "network": self.network,
            "endpoint": self.endpoint,
            "vpc": vpc.get("vpc", ""),
            "subnets": vpc.get("subnets", []),
        }
        records.write(self.directory / "state.json", state)

    @property
    def gateway(self) -> str:
        """The address where containers reach the local AWS. The port and the certificate are the same."""
        return f"{self.network}.0.3"

    # ---- machines ----

    def machines(self) -> list[Machine]:
        """The machines in this region, in the order of their addresses."""
        return [
            machine
            for machine in machines.read(self.directory / "machines")
            if region_of(machine.address) == self.region
        ]

    def kill(self, machine: Machine) -> None:
        """Cut the power of a machine, which stays down until `restart`. Returns when the machine is down."""
        machines.kill(machine)
        self._wait(machine, lambda now: now.pid is None and now.state == "stopped", "end")

    def kill_member(self, name: str) -> None:
        """Cut the power of the machine of a member."""
        self.kill(next(machine for machine in self.machines() if machine.name == name))

    def pause(self, machine: Machine) -> None:
        """Freeze a machine until `resume`."""
        machines.pause(machine)

    def resume(self, machine: Machine) -> None:
        """Let a paused machine continue."""
        machines.resume(machine)

    def restart(self, machine: Machine) -> None:
        """Start a machine again with its data, and stop it first if it runs. Returns when the machine runs again."""
        machines.restart(machine)
        self._wait(machine, lambda now: now.state == "running" and now.started != machine.started, "start")

    def cut_off(self, machine: Machine) -> None:
        """Disconnect a machine from the network until `heal`. Only for containers."""
        machines.cut_off(machine)

    def heal(self, machine: Machine) -> None:
        """Connect a machine to the network again."""
        machines.heal(machine)

    def _wait(self, machine: Machine, reached: Callable[[Machine], bool], goal: str) -> None:
        deadline = time.monotonic() + MACHINE_SECONDS
        while time.monotonic() < deadline:
            if any(now.instance == machine.instance and reached(now) for now in self.machines()):
                return
            time.sleep(POLL_SECONDS)
        raise PlaygroundError(
            f"{machine.name} ({machine.instance}) did not {goal} within {MACHINE_SECONDS:.0f} seconds."
        )


# ---- for any process, also without a Playground object ----


def read_state(directory: Path) -> dict[str, Any]:
    """The content of a playground's `state.json`. Empty if that file does not exist."""
    return read_json(directory / "state.json")


def end_machines(directory: Path) -> bool:
    """End all machines of a playground, and their network. Returns whether a machine was still running."""
    running = machines.end_all(directory / "machines")
    network.sweep(network.name_of(directory))
    return bool(running)


def end_cloud(pid: int, has_ended: Callable[[], bool]) -> None:
    """End a local AWS. Then kill what is left of its process group: functions that are busy, or itself."""
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGTERM)
        for _ in _until(STOP_SECONDS):
            if has_ended():
                break
        os.killpg(pid, signal.SIGKILL)


def _until(seconds: float) -> Iterator[None]:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        yield
        time.sleep(POLL_SECONDS)
