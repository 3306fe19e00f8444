"""Support tests with container machines: check their requirements, and build UserData for a single member."""

from __future__ import annotations

import json
import os
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcd_resize.instance.instance_files import JOIN_FILE
from etcd_resize.instance.reachability import close_error_response
from etcd_resize.instance.userdata import render
from etcd_resize.model.identity import Identity
from etcd_resize.model.specs import MemberSpec
from playground.client.local import Playground
from playground.machines import network, rootfs

BOOT_SECONDS = 15.0
"""The longest time from the start of a machine to a healthy member, on an otherwise idle host."""


def compute_boot_timeout() -> float:
    """Return how many seconds a boot may take, scaled by the host's one-minute load average."""
    return BOOT_SECONDS * max(1.0, os.getloadavg()[0] / (os.cpu_count() or 1))


def require_containers() -> None:
    """Skip the test if container machines cannot run on this host."""
    if reason := rootfs.describe_missing_requirement():
        pytest.skip(reason)


def render_default_single_member_user_data(address: str, name: str = "lonely") -> bytes:
    """Render the UserData for the only member of a new cluster, with default settings."""
    return render_single_member_user_data(MemberSpec(Identity("alone", name, address), "alone"))


def render_single_member_user_data(spec: MemberSpec, base: bytes = b"") -> bytes:
    """Render UserData with which the given member starts a new cluster alone. ``base`` is the user's UserData."""
    join_variables = (
        f"ETCD_INITIAL_CLUSTER={spec.identity.name}={spec.identity.peer_url}\n"
        "ETCD_INITIAL_CLUSTER_STATE=new\n"
    )
    # In a real cluster, the function sends this file.
    write_join_file = f"\nput {JOIN_FILE} 644 <<'end'\n{join_variables}end".encode()
    # The programs that the script writes have no comments, so this finds the script's own sync.
    start, sync, end = render("cloud-init", spec, base).rpartition(b"\nsync #")
    assert sync
    return start + write_join_file + sync + end


def is_member_healthy(address: str) -> bool:
    """Return whether the member at this address reports that it is healthy."""
    try:
        with (
            close_error_response(),
            urllib.request.urlopen(f"http://{address}:2379/health", timeout=1) as response,
        ):
            return bool(json.load(response)["health"] == "true")
    except OSError:
        return False


@contextmanager
def provide_host_addresses(playground: Playground, prefix: str, count: int) -> Iterator[list[str]]:
    """Yield ``count`` addresses of this host that the machines can reach.

    For process machines, the addresses begin with ``prefix``.
    """
    if playground.kind == "process":
        yield [f"{prefix}.210.{number}" for number in range(11, 11 + count)]
        return
    addresses = [f"{playground.network}.250.{number}" for number in range(11, 11 + count)]
    device = network.derive_network_name(playground.directory)
    for address in addresses:
        network.run_ip("address", "add", f"{address}/32", "dev", device)
    try:
        yield addresses
    finally:
        for address in addresses:
            network.run_ip("address", "delete", f"{address}/32", "dev", device)


def find_leftovers(name: str) -> list[str]:
    """Return the namespaces, links, mounts, files and processes that a network or its containers left behind."""
    leftovers = [line for line in network.run_ip("netns", "list").splitlines() if line.startswith(name)]
    leftovers += [line for line in network.run_ip("-oneline", "link").splitlines() if name in line]
    mounted = Path("/proc/self/mountinfo").read_text(encoding="utf-8").splitlines()
    leftovers += [line for line in mounted if name in line]
    for folder in ("/run/etcd-resize", "/run/systemd/nspawn", "/sys/fs/cgroup"):
        leftovers += [str(path) for path in Path(folder).rglob(f"*{name}*")]
    for process in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            command_line = process.read_bytes().replace(b"\0", b" ").decode(errors="replace")
        except OSError:
            continue
        leftovers += [command_line] if f"--machine={name}" in command_line else []
    return leftovers
