"""Create the network of container machines: a bridge in its own namespace, linked to the host.

    host ── veth ══ [ bridge ] ══ eth0 of machine 1
                        ╚════════ eth0 of machine 2 …

The host and its machines reach each other at their own addresses. Packets between machines bypass the host's
firewall, and no machine can reach anything outside.

The names of the namespaces, the host's interface and the control group all contain the network's name. This lets
`remove_network` remove a whole network even if the process that created it was killed.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import hashlib
import ipaddress
import json
import os
import shutil
import socket
import subprocess
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import TracebackType
from typing import Any, Self, TypeVar

from playground.host import control_groups, json_files
from playground.host.processes import read_start_time

T = TypeVar("T")

OWNER_RECORDS_DIR = Path("/run/etcd-resize")
"""The directory with one file per network that identifies the process that owns it. If an owner was killed, the
next process that creates a network removes the abandoned one."""
BRIDGE_MAC_ADDRESS = "02:00:00:00:00:02"
"""The fixed MAC address of the bridge.

By default, a bridge borrows the address of one of its ports. The address would change when that machine is removed,
and the bridge would be unreachable for a while.
"""
NSPAWN_RUNTIME_DIR = Path("/run/systemd/nspawn")
"""The directory in which systemd-nspawn leaves empty directories behind when a machine is killed."""
TEMPORARY_NETWORK_PREFIXES = (
    *(f"10.{second}" for second in range(200, 250)),
    *(f"172.{second}" for second in range(16, 32)),
)
"""The first two octets of the networks that `create_temporary_network` tries."""


class NetworkError(Exception):
    """The network cannot be set up. The message gives the reason and the remedy."""


class Network:
    """The network <prefix>.0.0/16. Use it as a context manager, or call `create` and `remove`.

    The network's name is derived from the path of `folder`, so each folder has one network.
    """

    def __init__(self, prefix: str, folder: Path) -> None:
        self.prefix = prefix
        self.name = derive_network_name(folder)
        self.gateway_address = f"{prefix}.0.1"
        """The host's address in this network."""
        self.bridge_address = f"{prefix}.0.2"
        """The address of the bridge, which is also that of the VPC's name server."""
        self.s3_address = f"{prefix}.0.3"
        """A second address of the host, at which machines reach S3 in the local AWS."""
        self.internet_address = f"{prefix}.0.4"
        """A second address of the bridge, which stands in for the internet.

        `create_listening_socket` binds its sockets to this address.
        """
        self.control_group = control_groups.find_current_group() / self.name
        self._attached_addresses: dict[str, str] = {}
        """The addresses of the machines that this object has attached, by namespace."""
        self._namespace_lock = threading.Lock()

    def __enter__(self) -> Self:
        self.create()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.remove()

    def create(self) -> None:
        """Create the network namespace, the bridge and the host's link to the bridge.

        Any network that a killed process has left behind is removed first. Raise NetworkError if the address range
        is in use, or if the host cannot create the network.
        """
        with _lock_networks():
            _remove_abandoned_networks()
            remove_network(self.name)
            if conflicting_device := _find_conflicting_device(self.prefix):
                raise NetworkError(
                    f"The network {self.prefix}.0.0/16 is taken by {conflicting_device}: choose another."
                )
            _write_owner_record(self.name, self.control_group)
            try:
                self.control_group.mkdir()
                run_ip("netns", "add", self.name)
                run_ip(
                    "-n", self.name, "link", "add", "bridge", "address", BRIDGE_MAC_ADDRESS, "type", "bridge"
                )
                for address in (self.bridge_address, self.internet_address):
                    run_ip("-n", self.name, "address", "add", f"{address}/16", "dev", "bridge")
                run_ip("-n", self.name, "link", "set", "bridge", "up")
                run_ip("link", "add", self.name, "type", "veth", "peer", "name", "host", "netns", self.name)
                run_ip("-n", self.name, "link", "set", "host", "master", "bridge", "up")
                for address in (self.gateway_address, self.s3_address):
                    run_ip("address", "add", f"{address}/16", "dev", self.name)
                run_ip("link", "set", self.name, "up")
            except (OSError, NetworkError) as error:
                remove_network(self.name)
                raise NetworkError(f"Cannot create the network on this host: {error}") from error

    def remove(self) -> None:
        """Remove the network, and kill all processes in it."""
        remove_network(self.name)

    def attach_machine(self, address: str, unreachable: Iterable[str] = ()) -> tuple[str, str]:
        """Create a network namespace for a machine, give it the IP address, and connect it to the bridge.

        The machine cannot reach the addresses in `unreachable`. Return the name of the namespace, and its bridge
        port for `set_bridge_port_up_or_down`.
        """
        namespace = self.get_namespace_path(address).name
        port = namespace.replace(f"{self.name}-", "p")
        mac = ":".join(f"{part:02x}" for part in (2, 0, *ipaddress.ip_address(address).packed))
        run_ip("netns", "add", namespace)
        run_ip(
            "-n", self.name, "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", namespace
        )
        run_ip("-n", self.name, "link", "set", port, "master", "bridge", "up")
        run_ip("-n", namespace, "link", "set", "lo", "up")
        run_ip("-n", namespace, "link", "set", "eth0", "address", mac, "up")
        run_ip("-n", namespace, "address", "add", f"{address}/16", "dev", "eth0")
        for blocked_address in unreachable:
            run_ip("-n", namespace, "route", "add", "unreachable", blocked_address)
        with self._namespace_lock:
            self._attached_addresses[namespace] = address
        return namespace, f"{self.name} {port}"

    def get_namespace_path(self, address: str) -> Path:
        """Return the path that the network namespace of the machine with this address has while it is attached."""
        return Path("/run/netns", "-".join([self.name, *address.split(".")[2:]]))

    def load_ruleset(self, address: str, ruleset: str) -> None:
        """Load an nftables ruleset into the namespace of the machine with this address, if it is attached."""
        with self._namespace_lock:
            if address in self._attached_addresses.values():
                namespace = self.get_namespace_path(address).name
                run_ip("netns", "exec", namespace, "nft", "--file", "-", standard_input=ruleset)

    def create_listening_socket(self, port: int) -> socket.socket:
        """Return a listening socket that is only reachable from this network.

        A server on the host can use the same port at the same time.
        """
        return self.call_in_namespace(lambda: socket.create_server((self.internet_address, port)))

    def call_in_namespace(self, function: Callable[[], T], address: str = "") -> T:
        """Call a function inside this network's namespace, and return its result.

        The sockets that the function opens belong to that namespace. With `address`, the function runs in the
        namespace of that machine instead.
        """
        path = self.get_namespace_path(address) if address else Path("/run/netns", self.name)

        def enter_and_call() -> T:
            with path.open("rb") as namespace:
                if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0):
                    raise OSError(ctypes.get_errno(), "setns failed")
            return function()

        with ThreadPoolExecutor(1) as executor:  # Only this thread changes its network namespace.
            return executor.submit(enter_and_call).result()

    def detach_machine(self, namespace: str) -> None:
        """Remove a machine's network namespace and its port on the bridge."""
        with self._namespace_lock:
            self._attached_addresses.pop(namespace, None)
        _remove_namespace(namespace)


