"""Test the README's first commands as an unprivileged user on a fresh Debian system."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from playground.machines import recipe, rootfs
from playground.machines.containers import CA_BUNDLE_PATH
from scripts.tools.debian import UnavailableError, write_sources_list
from tests.support.checkout.doc_pages import read_commands_inline
from tests.support.checkout.git_origin import OriginRepository
from tests.support.machines import containers
from tests.support.processes.addresses import COMMAND_NETWORK, find_free_port

pytestmark = pytest.mark.stack

README_SCRIPT = """
apt-get update
{install}
apt-get --yes --autoremove purge {packages}
useradd --create-home ada
chown --recursive ada /srv/etcd-resize
exec su ada --command 'cd && git clone /srv/etcd-resize && cd etcd-resize && make demo'
"""
"""The commands to run. All but the last run as root. They purge the packages that a fresh Debian does not have."""

OVERLAY_SCRIPT = """
set -e
mount -t tmpfs tmpfs "$1"
cd "$1"
mkdir upper work root
mount -t overlay overlay -o "lowerdir=$2,upperdir=upper,workdir=work" root
cp -r "$3/." root
exec unshare --pid --fork --kill-child --root=root --mount-proc sh -exc "$4"
"""
"""A script that runs the commands $4 in the Debian root file system $2, with the additional files of $3.

Changes are kept in a tmpfs at $1. All processes and changes disappear when the script exits.
"""

DOWNLOAD_VARIABLE_PREFIXES = ("pip_", "uv_", "ssl_", "http_", "https_", "all_", "no_proxy")
"""The lower-case prefixes of the environment variables that configure the downloads of pip and uv."""


def copy_download_settings(files: Path, release: str) -> None:
    """Copy this machine's DNS, mirror, proxy and CA settings into ``files``, so that apt, pip and uv can download.

    Raise ``Unavailable`` if this machine does not run Debian.
    """
    apt = files / "etc/apt"
    for name in ("apt.conf.d", "sources.list.d"):
        (apt / name).mkdir(parents=True)
    settings = subprocess.run(["apt-config", "dump", "Acquire"], capture_output=True, check=True)
    (apt / "apt.conf.d/fetching").write_bytes(settings.stdout)
    write_sources_list(apt / "sources.list", release)
    for name in ("etc/resolv.conf", CA_BUNDLE_PATH):
        (files / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(Path("/", name), files / name)


@pytest.mark.long
@pytest.mark.parametrize("release", rootfs.RELEASE_TITLES)
def test_unprivileged_user_can_run_the_demo_with_the_readme_packages(release: str, tmp_path: Path) -> None:
    (install_command,) = read_commands_inline("README.md", "sudo apt install git")
    containers.require_containers()
    memory, files = tmp_path / "memory", tmp_path / "files"
    memory.mkdir()
    try:
        copy_download_settings(files, release)
    except UnavailableError as reason:
        pytest.skip(str(reason))
    OriginRepository(files / "srv/etcd-resize")
    download_variables = {
        name: value
        for name, value in os.environ.items()
        if name.lower().startswith(DOWNLOAD_VARIABLE_PREFIXES)
    }
    process = subprocess.run(
        [
            "unshare",
            "--mount",
            "sh",
            "-c",
            OVERLAY_SCRIPT,
            "debian",
            memory,
            rootfs.ensure_rootfs(release),
            files,
            README_SCRIPT.format(
                install=install_command.replace("sudo apt", "apt-get --yes"),
                packages=" ".join(recipe.INSTALLED_PACKAGES),
            ),
        ],
        env=download_variables
        | {
            "PATH": "/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin",
            "DEBIAN_FRONTEND": "noninteractive",
            "OPTIONS": f"--plain --steps 1,2 --network {COMMAND_NETWORK} --port {find_free_port()}",
        },
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert process.returncode == 0, process.stdout
    assert "no write failed, and nothing was lost." in process.stdout
