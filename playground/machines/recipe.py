"""Build the Debian root file system that container machines boot.

The name of a root file system contains the checksum of this file, so any change here, even in a comment, causes a
rebuild.

debootstrap creates the base system. The host's apt downloads all other packages, because it has the host's proxies,
certificates and credentials. The apt inside the root file system then installs them from a local repository. etcd's
packages stay in that repository, so that cloud-init can install them at a machine's first boot without a network.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

BASE_PACKAGES = ("systemd", "systemd-sysv", "dbus", "iproute2", "ca-certificates")
"""The packages that debootstrap installs in addition to the essential ones."""
INSTALLED_PACKAGES = ("cloud-init", "curl")
"""The packages of Debian's cloud images that UserData may rely on.

apt installs them, because debootstrap cannot resolve the dependencies of cloud-init.
"""
REPOSITORY_PACKAGES = ("etcd-server", "etcd-client")
"""The packages that stay in the local repository with all dependencies, so that a machine's apt can install them."""
REPOSITORY_PATH = "srv/apt"
KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
CONFIG_FILES = {
    # Machines have no internet access, so the local repository is the only source.
    "etc/apt/sources.list": f"deb [trusted=yes] file:/{REPOSITORY_PATH} ./\n",
    "etc/apt/apt.conf.d/playground": 'Acquire::Languages "none";\n',
    # Machines need no manuals, and their data need not survive a crash of the host.
    "etc/dpkg/dpkg.cfg.d/playground": (
        "force-unsafe-io\npath-exclude=/usr/share/man/*\npath-exclude=/usr/share/doc/*\n"
    ),
    "etc/cloud/cloud.cfg.d/90-playground.cfg": (
        "datasource_list: [NoCloud, None]\n"  # UserData comes from a file, not from EC2's metadata service.
        "network: {config: disabled}\n"  # The machine has its address before it boots.
        "apt: {preserve_sources_list: true}\n"
        "locale: false\n"  # Do not generate a locale.
        "ssh_genkeytypes: []\n"  # Do not generate host keys, because there is no sshd.
    ),
    "etc/machine-id": "",  # Every machine generates its own ID.
    "etc/resolv.conf": "",
    "etc/fstab": "",
}
MASKED_TIMERS = ("apt-daily.timer", "apt-daily-upgrade.timer", "dpkg-db-backup.timer", "e2scrub_all.timer")
"""Timers that would lock apt, or that are useless in a container."""

CommandRunner = Callable[[Sequence[str], Mapping[str, str]], None]
"""A callback that runs a command with additional environment variables, logs it, and raises if it fails."""
ProgressReporter = Callable[[str], None]
"""A callback that shows one line of progress."""


def compute_rootfs_name(release: str, architecture: str) -> str:
    """Return the directory name of a root file system, which changes whenever the text of this file changes."""
    recipe = Path(__file__).read_bytes() + f"{release} {architecture}".encode()
    return f"{release}-{architecture}-{hashlib.sha256(recipe).hexdigest()[:12]}"


def build_rootfs(
    rootfs: Path, release: str, architecture: str, run: CommandRunner, report_progress: ProgressReporter
) -> None:
    """Build a root file system in a new directory. This takes minutes, and needs internet access."""
    report_progress(f"running debootstrap for {release} (a minute or two) ...")
    # Without a mirror argument, debootstrap uses its default.
    mirror = [mirror_url] if (mirror_url := _find_debian_mirror()) else []
    options = ["--variant=minbase", f"--arch={architecture}", f"--include={','.join(BASE_PACKAGES)}"]
    run(["debootstrap", *options, f"--keyring={KEYRING}", release, str(rootfs), *mirror], _read_apt_proxies())
    apt_dir = rootfs.with_name(rootfs.name + ".apt")
    source = re.sub(
        r"^deb ",
        f"deb [arch={architecture} signed-by={KEYRING}] ",
        (rootfs / "etc/apt/sources.list").read_text(),
    )
    try:
        for path, content in CONFIG_FILES.items():
            (rootfs / path).parent.mkdir(parents=True, exist_ok=True)
            (rootfs / path).unlink(missing_ok=True)  # debootstrap may have copied a symlink from the host.
            (rootfs / path).write_text(content, encoding="utf-8")
        policy = rootfs / "usr/sbin/policy-rc.d"
        policy.write_text("#!/bin/sh\nexit 101\n", encoding="utf-8")
        policy.chmod(0o755)
        report_progress(f"installing {', '.join(INSTALLED_PACKAGES)} ...")
        _download_packages(rootfs, apt_dir, source, INSTALLED_PACKAGES, run)
        _run_in_rootfs(rootfs, run, "apt-get", "update")
        _run_in_rootfs(
            rootfs, run, "apt-get", "install", "--yes", "--no-install-recommends", *INSTALLED_PACKAGES
        )
        policy.unlink()
        report_progress(f"adding {', '.join(REPOSITORY_PACKAGES)} to the local repository ...")
        shutil.rmtree(rootfs / REPOSITORY_PATH)
        _download_packages(rootfs, apt_dir, source, REPOSITORY_PACKAGES, run)
    finally:
        shutil.rmtree(apt_dir, ignore_errors=True)
    _run_in_rootfs(rootfs, run, "systemctl", "mask", *MASKED_TIMERS)
    _run_in_rootfs(rootfs, run, "apt-get", "clean")
    for name in ("etc/hostname", "var/lib/dbus/machine-id"):
        (rootfs / name).unlink(missing_ok=True)
    # If this directory exists, systemd keeps the journal on disk.
    (rootfs / "var/log/journal").mkdir(exist_ok=True)
    # These files keep systemd from running its update services at the first boot.
    for name in ("etc/.updated", "var/.updated"):
        (rootfs / name).touch()


