"""Adapt functions that were built for Lambda to the playground. Python imports this file at startup.

Lambda has a different Python version than the host, and often a different CPU architecture, so the compiled modules
of a layer cannot be loaded here. They are loaded from the directory COMPILED_MODULES instead, which has the locked
versions built for the host. If an earlier release has another version of such a package, all of the package is loaded
from there. All other modules come from the layer.

Further environment variables:

- OUT_OF_REACH lists the networks that the function could not reach on AWS. Connections to them time out at once.
- IN_VPC is set for a function that has subnets.
- NETWORK_NAMESPACE is the path of the namespace in which security groups filter the function's traffic.
- LAMBDA_SANDBOX turns on the restrictions of ``lambda_sandbox.py``. The temporary folder is created below this path.
- ETCD_ARCHIVES lists the etcd versions that need no checksum from the user, each with the checksum of its archive.
- SESSION_TOKEN is renamed to AWS_SESSION_TOKEN, which ministack does not allow to be set directly.
"""  # noqa: INP001 - Python finds this module on PYTHONPATH, so it is not in a package

import ctypes
import errno
import ipaddress
import os
import socket
import sys
from collections.abc import Sequence
from collections.abc import Set as AbstractSet
from importlib.abc import MetaPathFinder
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any

ELF_HEADER_BYTES = 20
"""How many bytes are read from the start of an executable or a library. The last two identify its CPU architecture."""


def can_load_extension(library: Path) -> bool:
    """Return whether a compiled extension module matches this interpreter's version and CPU architecture.

    This can be true for a module in a Lambda layer, because releases before 0.4 could build their layers for the
    host.
    """
    architectures = {file.open("rb").read(ELF_HEADER_BYTES)[-2:] for file in (library, Path(sys.executable))}
    return f".{library.name.partition('.')[2]}" in EXTENSION_SUFFIXES and len(architectures) == 1


def list_packages_of_other_versions(
    layer: Path, libraries: AbstractSet[Path], replacement_dir: str
) -> set[str]:
    """Return the packages of each distribution that has one of the ``libraries``, and another version on the host.

    A compiled module works only with the Python modules of its own version.
    """
    packages: set[str] = set()
    for record in layer.glob("*.dist-info/RECORD"):
        if Path(replacement_dir, record.parent.name).exists():
            continue
        files = [Path(line.partition(",")[0]) for line in record.read_text(encoding="utf-8").splitlines()]
        if any(layer / file in libraries for file in files):
            packages.update(".".join(file.parent.parts) for file in files if file.name == "__init__.py")
    return packages