def derive_network_name(folder: Path) -> str:
    """Return the name of the network that belongs to a folder."""
    return "etcd-" + hashlib.sha256(str(folder.resolve()).encode()).hexdigest()[:8]


@contextlib.contextmanager
def create_temporary_network(folder: Path) -> Iterator[Network]:
    """Create a network in a free address range, and remove it when the context exits."""
    for prefix in TEMPORARY_NETWORK_PREFIXES:
        if is_range_free(prefix):
            with contextlib.suppress(NetworkError):  # Another process has just taken this range.
                network = Network(prefix, folder)
                network.create()
                break
    else:
        raise NetworkError("No private address range is free on this host.")
    try:
        yield network
    finally:
        network.remove()


def is_range_free(prefix: str) -> bool:
    """Return whether the network <prefix>.0.0/16 overlaps none of the host's routes."""
    return not _find_conflicting_device(prefix)


def set_bridge_port_up_or_down(port: str, *, on: bool) -> None:
    """Bring a machine's port on the bridge up or down."""
    network, device = port.split(" ")
    run_ip("-n", network, "link", "set", device, "up" if on else "down")


def remove_network(name: str) -> None:
    """Remove a network with its processes, namespaces, devices and control groups, if it exists."""
    record = OWNER_RECORDS_DIR / f"{name}.json"
    if not record.exists():  # Returning early means that this case does not need root.
        return
    control_groups.kill_processes_and_remove_group(
        Path(json.loads(record.read_text(encoding="utf-8"))["control_group"])
    )
    for namespace in _list_namespaces():
        if namespace.startswith(f"{name}-"):
            _remove_namespace(namespace)
    # The interface may already be gone, so a failure is ignored.
    subprocess.run(["ip", "link", "delete", name], capture_output=True, check=False)
    if name in _list_namespaces():
        run_ip("netns", "delete", name)
    record.unlink(missing_ok=True)


