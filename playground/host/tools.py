"""The paths of the programs that `make tools`, `make etcd-versions` and `make judges` fetch.

This module fetches nothing, and starts a program only to ask for its version.
"""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
"""The checkout."""

TOOLS = ROOT / ".tools"

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "etcd-resize"
"""The files that all checkouts of this user share."""

ETCD = "3.6.17"
"""The etcd version of new clusters."""
SUPPORTED = ("3.5.36", ETCD, "3.7.4")
"""The newest release of each supported minor version."""
PATRONI = "4.1.5"
"""The Patroni in .tools/clients."""
PATRONIS = ("3.0.2", "4.0.6", PATRONI)
"""The Patronis that the tests run. The first is that of Debian 12."""


class ToolMissing(Exception):
    """A program is missing. The message says which command fetches it."""


def sam() -> Path:
    """Return the path of AWS SAM's command line."""
    return _tool(TOOLS / "sam/bin/sam")


def aws() -> Path:
    """Return the path of the AWS command line."""
    return _tool(TOOLS / "aws/bin/aws")


def uv() -> Path:
    """Return the path of uv, which the build of the layers calls."""
    return _tool(TOOLS / "uv/bin/uv")


def cloud_python() -> Path:
    """Return the Python that has the local CloudFormation's packages."""
    return _tool(TOOLS / "cloud/bin/python")


def etcd(version: str = "default") -> Path:
    """Return the path of etcd. etcdctl is in the same folder.

    `default` is the version in the environment variable ETCD_VERSION, or that of new clusters.
    """
    if version == "default":
        version = os.environ.get("ETCD_VERSION") or ETCD
    return _tool(TOOLS / "etcd" / version / "etcd", "make tools" if version == ETCD else "make etcd-versions")


def etcds() -> dict[str, Path]:
    """The installed etcd programs by version."""
    return {path.parent.name: path for path in sorted((TOOLS / "etcd").glob("[0-9]*/etcd"))}


def etcd_version(program: Path) -> str:
    """The version that an etcd prints, such as ``3.5.16``. ``program`` is the etcd or its folder."""
    program = program / "etcd" if program.is_dir() else program
    output = subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout
    return output.partition("\n")[0].removeprefix("etcd Version: ")


def runtime() -> Path:
    """Return the folder with the packages of Lambda's Python 3.13 runtime, built for this machine."""
    return _tool(TOOLS / "runtime/packages/awslambdaric/__main__.py", "make judges", os.R_OK).parent.parent


def ignition(program: str) -> Path:
    """Return the path of a program in Ignition's package."""
    return _tool(TOOLS / "ignition/root" / program, "make judges")


def podman(program: str) -> Path:
    """Return the path of a program from podman's packages, in a tree of Debian 13's packages."""
    return _tool(TOOLS / "podman/root" / program, "make judges")


def client(program: str, patroni: str = PATRONI) -> Path:
    """Return the path of a program that uses etcd, such as Patroni, or of the Python that has its packages."""
    folder = "clients" if patroni == PATRONI else f"patroni-{patroni}"
    return _tool(TOOLS / folder / "bin" / program, "make judges")


def _tool(path: Path, command: str = "make tools", mode: int = os.X_OK) -> Path:
    if not os.access(path, mode):
        raise ToolMissing(f"{path.relative_to(ROOT)} is missing: run {command}")
    return path
