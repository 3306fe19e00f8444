"""Find the Debian root file systems that container machines boot, and build missing ones with `recipe`.

They are stored outside the checkout, in the directory ETCD_RESIZE_TREES, which defaults to etcd-resize/trees in the
user's cache. Machines are overlays on a root file system, so they never modify it.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from playground.host import tools
from playground.machines import images, recipe

DEFAULT_RELEASE = images.TRIXIE.codename
RELEASE_TITLES = {debian.codename: f"Debian {debian.number}" for debian in images.DEBIAN_RELEASES}
CACHE_DIR_VARIABLE = "ETCD_RESIZE_TREES"
REQUIRED_PROGRAMS = {
    "systemd-nspawn": "systemd-container",
    "debootstrap": "debootstrap",
    "ip": "iproute2",
    "nsenter": "util-linux",
}
"""The programs that are needed to build and run container machines, with their Debian and Ubuntu packages."""


class RootfsError(Exception):
    """A root file system is missing and cannot be built."""


def describe_missing_requirement() -> str:
    """Return a sentence that explains why the host cannot run containers, or an empty string if it can."""
    if sys.platform != "linux":
        return "Container machines need Linux."
    if os.geteuid() != 0:
        return "Container machines need root."
    if packages := _find_missing_packages():
        return f"Container machines need {', '.join(packages)}: apt-get install {' '.join(packages)}"
    return ""


def install_host_packages() -> None:
    """Install the Debian packages that the host needs to run containers.

    Do nothing unless this process runs as root and a package is missing. Raise RootfsError if the installation
    fails.
    """
    if os.geteuid() != 0 or not _find_missing_packages():
        return
    if not shutil.which("apt-get"):
        raise RootfsError(
            f"Container machines need {', '.join(_find_missing_packages())}, but apt-get is not available."
        )
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
    print(f"installing {' '.join(_find_missing_packages())} ...", file=sys.stderr, flush=True)
    command = ["apt-get", "install", "--yes", "--no-install-recommends", *_find_missing_packages()]
    if _run_and_get_error(command, environment):
        _run_and_get_error(["apt-get", "update"], environment)  # A new host has no package lists yet.
        if error_line := _run_and_get_error(command, environment):
            raise RootfsError(f"`{' '.join(command)}` failed: {error_line}")


def ensure_rootfs(release: str = DEFAULT_RELEASE) -> Path:
    """Return the root file system of a Debian release, and build it first if it does not exist.

    Raise RootfsError if it cannot be built.
    """
    if release not in RELEASE_TITLES:
        raise RootfsError(
            f"The Debian release {release} is not supported. Choose one of {', '.join(RELEASE_TITLES)}."
        )
    rootfs_dir = get_cache_dir() / recipe.compute_rootfs_name(release, _query_host_architecture())
    if not rootfs_dir.exists():
        if problem := describe_missing_requirement():
            raise RootfsError(problem)
        with _lock_release(release):
            if not rootfs_dir.exists():  # Another process may have built it in the meantime.
                _build_rootfs(rootfs_dir, release)
    return rootfs_dir


def get_cache_dir() -> Path:
    """Return the directory that contains all root file systems."""
    return Path(os.environ.get(CACHE_DIR_VARIABLE) or tools.CACHE_DIR / "trees").resolve()


def _build_rootfs(rootfs_dir: Path, release: str) -> None:
    """Build a root file system in a temporary directory, and move it into place when it is complete."""
    for abandoned in get_cache_dir().glob(f".{release}-*"):
        shutil.rmtree(abandoned)
    temporary_dir = get_cache_dir() / f".{rootfs_dir.name}"
    log = get_cache_dir() / f"{release}.log"

    def run_logged(command: Sequence[str], variables: Mapping[str, str]) -> None:
        with log.open("ab") as output:
            output.write(f"\n+ {' '.join(command)}\n".encode())
            output.flush()
            result = subprocess.run(
                command,
                env={**os.environ, **variables},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                check=False,
            )
        if result.returncode:
            last_line = log.read_text(encoding="utf-8", errors="replace").strip().splitlines()[-1]
            raise RootfsError(f"The root file system of {release} could not be built, see {log}: {last_line}")

    def report_progress(line: str) -> None:
        print(f"root file system of {RELEASE_TITLES[release]}: {line}", file=sys.stderr, flush=True)

    log.unlink(missing_ok=True)
    report_progress(f"building {rootfs_dir} (needed only once)")
    recipe.build_rootfs(temporary_dir, release, _query_host_architecture(), run_logged, report_progress)
    temporary_dir.rename(rootfs_dir)
    report_progress("done")


@contextlib.contextmanager
def _lock_release(release: str) -> Iterator[None]:
    """Hold a file lock, so that only one process at a time builds the root file system of a release."""
    get_cache_dir().mkdir(mode=0o700, parents=True, exist_ok=True)
    with (get_cache_dir() / f"{release}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _query_host_architecture() -> str:
    """Return the host's CPU architecture as dpkg names it."""
    result = subprocess.run(["dpkg", "--print-architecture"], capture_output=True, text=True, check=True)
    return result.stdout.strip()


def _find_missing_packages() -> list[str]:
    """Return the required packages that are not installed on the host."""
    path = os.pathsep.join([os.environ.get("PATH", os.defpath), "/usr/sbin", "/sbin"])
    missing_packages = [
        package for program, package in REQUIRED_PROGRAMS.items() if not shutil.which(program, path=path)
    ]
    return missing_packages if recipe.KEYRING.exists() else [*missing_packages, "debian-archive-keyring"]


def _run_and_get_error(command: Sequence[str], environment: Mapping[str, str]) -> str:
    """Run a command, and return the last line of its output if it fails, or an empty string on success."""
    result = subprocess.run(
        command,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    return (result.stdout.strip().splitlines() or ["it printed no output"])[-1] if result.returncode else ""