class CompiledModuleFinder(MetaPathFinder):
    """An import hook that loads the layers' incompatible compiled modules from ``replacement_dir`` instead."""

    def __init__(self, layers: Sequence[Path], replacement_dir: str) -> None:
        self._replacement_dir = replacement_dir
        libraries = [
            (layer, file) for layer in layers for file in layer.rglob("*.so") if not can_load_extension(file)
        ]
        self._incompatible_modules = {
            ".".join([*file.parent.relative_to(layer).parts, file.name.partition(".")[0]])
            for layer, file in libraries
        }
        files = {file for _, file in libraries}
        for layer in layers:
            self._incompatible_modules |= list_packages_of_other_versions(layer, files, replacement_dir)

    def find_spec(
        self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Redirect the import of a compiled module to the host's build if the Lambda layer's build is incompatible.

        Return the import spec of the host's build. Return None for all other modules, so that Python imports them
        as usual.
        """
        if name not in self._incompatible_modules:
            return None
        return PathFinder.find_spec(name, [str(Path(self._replacement_dir, *name.split(".")[:-1]))])


class GrpcImportBlocker(MetaPathFinder):
    """An import hook that prevents functions outside the VPC from importing gRPC.

    The hook is needed because ``block_networks`` cannot intercept gRPC's connections.
    """

    def find_spec(self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None) -> None:
        """Raise ImportError for the grpc module, and leave all other modules to the remaining finders."""
        if name == "grpc":
            raise ImportError("this function is outside the VPC, so it cannot reach the members")


class ArchiveChecksumPatcher(MetaPathFinder):
    """An import hook that replaces the official checksums of etcd's archives with those of the playground's."""

    def __init__(self, archives: str) -> None:
        self._checksums = dict(archive.split("#sha256=") for archive in archives.split())

    def find_spec(
        self, name: str, path: Sequence[str] | None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Intercept the import of `etcd_resize.etcd.releases`, so that it accepts the playground's etcd archives.

        Return an import spec whose loader replaces the checksums of these etcd versions. Return None for all other
        modules, so that Python imports them as usual.
        """
        spec = PathFinder.find_spec(name, path) if name == "etcd_resize.etcd.releases" else None
        if spec is None or not isinstance(spec.loader, SourceFileLoader):
            return None
        load = spec.loader.exec_module

        def load_and_patch_checksums(module: ModuleType) -> None:
            """Execute the module, and then overwrite its checksums for the playground's etcd versions."""
            load(module)
            # The playground also runs release 0.6 and earlier, in which the table has the name ARCHIVES.
            checksums = module.ARCHIVES if hasattr(module, "ARCHIVES") else module.ARCHIVE_CHECKSUMS
            for version, checksum in self._checksums.items():
                checksums[version] = dict.fromkeys(("amd64", "arm64"), checksum)

        spec.loader.exec_module = load_and_patch_checksums  # type: ignore[method-assign]
        return spec


def block_networks(networks: Sequence[ipaddress.IPv4Network]) -> None:
    """Patch sockets so that every connection to these networks times out immediately."""
    connect, connect_ex = socket.socket.connect, socket.socket.connect_ex

    def is_blocked(sock: socket.socket, address: Any) -> bool:
        try:
            return sock.family == socket.AF_INET and any(
                ipaddress.IPv4Address(address[0]) in network for network in networks
            )
        except ValueError:  # The host is a DNS name, not an IP address.
            return False

    def connect_unless_blocked(sock: socket.socket, address: Any) -> None:
        if is_blocked(sock, address):
            raise TimeoutError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT))
        connect(sock, address)

    def connect_ex_unless_blocked(sock: socket.socket, address: Any) -> int:
        return errno.ETIMEDOUT if is_blocked(sock, address) else connect_ex(sock, address)

    socket.socket.connect = connect_unless_blocked  # type: ignore[assignment,method-assign]
    socket.socket.connect_ex = connect_ex_unless_blocked  # type: ignore[assignment,method-assign]


def enter_network_namespace(path: Path) -> None:
    """Move this thread, and all threads that it starts later, into a network namespace."""
    with path.open("rb") as namespace:
        if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0):
            sys.exit(f"Cannot enter the network namespace {path}: {os.strerror(ctypes.get_errno())}")


if namespace_path := os.environ.get("NETWORK_NAMESPACE"):
    enter_network_namespace(Path(namespace_path))

if sandbox_path := os.environ.pop("LAMBDA_SANDBOX", ""):
    from playground.client.functions.lambda_sandbox import enter_sandbox

    try:
        enter_sandbox(Path(sandbox_path, str(os.getpid())))
    except OSError as error:  # Python would ignore the error, and run the function without the restrictions.
        sys.exit(f"Cannot restrict the function as Lambda does: {error}")

if archives := os.environ.get("ETCD_ARCHIVES"):
    sys.meta_path.insert(0, ArchiveChecksumPatcher(archives))

if blocked_networks := os.environ.get("OUT_OF_REACH"):
    block_networks([ipaddress.IPv4Network(network) for network in blocked_networks.split()])
    if not os.environ.get("IN_VPC"):
        sys.meta_path.insert(0, GrpcImportBlocker())

if folders := os.environ.get("_LAMBDA_LAYERS_DIRS"):
    layers = [Path(folder, "python") for folder in folders.split(os.pathsep)]
    sys.meta_path.insert(0, CompiledModuleFinder(layers, os.environ["COMPILED_MODULES"]))

if "SESSION_TOKEN" in os.environ:
    os.environ["AWS_SESSION_TOKEN"] = os.environ.pop("SESSION_TOKEN")
