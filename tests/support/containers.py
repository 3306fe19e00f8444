"""Container machines in tests: whether they can run here, and the UserData of a single member."""

from __future__ import annotations

import json
import os
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from etcd_resize.instance.instance_files import JOIN_FILE
from etcd_resize.instance.userdata import render
from etcd_resize.model.membership import Identity
from etcd_resize.model.specs import MemberSpec
from playground.client.local import Playground
from playground.machines import network, tree

BOOT_SECONDS = 15.0
"""The longest time from the start of a machine to a healthy member, if nothing else uses the CPUs."""


def time_to_boot() -> float:
    """How many seconds a boot may take now. It takes longer if others use the CPUs (load average of a minute)."""
    return BOOT_SECONDS * max(1.0, os.getloadavg()[0] / (os.cpu_count() or 1))


def require() -> None:
    """Skip the test, with the reason, if container machines cannot run here."""
    if lacking := tree.missing():
        pytest.skip(lacking)


def lonely(address: str, name: str = "lonely") -> bytes:
    """The UserData of the only member of a new cluster."""
    return alone(MemberSpec(Identity("alone", name, address), "alone"))


def alone(spec: MemberSpec, base: bytes = b"") -> bytes:
    """The same for any member. ``base`` is the user's own UserData."""
    output = f"ETCD_INITIAL_CLUSTER={spec.identity.name}={spec.identity.peer_url}\nETCD_INITIAL_CLUSTER_STATE=new\n"
    # in a cluster of this project, the function sends this file
    order = f"\nput {JOIN_FILE} 644 <<'end'\n{output}end\nsync "
    return render("cloud-init", spec, base).replace(b"\nsync ", order.encode(), 1)


def healthy(address: str) -> bool:
    """Whether the member at that address is healthy."""
    try:
        with urllib.request.urlopen(f"http://{address}:2379/health", timeout=1) as answer:
            return bool(json.load(answer)["health"] == "true")
    except OSError:
        return False


@contextmanager
def beside(playground: Playground, prefix: str, count: int) -> Iterator[list[str]]:
    """Some addresses of this host that the machines can reach. Those for process machines begin with ``prefix``."""
    if playground.kind == "process":
        yield [f"{prefix}.210.{number}" for number in range(11, 11 + count)]
        return
    addresses = [f"{playground.network}.250.{number}" for number in range(11, 11 + count)]
    device = network.name_of(playground.directory)
    for address in addresses:
        network.ip("address", "add", f"{address}/32", "dev", device)
    try:
        yield addresses
    finally:
        for address in addresses:
            network.ip("address", "delete", f"{address}/32", "dev", device)


def remains(name: str) -> list[str]:
    """All that is left on this computer of a network and its containers."""
    named = [line for line in network.ip("netns", "list").splitlines() if line.startswith(name)]
    named += [line for line in network.ip("-oneline", "link").splitlines() if name in line]
    mounted = Path("/proc/self/mountinfo").read_text(encoding="utf-8").splitlines()
    named += [line for line in mounted if name in line]
    for folder in ("/run/etcd-resize", "/run/systemd/nspawn", "/sys/fs/cgroup"):
        named += [str(path) for path in Path(folder).rglob(f"*{name}*")]
    for process in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            words = process.read_bytes().replace(b"\0", b" ").decode(errors="replace")
        except OSError:
            continue
        named += [words] if f"--machine={name}" in words else []
    return named
