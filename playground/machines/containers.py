"""Run Debian containers with systemd-nspawn, each with its own systemd and cloud-init.

A container is an overlay on a root file system (see `rootfs`). It has its own network namespace, address (see
`network`) and control group. Tests can use `boot_container`:

    with boot_container(user_data, folder=tmp_path) as container:
        container.run("cloud-init", "status", "--wait")
        container.run_until_success("systemctl", "is-active", "etcd")
        assert "hello" in container.run("cat", "/etc/hello")
        print(container.console_log.read_text())

Containers in the same network can reach each other:

    with network.create_temporary_network(tmp_path) as net:
        with boot_container(user_data, folder=tmp_path / "1", machine_network=net, host=11) as first:
            ...
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from playground.host import control_groups
from playground.machines import network, rootfs
from playground.machines.network import Network

STOP_TIMEOUT_SECONDS = 20.0
"""How long a machine may take to shut down before it is killed."""
REBOOT_TIMEOUT_SECONDS = 100.0
"""How long a machine may take to shut down for a reboot. The machine is not killed in this case, but its systemd
kills units that do not stop within 90 seconds."""
INIT_TIMEOUT_SECONDS = 10.0
"""How long a machine's init process may take to start."""
POLL_INTERVAL_SECONDS = 0.05
REBOOT_EXIT_STATUS = 133
"""The exit status of systemd-nspawn (EXIT_FORCE_RESTART) when the machine reboots and must be started again."""
CLOUD_INIT_SEED_DIR = "var/lib/cloud/seed/nocloud"
"""The directory in which cloud-init's NoCloud datasource looks for the UserData."""
CA_BUNDLE_PATH = "etc/ssl/certs/ca-certificates.crt"
OVERLAY_DIRS = ("upper", "work", "root")
"""The directories of an overlay: one for changed files, the kernel's work directory, and the mount point."""
LAUNCH_SCRIPT = """
set -e
echo $$ > "$1"
mount -t overlay overlay -o "lowerdir=$2,upperdir=upper,workdir=work" root
shift 2
exec "$@"
"""
"""A shell script that joins the container's control group, mounts the overlay, and executes systemd-nspawn.

The mount is invisible to other processes, and disappears when systemd-nspawn exits.
"""
COMMAND_ENVIRONMENT = (
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "LC_ALL=C.UTF-8",
    "TERM=linux",
)
"""The environment variables of a command that runs in a container."""
COPIED_DIRECTORY_DEPTH = 3
"""How many levels of the root file system's directories already exist when the `prepare` callback runs."""


class ContainerError(Exception):
    """An operation on a container failed."""