def run_ip(*arguments: str, standard_input: str = "") -> str:
    """Run the `ip` command and return its output, or raise NetworkError with its error message."""
    result = subprocess.run(
        ["ip", *arguments], input=standard_input, capture_output=True, text=True, check=False
    )
    if result.returncode:
        raise NetworkError(f"ip {' '.join(arguments)}: {result.stderr.strip()}")
    return result.stdout


def _remove_namespace(namespace: str) -> None:
    """Remove a machine's network namespace, and the directories that systemd-nspawn left behind."""
    for kind in ("propagate", "unix-export"):
        shutil.rmtree(NSPAWN_RUNTIME_DIR / kind / namespace, ignore_errors=True)
    if namespace in _list_namespaces():
        run_ip("netns", "delete", namespace)


def _list_namespaces() -> list[str]:
    return [line.split()[0] for line in run_ip("netns", "list").splitlines() if line]


def _find_conflicting_device(prefix: str) -> str:
    """Return the interface whose route overlaps <prefix>.0.0/16, or an empty string if the range is free."""
    requested_range = ipaddress.ip_network(f"{prefix}.0.0/16")
    for route in json.loads(run_ip("-json", "-4", "route", "show", "table", "all") or "[]"):
        if route["dst"] != "default" and ipaddress.ip_network(route["dst"]).overlaps(requested_range):
            return str(route.get("dev", "a route"))
    return ""


def _write_owner_record(name: str, control_group: Path) -> None:
    """Write a file that names this process as the owner of a network.

    If this process is killed, another process uses the file to find and remove the abandoned network.
    """
    record = {
        "pid": os.getpid(),
        "started": read_start_time(os.getpid()),
        "control_group": str(control_group),
    }
    json_files.write_atomically(OWNER_RECORDS_DIR / f"{name}.json", record)


def _remove_abandoned_networks() -> None:
    """Remove all networks whose owner process no longer exists."""
    for record in OWNER_RECORDS_DIR.glob("*.json"):
        owner: dict[str, Any] = json.loads(record.read_text(encoding="utf-8"))
        if read_start_time(owner["pid"]) != owner["started"]:
            remove_network(record.stem)


@contextlib.contextmanager
def _lock_networks() -> Iterator[None]:
    """Hold a host-wide lock, so that only one process at a time checks and reserves an address range."""
    OWNER_RECORDS_DIR.mkdir(parents=True, exist_ok=True)
    OWNER_RECORDS_DIR.chmod(0o711)  # Other users call `remove_network` too.
    with (OWNER_RECORDS_DIR / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
