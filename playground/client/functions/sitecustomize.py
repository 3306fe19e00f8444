"""Lets the playground run functions that were built for Lambda. Python imports this file when a function starts.

Lambda has a different Python than this machine, and often a different CPU. So a layer's compiled modules do not load
here. Python loads them from the folder COMPILED_MODULES, which has the same versions, built for this machine. All other
modules come from the layer.

OUT_OF_REACH lists the networks that the function could not reach on AWS. A connection to them times out at once. IN_VPC
is set for a function that has subnets. ETCD_ARCHIVE has the etcd version of new clusters, and its archive's sha256.
SESSION_TOKEN becomes AWS_SESSION_TOKEN, which ministack lets nobody set.
"""  # noqa: INP001 - no package: Python looks for this name on PYTHONPATH

import errno
import ipaddress
import os
import socket
import sys
from collections.abc import Sequence
from importlib.abc import MetaPathFinder
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any

HEADER_BYTES = 20
"""How much of a program or a library is read. The last two bytes name its CPU."""


def fits(library: Path) -> bool:
    """Whether this Python can load a compiled module. Releases before 0.4 could build layers for this machine."""
    cpus = {file.open("rb").read(HEADER_BYTES)[-2:] for file in (library, Path(sys.executable))}
    return f".{library.name.partition('.')[2]}" in EXTENSION_SUFFIXES and len(cpus) == 1


class CompiledModules(MetaPathFinder):
    """Replaces the layers' compiled modules that do not load here. ``instead``: the folder with the others."""

    def __init__(self, layers: Sequence[Path], instead: str) -> None:
        self._instead = instead
        libraries = [(layer, file) for layer in layers for file in layer.rglob("*.so") if not fits(file)]
        self._names = {
            ".".join([*file.parent.relative_to(layer).parts, file.name.partition(".")[0]])
            for layer, file in libraries
        }

    def find_spec(
        self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Python calls this for each module. After None, Python looks in the layer."""
        if name not in self._names:
            return None
        return PathFinder.find_spec(name, [str(Path(self._instead, *name.split(".")[:-1]))])


class NoEtcd(MetaPathFinder):
    """Refuses to import gRPC, for functions outside the VPC. ``keep_from`` cannot stop gRPC's connections."""

    def find_spec(self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None) -> None:
        """Python calls this for each module."""
        if name == "grpc":
            raise ImportError("this function is outside the VPC, and reaches no member")


class Releases(MetaPathFinder):
    """Gives the function the sha256 of the playground's etcd archive, in place of the official one of this version."""

    def __init__(self, archive: str) -> None:
        self._version, _, self._digest = archive.partition("#sha256=")

    def find_spec(
        self, name: str, path: Sequence[str] | None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Python calls this for each module."""
        spec = PathFinder.find_spec(name, path) if name == "etcd_resize.etcd.releases" else None
        if spec is None or not isinstance(spec.loader, SourceFileLoader):
            return None
        load = spec.loader.exec_module

        def load_told(module: ModuleType) -> None:
            load(module)
            module.ARCHIVES[self._version] = dict.fromkeys(("amd64", "arm64"), self._digest)

        spec.loader.exec_module = load_told  # type: ignore[method-assign]
        return spec


def keep_from(networks: Sequence[ipaddress.IPv4Network]) -> None:
    """Make each connection to these networks time out at once."""
    connect, connect_ex = socket.socket.connect, socket.socket.connect_ex

    def is_there(own: socket.socket, address: Any) -> bool:
        try:
            return own.family == socket.AF_INET and any(
                ipaddress.IPv4Address(address[0]) in network for network in networks
            )
        except ValueError:  # the host is a name
            return False

    def connect_elsewhere(own: socket.socket, address: Any) -> None:
        if is_there(own, address):
            raise TimeoutError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT))
        connect(own, address)

    def connect_ex_elsewhere(own: socket.socket, address: Any) -> int:
        return errno.ETIMEDOUT if is_there(own, address) else connect_ex(own, address)

    socket.socket.connect = connect_elsewhere  # type: ignore[assignment,method-assign]
    socket.socket.connect_ex = connect_ex_elsewhere  # type: ignore[assignment,method-assign]


if archive := os.environ.get("ETCD_ARCHIVE"):
    sys.meta_path.insert(0, Releases(archive))

if far := os.environ.get("OUT_OF_REACH"):
    keep_from([ipaddress.IPv4Network(network) for network in far.split()])
    if not os.environ.get("IN_VPC"):
        sys.meta_path.insert(0, NoEtcd())

if folders := os.environ.get("_LAMBDA_LAYERS_DIRS"):
    layers = [Path(folder, "python") for folder in folders.split(os.pathsep)]
    sys.meta_path.insert(0, CompiledModules(layers, os.environ["COMPILED_MODULES"]))

if "SESSION_TOKEN" in os.environ:
    os.environ["AWS_SESSION_TOKEN"] = os.environ.pop("SESSION_TOKEN")
