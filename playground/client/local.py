"""Start and stop the playground, inspect its machines, and inject faults into them.

The playground keeps all its files in one directory, and stops processes only by their ID. Operations that merely
use the local AWS, such as deploying with sam, are in ``account``.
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

from etcd_resize.etcd.releases import ARCHIVE_CHECKSUMS
from playground.client.account import (
    DEFAULT_PORT,
    DEFAULT_REGION,
    SERVER_HOST,
    Account,
    PlaygroundError,
    get_region_of_address,
    read_json,
)
from playground.host import addresses, json_files, tools
from playground.host.journal import Journal
from playground.host.processes import read_start_time
from playground.machines import archives, containers, images, in_vpc, machines, network, rootfs
from playground.machines.machines import Machine

SERVER_START_TIMEOUT_SECONDS = 60.0
"""How long the local AWS may take to respond to its first request."""
SERVER_STOP_TIMEOUT_SECONDS = 10.0
"""How long the local AWS may take to exit after SIGTERM before it is killed."""
MACHINE_TIMEOUT_SECONDS = 30.0
"""How long a machine may take to stop or to start."""
POLL_INTERVAL_SECONDS = 0.05
CANDIDATE_COUNT = 20
"""How many ports and how many address ranges the playground tries if the user did not specify one."""
SITECUSTOMIZE_DIR = Path(__file__).parent / "functions"
"""The directory of ``sitecustomize.py``, which Python imports before a Lambda function starts."""
INHERITED_VARIABLES = ("PATH", "HOME", "LANG", "LC_ALL", "TZ", "LD_LIBRARY_PATH", "XDG_CACHE_HOME")
"""The environment variables that the local AWS inherits from the user. AWS and Python settings are deliberately
excluded."""


class Playground(Account):
    """A small AWS on one computer, with a local CloudFormation and machines that boot etcd.

    If `kind` is `process`, each machine is an etcd process. If it is `container`, each machine is a Debian system,
    which requires Linux and root. `release` selects the Debian release, whose root file system is built on first
    use. With `by_image`, a machine that has one of Debian's images runs the release of that image instead. `etcd`
    is the binary that new clusters run.

    `network` is the first two octets of the machines' addresses, and the VPC is <network>.0.0/16. Processes need
    loopback addresses, and containers need a private range. If `port` or `network` is omitted, `start` chooses the
    first free one.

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
        release: str = rootfs.DEFAULT_RELEASE,
        by_image: bool = False,
    ) -> None:
        super().__init__(directory, kind=kind, network=network, port=port)
        self.journal = Journal(self.directory / "journal.jsonl")
        first, _, second = self.network.partition(".")
        self._candidate_ports = [port] if port else range(DEFAULT_PORT, DEFAULT_PORT + CANDIDATE_COUNT)
        self._candidate_networks = (
            [network] if network else [f"{first}.{int(second) + n}" for n in range(CANDIDATE_COUNT)]
        )
        self._etcd = etcd
        self._release = release
        self._by_image = by_image
        self._server_process: subprocess.Popen[bytes] | None = None

    @classmethod
    def attach(cls, directory: Path) -> Playground:
        """Return a `Playground` object for a playground that another process has already started in a directory.

        Raise PlaygroundError if no playground is running there.
        """
        state = read_state(directory)
        if not state or read_start_time(state["cloud_pid"]) != state["cloud_started"]:
            raise PlaygroundError(f"No playground is running in {directory}.")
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
        """Start the local AWS, and wait until it responds.

        The machines, logs and control files of an earlier run in the same directory are removed. Raise
        PlaygroundError or tools.ToolMissing if the local AWS cannot start.
        """
        self._validate_network()
        self._check_not_running()
        # Hold the port and the addresses until the server has inherited them.
        with ExitStack() as reservations:
            listener = reservations.enter_context(self._reserve_port())
            source = self.prepare_etcd_binary_or_rootfs()
            kill_machines_and_remove_network(self.directory)
            sockets = [
                listener,
                *(reservations.enter_context(reservation) for reservation in self._reserve_network()),
            ]
            self._server_process = self._reset_directory_and_spawn_server(
                source, listener.fileno(), [inherited.fileno() for inherited in sockets]
            )
        try:
            self._save_state(self._server_process.pid)
            self._wait_until_ready(self._server_process)
            self._save_state(self._server_process.pid)
        except BaseException:
            self.stop()
            raise

    def _reset_directory_and_spawn_server(
        self, source: Path, listener_fd: int, inherited_fds: Sequence[int]
    ) -> subprocess.Popen[bytes]:
        """Reset the playground's directory, and start the process of the local AWS.

        The process inherits the file descriptors in ``inherited_fds``, and accepts connections on ``listener_fd``.
        """
        for leftover in ("machines", "cloud", "logs", "control", "installed"):
            shutil.rmtree(self.directory / leftover, ignore_errors=True)
        for folder in ("machines", "cloud/tmp", "logs", "control"):
            (self.directory / folder).mkdir(parents=True)
        (self.directory / in_vpc.SCRIPT_NAME).unlink(missing_ok=True)
        self.journal.clear()
        if self.kind == "container":
            self._create_certificate()
        command = [str(tools.find_server_python()), "-m", "playground.server"]
        command += [str(self.directory), self.network, self.kind, str(source)]
        command += [
            f"{name}={path}"
            for name, path in (self.etcd_binaries | self._prepare_etcd_or_rootfs_for_each_ami()).items()
        ]
        with (self.directory / "logs/cloudformation.log").open("wb") as log:
            return subprocess.Popen(
                command,
                env=self._build_server_environment() | {"LISTENER": str(listener_fd)},
                pass_fds=inherited_fds,
                cwd=tools.ROOT,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                # Ctrl-C must only reach `up`, which then stops the server gracefully.
                start_new_session=True,
            )

    def prepare_etcd_binary_or_rootfs(self) -> Path:
        """Return the path of the etcd binary for process machines, or of the root file system for containers.

        A missing root file system is built first, which takes a few minutes. `start` also calls this method. Raise
        PlaygroundError or tools.ToolMissing if the binary or the root file system is unavailable.
        """
        self._prepare_etcd_or_rootfs_for_each_ami()
        return self._find_etcd_binary() if self.kind == "process" else self._prepare_rootfs(self._release)

    def _prepare_etcd_or_rootfs_for_each_ami(self) -> dict[str, Path]:
        """Return the etcd binary or the root file system that machines run, keyed by Debian AMI ID.

        Missing root file systems are built. An AMI is left out if its machines run the playground's default
        instead.
        """
        sources: dict[str, Path] = {}
        for debian in images.DEBIAN_RELEASES:
            if self.kind == "container" and self._by_image:
                sources |= dict.fromkeys(debian.image_ids, self._prepare_rootfs(debian.codename))
            elif self.kind == "process" and debian.etcd_version in self.etcd_binaries:
                sources |= dict.fromkeys(debian.image_ids, self.etcd_binaries[debian.etcd_version])
        return sources

    # ---- etcd ----

    @functools.cached_property
    def default_etcd_version(self) -> str:
        """Return the etcd version that new clusters run."""
        return tools.query_etcd_version(self._find_etcd_binary())

    @functools.cached_property
    def etcd_binaries(self) -> dict[str, Path]:
        """Return the etcd binaries that machines can install, keyed by version."""
        return tools.find_installed_etcds() | {self.default_etcd_version: self._find_etcd_binary()}

    def format_etcd_version_parameter(self, version: str) -> str:
        """Return the value of the EtcdVersion parameter that installs this version.

        The value includes a SHA-256 checksum, because the playground's archive differs from the official one.
        """
        return archives.format_version_with_archive_checksum(self.etcd_binaries[version], version)

    def get_required_parameters(self) -> dict[str, str]:
        """Return the parameters that every new stack needs in the playground, including EtcdVersion."""
        return {
            **super().get_required_parameters(),
            "EtcdVersion": self.format_etcd_version_parameter(self.default_etcd_version),
        }

    def stop(self) -> None:
        """Stop the local AWS, its Lambda functions and all machines, and delete the playground's `state.json`."""
        self.close_clients()
        if self._server_process is not None:
            pid, started = self._server_process.pid, read_start_time(self._server_process.pid)
            # The process has not been reaped, so its ID cannot have been reused.
            if self._server_process.returncode is None:
                stop_server(pid, lambda: read_start_time(pid) != started)
            self._server_process.wait()
            self._server_process = None
        kill_machines_and_remove_network(self.directory)
        (self.directory / "state.json").unlink(missing_ok=True)

    @property
    def is_running(self) -> bool:
        """Return whether the local AWS that this object started is still running."""
        return self._server_process is not None and self._server_process.poll() is None

    def _validate_network(self) -> None:
        """Raise PlaygroundError if the address range does not suit the kind of machines.

        Process machines need loopback addresses. Containers need private addresses outside the loopback range.
        """
        expected = "a loopback address, such as 127.77"
        if self.kind == "container":
            expected = "a private address, such as 10.77"
        try:
            address = ipaddress.ip_address(f"{self.network}.0.0")
            is_valid = address.is_private and address.is_loopback == (self.kind == "process")
        except ValueError:
            is_valid = False
        if not is_valid:
            raise PlaygroundError(
                f"The network {self.network} is invalid. Give the first two octets of {expected}."
            )

    def _check_not_running(self) -> None:
        """Raise PlaygroundError if a playground is already running in the directory."""
        state = read_state(self.directory)
        if state and read_start_time(state["cloud_pid"]) == state["cloud_started"]:
            raise PlaygroundError(
                f"A playground is already running in {self.directory}. Stop it first with `make down`."
            )

    def _reserve_port(self) -> socket.socket:
        """Return a listening socket for the local AWS, and store its port number in `port`.

        The socket uses the port that the user requested, or else the first free one. Raise PlaygroundError if no
        such port is available.
        """
        try:
            listener = addresses.listen_on_free_port(SERVER_HOST, self._candidate_ports)
        except OSError as error:
            reason = os.strerror(error.errno or 0).lower()
            raise PlaygroundError(
                f"Port {self._candidate_ports[0]} of {SERVER_HOST} cannot be used ({reason}): choose another one."
                " Without PORT or --port, the playground chooses a free port."
            ) from error
        self.port = listener.getsockname()[1]
        return listener

    def _reserve_network(self) -> list[socket.socket]:
        """Choose the first free address range for the machines, and return the sockets that reserve it.

        The chosen prefix is stored in `network`. Containers need no socket. For process machines, raise
        PlaygroundError if all ranges are taken.
        """
        if self.kind == "container":  # The bridge reserves the range, so no socket is needed.
            self.network = next(
                filter(network.is_range_free, self._candidate_networks), self._candidate_networks[0]
            )
            return []
        for prefix in itertools.filterfalse(addresses.is_etcd_listening_in_range, self._candidate_networks):
            self.network = prefix
            with contextlib.suppress(OSError):
                return [addresses.reserve_address_range(prefix)]
            if len(self._candidate_networks) == 1:
                # If `up` was killed, its server still holds the reservation, but no etcd uses the addresses.
                return []
        raise PlaygroundError(
            f"The addresses {self._candidate_networks[0]}.x.y are taken: choose others with --network."
            f" If another etcd listens on port {addresses.RESERVATION_PORT} of all addresses, stop it."
        )

    def _find_etcd_binary(self) -> Path:
        """Return the etcd binary for new clusters, or raise PlaygroundError if it is not executable."""
        etcd = self._etcd or tools.find_etcd()
        program = (etcd / "etcd" if etcd.is_dir() else etcd).resolve()
        if not os.access(program, os.X_OK):
            raise PlaygroundError(f"{program} is not an executable file.")
        return program

    def _prepare_rootfs(self, release: str) -> Path:
        """Return the path of a Debian release's root file system, and build it if it is missing.

        Missing host packages are installed first. Raise PlaygroundError if the host cannot run containers.
        """
        try:
            rootfs.install_host_packages()
            if problem := rootfs.describe_missing_requirement():
                raise PlaygroundError(problem)
            root = rootfs.ensure_rootfs(release)
            self.directory.mkdir(parents=True, exist_ok=True)
            containers.check_overlay_support(root, self.directory)
        except (rootfs.RootfsError, containers.ContainerError) as error:
            raise PlaygroundError(str(error)) from error
        return root

    def _create_certificate(self) -> None:
        """Create a self-signed TLS certificate for the IP addresses of the local AWS and for github.com.

        Containers need this certificate, because the one that ministack generates is valid only for the loopback
        address.
        """
        self.certificate_path.parent.mkdir()
        command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "825"]
        names = f"subjectAltName=IP:{SERVER_HOST},IP:{self.gateway_address},DNS:{archives.GITHUB_HOST}"
        command += ["-subj", "/CN=playground", "-addext", names]
        command += ["-addext", "basicConstraints=critical,CA:FALSE", "-addext", "extendedKeyUsage=serverAuth"]
        command += [
            "-keyout",
            str(self.certificate_path.with_suffix(".key")),
            "-out",
            str(self.certificate_path),
        ]
        openssl = subprocess.run(command, capture_output=True, text=True, check=False)
        if openssl.returncode:
            raise PlaygroundError(f"openssl could not create a certificate: {openssl.stderr}")

    def _build_server_environment(self) -> dict[str, str]:
        """Return the environment variables for the process of the local AWS."""
        variables = {name: os.environ[name] for name in INHERITED_VARIABLES if name in os.environ}
        if self.kind == "container":
            variables |= {
                "MINISTACK_SSL_CERT": str(self.certificate_path),
                "MINISTACK_SSL_KEY": str(self.certificate_path.with_suffix(".key")),
                # The functions need this endpoint too, because machines use the URLs that they presign.
                "AWS_ENDPOINT_URL_S3": f"https://{self.gateway_address}:{self.port}",
            }

        built_in_versions = {self.default_etcd_version, *(self.etcd_binaries.keys() & ARCHIVE_CHECKSUMS)}
        return variables | {
            "ETCD_ARCHIVES": " ".join(map(self.format_etcd_version_parameter, sorted(built_in_versions))),
            "ANSWERS_ON_LOOPBACK": "1",  # By default, functions only respond to the real S3.
            "INTERNET_ON_LOOPBACK": f"{SERVER_HOST}:{self.port}",  # The host may have no internet access.
            "BIND_HOST": SERVER_HOST,
            "MINISTACK_HOST": SERVER_HOST,
            "MINISTACK_REGION": DEFAULT_REGION,
            "GATEWAY_PORT": str(self.port),
            "USE_SSL": "1",
            "SFTP_ENABLED": "0",
            "IOT_MTLS_ENABLED": "0",
            "DOCKER_HOST": "unix:///nonexistent",
            "RES_OPTIONS": "timeout:1 attempts:1",  # The host's name server may not respond.
            "TMPDIR": str(self.directory / "cloud/tmp"),
            "PYTHONPATH": os.pathsep.join([str(tools.ROOT), str(SITECUSTOMIZE_DIR)]),
            # This Python also has the layers' packages.
            "COMPILED_MODULES": sysconfig.get_path("platlib"),
            "PYTHONUNBUFFERED": "1",
        }

    def _wait_until_ready(self, server: subprocess.Popen[bytes]) -> None:
        """Wait until the local AWS responds, and raise PlaygroundError if it exits or times out."""
        deadline = time.monotonic() + SERVER_START_TIMEOUT_SECONDS
        log = self.directory / "logs/cloudformation.log"
        while not self._is_server_ready():
            if server.poll() is not None:
                last_line = (log.read_text(errors="replace").strip().splitlines() or [""])[-1]
                raise PlaygroundError(f"The local AWS exited during startup, see {log}: {last_line}")
            if time.monotonic() > deadline:
                raise PlaygroundError(
                    f"The local AWS did not respond within {SERVER_START_TIMEOUT_SECONDS:.0f} seconds, see {log}."
                )
            time.sleep(POLL_INTERVAL_SECONDS)

    def _is_server_ready(self) -> bool:
        """Return whether the local AWS has created the default VPC and responds to a health check."""
        if not (self.certificate_path.exists() and self._read_vpc_subnet_and_route_table_ids()):
            return False
        with contextlib.suppress(OSError, urllib.error.URLError):
            context = ssl.create_default_context(cafile=str(self.certificate_path))
            handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
            with urllib.request.build_opener(*handlers).open(f"{self.endpoint}/_ministack/health", timeout=5):
                return True
        return False

    def _save_state(self, server_pid: int) -> None:
        """Write `state.json`, which lets other processes attach to this playground or stop it."""
        vpc = self._read_vpc_subnet_and_route_table_ids()
        state = {
            "pid": os.getpid(),
            "started": read_start_time(os.getpid()),
            "cloud_pid": server_pid,
            "cloud_started": read_start_time(server_pid),
            "port": self.port,
            "kind": self.kind,
            "etcd": str(self.etcd_binaries[self.default_etcd_version]),
            "network": self.network,
            "endpoint": self.endpoint,
            "vpc": vpc.get("vpc", ""),
            "subnets": vpc.get("subnets", []),
        }
        json_files.write_atomically(self.directory / "state.json", state)

    @property
    def gateway_address(self) -> str:
        """Return the IP address at which container machines reach the local AWS.

        The port and the TLS certificate are the same as on the loopback address.
        """
        return f"{self.network}.0.3"

    # ---- machines ----

    def list_machines(self) -> list[Machine]:
        """Return the machines in this region, sorted by address."""
        return [
            machine
            for machine in machines.read(self.directory / "machines")
            if get_region_of_address(machine.address) == self.region
        ]

    def kill(self, machine: Machine) -> None:
        """Kill a machine as a power failure would, and wait until it is down.

        The machine stays down until `restart` is called.
        """
        machines.kill(machine)
        self._wait_for_machine(
            machine, lambda current: current.pid is None and current.state == "stopped", "stop"
        )

    def kill_member(self, name: str) -> None:
        """Kill the machine of the member with this name, as a power failure would."""
        self.kill(next(machine for machine in self.list_machines() if machine.name == name))

    def pause(self, machine: Machine) -> None:
        """Freeze a machine until `resume` is called."""
        machines.pause(machine)

    def resume(self, machine: Machine) -> None:
        """Resume a paused machine."""
        machines.resume(machine)

    def restart(self, machine: Machine) -> None:
        """Restart a running or stopped machine with its data, and wait until it is running again."""
        machines.restart(machine)
        self._wait_for_machine(
            machine,
            lambda current: current.state == "running" and current.started != machine.started,
            "start",
        )

    def cut_off(self, machine: Machine) -> None:
        """Disconnect a container machine from the network until `heal` is called."""
        machines.disconnect_network(machine)

    def heal(self, machine: Machine) -> None:
        """Reconnect a container machine to the network after `cut_off` has disconnected it."""
        machines.reconnect_network(machine)

    def _wait_for_machine(self, machine: Machine, condition: Callable[[Machine], bool], action: str) -> None:
        """Poll a machine's state until it meets the condition, and raise PlaygroundError on timeout."""
        deadline = time.monotonic() + MACHINE_TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            if any(
                current.instance == machine.instance and condition(current)
                for current in self.list_machines()
            ):
                return
            time.sleep(POLL_INTERVAL_SECONDS)
        raise PlaygroundError(
            f"{machine.name} ({machine.instance}) did not {action} within {MACHINE_TIMEOUT_SECONDS:.0f} seconds."
        )


# ---- functions that work without a Playground object ----


def read_state(directory: Path) -> dict[str, Any]:
    """Return the content of a playground's `state.json`, or an empty dictionary if the file is missing."""
    return read_json(directory / "state.json")


def kill_machines_and_remove_network(directory: Path) -> bool:
    """Kill all machines of a playground, remove their network, and return whether any was still running."""
    running = machines.kill_all(directory / "machines")
    network.remove_network(network.derive_network_name(directory))
    return bool(running)


def stop_server(pid: int, has_exited: Callable[[], bool]) -> None:
    """Stop the local AWS: send it SIGTERM, wait for it to exit, and then kill its whole process group.

    The wait ends after SERVER_STOP_TIMEOUT_SECONDS. The processes that remain can be busy Lambda functions, or the
    server itself.
    """
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGTERM)
        for _ in _iter_poll_intervals(SERVER_STOP_TIMEOUT_SECONDS):
            if has_exited():
                break
        os.killpg(pid, signal.SIGKILL)


def _iter_poll_intervals(seconds: float) -> Iterator[None]:
    """Yield once per poll interval until ``seconds`` have passed."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        yield
        time.sleep(POLL_INTERVAL_SECONDS)