class Container:
    """A systemd-nspawn container, which can be started and stopped repeatedly until it is removed.

    Its `folder` contains `user-data`, `console.log` and `upper`. `upper` holds the files that differ from the root
    file system, and therefore all of the container's data.
    """

    def __init__(
        self,
        folder: Path,
        user_data: bytes,
        *,
        base: Path,
        machine_network: Network,
        address: str,
        instance: str = "i-0playground",
        prepare: Callable[[Path], None] | None = None,
        unreachable: Iterable[str] = (),
    ) -> None:
        """Create the container's overlay on the root file system `base`, and attach it to the network.

        `prepare` can add files to a directory that the machine sees as /. The machine cannot reach the addresses in
        `unreachable`.
        """
        self.folder = folder.resolve()
        self.address = address
        self.console_log = self.folder / "console.log"
        self.upper_dir = self.folder / "upper"
        self.process: subprocess.Popen[bytes] | None = None
        self._base = base
        self._network = machine_network
        self._instance = instance
        for name in OVERLAY_DIRS:
            (self.folder / name).mkdir(parents=True)
        _copy_directory_skeleton(base, self.upper_dir)
        self.set_user_data(user_data)
        if prepare:
            prepare(self.upper_dir)
        self.namespace, self.port = machine_network.attach_machine(address, unreachable)
        self.control_group = machine_network.control_group / self.namespace

    # ---- lifecycle ----

    def set_user_data(self, user_data: bytes) -> None:
        """Write the UserData and the instance metadata to the directory from which cloud-init reads them."""
        seed = self.upper_dir / CLOUD_INIT_SEED_DIR
        seed.mkdir(parents=True, exist_ok=True)
        metadata = {
            "instance-id": self._instance,
            "local-hostname": "ip-" + self.address.replace(".", "-"),
            "local-ipv4": self.address,
        }
        (self.folder / "user-data").write_bytes(user_data)
        (seed / "user-data").write_bytes(user_data)
        (seed / "meta-data").write_text(json.dumps(metadata), encoding="utf-8")

    def start(self) -> subprocess.Popen[bytes]:
        """Start the machine, and return the systemd-nspawn process, which runs as long as the machine does."""
        control_groups.kill_processes_and_remove_group(self.control_group)
        self.control_group.mkdir()
        options = [
            *("--quiet", "--boot", "--directory=root", f"--machine={self.namespace}"),
            *("--keep-unit", "--register=no", "--settings=no", "--kill-signal=SIGRTMIN+3"),
            *("--resolv-conf=off", "--timezone=off", "--link-journal=no", "--console=read-only"),
            f"--network-namespace-path=/run/netns/{self.namespace}",
        ]
        with self.console_log.open("ab") as console:
            self.process = subprocess.Popen(
                _build_cgroup_and_overlay_wrapper_command(
                    self.control_group / "cgroup.procs", self._base, "systemd-nspawn", *options
                ),
                env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"},
                cwd=self.folder,
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                start_new_session=True,  # Ctrl-C in the terminal must not stop the machines.
            )
        return self.process

    def stop(self) -> None:
        """Shut the machine down, and kill it if it takes longer than STOP_TIMEOUT_SECONDS."""
        if self.process is None:
            return
        self.resume()
        with contextlib.suppress(ProcessLookupError):
            self.process.send_signal(signal.SIGTERM)
        try:
            self.process.wait(STOP_TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            self.process.kill()
        self.wait_for_exit_and_kill_leftovers()

    def kill(self) -> None:
        """Kill the machine as a power failure would."""
        if self.process is not None:
            self.process.kill()
            self.wait_for_exit_and_kill_leftovers()

    def wait_for_exit_and_kill_leftovers(self) -> None:
        """Wait for systemd-nspawn to exit, and kill any processes that it left behind."""
        if self.process is not None:
            self.process.wait()
            self.process = None
        control_groups.kill_processes_and_remove_group(self.control_group)

    def kill_and_detach_from_network(self) -> None:
        """Kill the container, and remove its network namespace. The container's folder is kept."""
        self.kill()
        self._network.detach_machine(self.namespace)

    def reboot(self) -> None:
        """Reboot the container with `systemctl reboot`, and start it again after it has shut down.

        The container keeps its data. Raise ContainerError if it is off, does not shut down in time, or powers off
        instead of rebooting.
        """
        if self.process is None:
            raise ContainerError("The machine is off.")
        self.run("systemctl", "reboot", check=False)
        try:
            self.process.wait(REBOOT_TIMEOUT_SECONDS / 2)
        except subprocess.TimeoutExpired:  # systemd can refuse, for example while it starts units.
            self.run("systemctl", "reboot", check=False)
        try:
            status = self.process.wait(REBOOT_TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            raise ContainerError(f"The machine did not shut down, see {self.console_log}.") from None
        if status != REBOOT_EXIT_STATUS:
            raise ContainerError(f"The machine powered off instead of rebooting, see {self.console_log}.")
        self.start()

    def pause(self) -> None:
        """Freeze the machine, so that its connections stay open but receive no response."""
        control_groups.set_frozen(self.control_group, frozen=True)

    def resume(self) -> None:
        """Resume the machine after `pause`."""
        control_groups.set_frozen(self.control_group, frozen=False)

    def disconnect_network(self) -> None:
        """Disconnect the machine from the network."""
        network.set_bridge_port_up_or_down(self.port, on=False)

    def reconnect_network(self) -> None:
        """Reconnect the container to the network after `disconnect_network`."""
        network.set_bridge_port_up_or_down(self.port, on=True)

    # ---- commands in the container ----

    def find_init_pid(self) -> int | None:
        """Return the PID that the container's init process has on the host, or None if init is not running."""
        return find_init_pid(self.process.pid) if self.process else None

    def run(self, *command: str, check: bool = True, timeout: float = 60.0) -> str:
        """Run a command as root in the container, and return its standard output.

        This method first waits for the init process of the container to start. Raise ContainerError if the
        container is off, or if `check` is set and the command fails.
        """
        if self.process is None:
            raise ContainerError("The machine is off.")
        _wait_until(lambda: self.find_init_pid() is not None, INIT_TIMEOUT_SECONDS, "come up", self)
        return run_in_container(self.process.pid, *command, check=check, timeout_seconds=timeout)

    def run_until_success(self, *command: str, timeout: float = 30.0) -> str:
        """Retry a command until it succeeds, and return its output.

        Raise ContainerError if it still fails after `timeout` seconds.
        """
        deadline = time.monotonic() + timeout
        while True:
            with contextlib.suppress(ContainerError):
                return self.run(*command)
            if time.monotonic() > deadline:
                return self.run(*command)
            time.sleep(POLL_INTERVAL_SECONDS)


@contextlib.contextmanager
def boot_container(
    user_data: bytes,
    *,
    folder: Path,
    release: str = rootfs.DEFAULT_RELEASE,
    machine_network: Network | None = None,
    host: int = 11,
    prepare: Callable[[Path], None] | None = None,
) -> Iterator[Container]:
    """Boot a container from a UserData, and remove the container when the context exits.

    Without `machine_network`, the container gets a network of its own. Its address is <prefix>.1.<host>. Before the
    boot, `prepare` receives a directory that the machine sees as /. This directory contains the top-level
    directories of the root file system, but none of its files.

    Raise RootfsError if the root file system is missing and the host cannot build it.
    """
    base = rootfs.ensure_rootfs(release)
    with contextlib.ExitStack() as cleanup:
        net = machine_network or cleanup.enter_context(network.create_temporary_network(folder))
        container = Container(
            folder / "machine",
            user_data,
            base=base,
            machine_network=net,
            address=f"{net.prefix}.1.{host}",
            prepare=prepare,
        )
        cleanup.callback(shutil.rmtree, container.folder / "work", ignore_errors=True)
        cleanup.callback(container.kill_and_detach_from_network)
        container.start()
        yield container


def check_overlay_support(base: Path, folder: Path) -> None:
    """Raise ContainerError if the file system of `folder` does not support overlay mounts."""
    with tempfile.TemporaryDirectory(dir=folder) as scratch:
        for name in OVERLAY_DIRS:
            (Path(scratch) / name).mkdir()
        result = subprocess.run(
            _build_cgroup_and_overlay_wrapper_command(Path("/dev/null"), base, "true"),
            cwd=scratch,
            capture_output=True,
            text=True,
            check=False,
        )
    if result.returncode:
        raise ContainerError(
            f"{folder} cannot hold container machines, choose another: {result.stderr.strip()}"
        )


def find_init_pid(pid: int) -> int | None:
    """Return the PID that a container's init process has on the host, or None if init is not running.

    `pid` is the container's systemd-nspawn process. Its child starts as a fork of systemd-nspawn. The child counts
    as init only after it has changed its root and executed the init program.
    """
    try:
        launcher = Path(f"/proc/{pid}/exe").readlink()
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text(encoding="utf-8").split()
        for child in children:
            status = Path(f"/proc/{child}/status").read_text(encoding="utf-8")
            namespace_pids = next(line for line in status.splitlines() if line.startswith("NSpid:")).split()
            is_container_pid_1 = (
                len(namespace_pids) > len(_read_own_nspid_fields()) and namespace_pids[-1] == "1"
            )
            if is_container_pid_1 and Path(f"/proc/{child}/exe").readlink() != launcher:
                return int(child)
    except OSError:  # The process has just exited.
        return None
    return None


def build_nsenter_command(pid: int, *command: str) -> list[str]:
    """Return the `nsenter` command line that runs a command as root inside a container.

    `pid` is the container's systemd-nspawn process. Raise ContainerError if the container is not running.
    """
    init_pid = find_init_pid(pid)
    if init_pid is None:
        raise ContainerError("The machine is off.")
    namespace_options = ["--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup"]
    return [
        "nsenter",
        f"--target={init_pid}",
        *namespace_options,
        "--root",
        "--wd",  # This is the directory of init. nsenter would resolve an explicit path on the host.
        "--",
        "env",
        "-i",
        *COMMAND_ENVIRONMENT,
        *command,
    ]


def run_in_container(pid: int, *command: str, check: bool = True, timeout_seconds: float = 60.0) -> str:
    """Run a command inside a container, and return its standard output.

    `pid` is the container's systemd-nspawn process. The command may take up to `timeout_seconds`. Raise
    ContainerError if the container is not running, or if `check` is set and the command fails.
    """
    result = subprocess.run(
        build_nsenter_command(pid, *command),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=timeout_seconds,
        check=False,
    )
    if check and result.returncode:
        output = f"{result.stdout}{result.stderr}".strip()
        raise ContainerError(f"`{' '.join(command)}` failed with exit status {result.returncode}: {output}")
    return result.stdout


def install_ca_certificate(base: Path, certificate: Path, root: Path) -> None:
    """Add a CA certificate to a container's trust store.

    The certificate stays trusted if the container runs update-ca-certificates. `base` is the read-only root file
    system, and `root` is the directory that the container sees as /.
    """
    pem = certificate.read_text(encoding="utf-8")
    local_certificates_dir = root / "usr/local/share/ca-certificates"
    local_certificates_dir.mkdir(parents=True, exist_ok=True)
    (local_certificates_dir / "playground.crt").write_text(pem, encoding="utf-8")
    (root / CA_BUNDLE_PATH).write_text(
        (base / CA_BUNDLE_PATH).read_text(encoding="utf-8") + pem, encoding="utf-8"
    )


def write_resolv_conf_and_hosts(name_server: str, root: Path) -> None:
    """Write a container's /etc/resolv.conf and /etc/hosts below the directory `root`.

    Some root file systems have no /etc/hosts of their own.
    """
    (root / "etc/resolv.conf").write_text(f"nameserver {name_server}\n", encoding="utf-8")
    (root / "etc/hosts").write_text("127.0.0.1\tlocalhost\n::1\tlocalhost\n", encoding="utf-8")


def _build_cgroup_and_overlay_wrapper_command(
    cgroup_procs_file: Path, base: Path, *command: str
) -> list[str]:
    """Wrap `command` in a command line that first joins a control group and mounts the container's overlay.

    The command line must be run in the container's folder, because it mounts the overlay at the relative path
    `root`.
    """
    return [
        "unshare",
        "--mount",
        "sh",
        "-c",
        LAUNCH_SCRIPT,
        "launch",
        str(cgroup_procs_file),
        str(base),
        *command,
    ]


def _read_own_nspid_fields() -> list[str]:
    """Return the fields of the NSpid line in /proc/self/status.

    After its label, the line lists the ID of this process in each nested PID namespace.
    """
    status = Path("/proc/self/status").read_text(encoding="utf-8")
    return next(line for line in status.splitlines() if line.startswith("NSpid:")).split()


def _copy_directory_skeleton(base: Path, upper: Path) -> None:
    """Copy the top levels of the root file system's directories, with their owner, mode and timestamps.

    Files can then be added to the overlay without changing the attributes of their parent directories.
    """
    directories = []
    for parent, folders, _ in os.walk(base):
        folders[:] = [name for name in folders if not (Path(parent) / name).is_symlink()]
        directories += [(Path(parent) / name).relative_to(base) for name in folders]
        if len(Path(parent).relative_to(base).parts) == COPIED_DIRECTORY_DEPTH - 1:
            folders.clear()
    for path in directories:
        (upper / path).mkdir()
    for path in reversed(directories):  # Copy attributes last: a new directory changes its parent's time.
        status = (base / path).stat()
        os.chown(upper / path, status.st_uid, status.st_gid)
        shutil.copystat(base / path, upper / path)


def _wait_until(condition: Callable[[], bool], timeout: float, action: str, container: Container) -> None:
    """Poll a condition, and raise ContainerError if it is still false after `timeout` seconds."""
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            raise ContainerError(f"The machine did not {action}, see {container.console_log}.")
        time.sleep(POLL_INTERVAL_SECONDS)