def _find_debian_mirror() -> str:
    """Return the Debian mirror of the host's apt, or an empty string if debootstrap can use none of them."""
    result = subprocess.run(
        ["apt-get", "indextargets", "--format", "$(ORIGIN) $(REPO_URI) $(CODENAME)", "Created-By: Packages"],
        capture_output=True,
        text=True,
        check=True,
    )
    for line in result.stdout.splitlines():
        origin, uri, codename, *_ = [*line.split(" "), "", ""]
        if origin == "Debian" and re.match(r"(https?|file):", uri) and "-" not in codename:
            return uri
    return ""


def _read_apt_proxies() -> dict[str, str]:
    """Return apt's proxies as environment variables, because debootstrap does not read apt's configuration."""
    proxies = {}
    for scheme in ("http", "https"):
        result = subprocess.run(
            ["apt-config", "shell", "proxy", f"Acquire::{scheme}::Proxy"],
            capture_output=True,
            text=True,
            check=True,
        )
        if (proxy := result.stdout.strip().removeprefix("proxy=").strip("'")) not in {"", "DIRECT"}:
            proxies[f"{scheme}_proxy"] = proxy
    return proxies


def _download_packages(
    rootfs: Path, apt_dir: Path, source: str, packages: Sequence[str], run: CommandRunner
) -> None:
    """Download packages and their missing dependencies with the host's apt, and add them to the local repository."""
    for folder in ("lists/partial", "cache/archives/partial"):
        (apt_dir / folder).mkdir(parents=True, exist_ok=True)
    (apt_dir / "sources.list").write_text(source, encoding="utf-8")
    (apt_dir / "empty").mkdir(exist_ok=True)
    settings = {
        "Dir::State::Lists": apt_dir / "lists",
        "Dir::State::status": rootfs / "var/lib/dpkg/status",
        "Dir::Cache": apt_dir / "cache",
        "Dir::Cache::archives": apt_dir / "cache/archives",
        "Dir::Etc::SourceList": apt_dir / "sources.list",
        "Dir::Etc::SourceParts": apt_dir / "empty",
        "Dir::Etc::Preferences": "/dev/null",
        "Dir::Etc::PreferencesParts": apt_dir / "empty",
        "APT::Architecture": source.partition("arch=")[2].partition(" ")[0],
        "APT::Sandbox::User": "root",
        "APT::Install-Recommends": "false",
        "APT::Update::Post-Invoke::": "true",
    }
    options = [word for name, value in settings.items() for word in ("-o", f"{name}={value}")]
    run(["apt-get", *options, "update"], {})
    run(["apt-get", *options, "install", "--download-only", "--yes", *packages], {})
    repository = rootfs / REPOSITORY_PATH
    repository.mkdir(parents=True, exist_ok=True)
    for package in sorted((apt_dir / "cache/archives").glob("*.deb")):
        shutil.move(package, repository / package.name)
    entries = [_build_index_entry(package) for package in sorted(repository.glob("*.deb"))]
    (repository / "Packages").write_text("\n".join(entries), encoding="utf-8")


def _build_index_entry(package: Path) -> str:
    """Return the entry of a package for the repository's index."""
    control = subprocess.run(["dpkg-deb", "--field", package], capture_output=True, text=True, check=True)
    digest = hashlib.sha256(package.read_bytes()).hexdigest()
    size = package.stat().st_size
    return f"{control.stdout.rstrip()}\nFilename: ./{package.name}\nSize: {size}\nSHA256: {digest}\n"


def _run_in_rootfs(rootfs: Path, run: CommandRunner, *command: str) -> None:
    """Run a command inside the root file system, and kill all processes that it leaves behind."""
    unshare = ["unshare", "--mount", "--pid", "--fork", "--kill-child", f"--root={rootfs}", "--mount-proc"]
    clean_env = [
        "env",
        "-i",
        "PATH=/usr/sbin:/usr/bin:/sbin:/bin",
        "DEBIAN_FRONTEND=noninteractive",
        "LC_ALL=C",
    ]
    run([*unshare, *clean_env, *command], {"PATH": f"/usr/sbin:/sbin:{os.environ.get('PATH', os.defpath)}"})
