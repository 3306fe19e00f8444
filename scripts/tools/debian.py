"""Unpack Debian packages into a folder, without installing them and without root.

    python3 -m scripts.tools.debian FOLDER PACKAGE ...    download into FOLDER, unpack into FOLDER/root

apt-get uses this machine's package sources and keys. On Ubuntu, it verifies Debian's packages with Debian's keyring.
This module uses only the standard library, because it runs before anything is installed.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

TIMEOUT_SECONDS = 600
# When run as root, apt-get would download as its sandbox user, who cannot write to this private folder.
APT_GET = ("apt-get", "--quiet", "-o", "APT::Sandbox::User=root", "-o", "Acquire::Languages=none")
OS_RELEASE = Path("/etc/os-release")
DEBIAN_KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
DEBOOTSTRAP = Path("/usr/sbin/debootstrap")


class UnavailableError(Exception):
    """A package or a program is not available on this machine. The message gives the reason."""


def run_command(
    command: Sequence[str | Path],
    cwd: Path | None = None,
    environment: Mapping[str, str] | None = None,
    seconds: float = TIMEOUT_SECONDS,
) -> str:
    """Run a command and return its output. If it fails, raise UnavailableError with the last 40 words of the output."""
    try:
        process = subprocess.run(
            command,
            cwd=cwd,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=seconds,
            check=False,
        )
    except (OSError, subprocess.SubprocessError) as error:
        raise UnavailableError(f"{command[0]} failed: {error}") from error
    if process.returncode:
        raise UnavailableError(f"{command[0]} failed: {' '.join(process.stdout.split()[-40:])}")
    return process.stdout


def download_and_unpack_packages(packages: Sequence[str], folder: Path, release: str | None) -> None:
    """Download packages into ``folder``, and unpack them into its subfolder ``root``.

    ``release`` is a Debian codename such as ``trixie``, or None for this machine's release.
    """
    if not (shutil.which("apt-get") and shutil.which("dpkg")):
        raise UnavailableError("this system has no apt-get and dpkg")
    try:
        run_command(
            [
                *APT_GET,
                *(_download_package_lists(folder / "apt", release) if release else ()),
                "download",
                *packages,
            ],
            folder,
        )
    except UnavailableError:
        if release:
            raise
        # The package lists of this machine are empty or outdated.
        run_command([*APT_GET, *_download_package_lists(folder / "apt", None), "download", *packages], folder)
    for package in folder.glob("*.deb"):
        run_command(["dpkg", "-x", package, folder / "root"])


def _download_package_lists(state_dir: Path, release: str | None) -> list[str]:
    """Download package lists into a private folder, and return the options that make apt-get use them."""
    for subfolder in ("lists/partial", "cache/archives/partial"):
        (state_dir / subfolder).mkdir(parents=True)
    (state_dir / "status").touch()
    options = [
        f"Dir::State::lists={state_dir}/lists",
        f"Dir::State::status={state_dir}/status",
        f"Dir::Cache={state_dir}/cache",
    ]
    if release:
        write_sources_list(state_dir / "sources.list", release)
        options += [f"Dir::Etc::sourcelist={state_dir}/sources.list", "Dir::Etc::sourceparts=/dev/null"]
    arguments = [argument for option in options for argument in ("-o", option)]
    try:
        run_command([*APT_GET, *arguments, "update"])
    except UnavailableError as error:
        # Continue, because the packages may be available from a source that did not fail.
        print(f"apt: {error}", flush=True)
    return arguments


def write_sources_list(path: Path, release: str) -> None:
    """Write a sources.list for a Debian release. A Debian machine uses the mirrors and keys of its own release."""
    os_release = dict(line.partition("=")[::2] for line in OS_RELEASE.read_text().splitlines())
    own_release = os_release.get("VERSION_CODENAME", "").strip('"')
    if os_release.get("ID") != "debian":
        path.write_text(render_foreign_sources_list(find_debian_mirror(), DEBIAN_KEYRING, release))
        return
    fields = "$(RELEASE)|$(REPO_URI)|$(COMPONENT)|signed-by=$(SIGNED_BY) trusted=$(TRUSTED)"
    targets = run_command(["apt-get", "indextargets", "--format", fields, "Created-By: Packages"])
    path.write_text(render_sources_list(targets, own_release, release))


def find_debian_mirror() -> str | None:
    """Return the Debian mirror among apt's sources, or else debootstrap's default, which container machines use too."""
    targets = run_command(["apt-get", "indextargets", "--format", "$(LABEL)|$(REPO_URI)"])
    mirrors: list[str] = re.findall(r"(?m)^Debian\|(.+)$", targets)
    if not mirrors and DEBOOTSTRAP.exists():
        mirrors = re.findall(r'(?m)^DEF_MIRROR="(.+)"$', DEBOOTSTRAP.read_text(encoding="utf-8"))
    return mirrors[0] if mirrors else None


def render_foreign_sources_list(mirror: str | None, keyring: Path, release: str) -> str:
    """Return a sources.list for a Debian release on another distribution, whose own keys cannot verify it.

    The keyring may be one release older, as in Ubuntu 24.04, because Debian also signs with the previous release's key.
    """
    if not (mirror and keyring.exists()):
        raise UnavailableError(
            f"packages of Debian {release} need Debian's mirror and keys:"
            " sudo apt install debootstrap debian-archive-keyring"
        )
    return f"deb [signed-by={keyring}] {mirror} {release} main\n"


def render_sources_list(targets: str, own_release: str, release: str) -> str:
    """Return a sources.list for the Debian release ``release`` that uses the same mirrors as this machine.

    ``targets`` is the output of ``apt-get indextargets``, and ``own_release`` is this machine's release. Suites
    such as ``-updates`` are omitted, because not every release has them.
    """
    lines = []
    for suite, mirror, component, settings in (line.split("|") for line in targets.splitlines()):
        if suite == own_release:
            # apt leaves unset $(…) fields unexpanded.
            options = " ".join(setting for setting in settings.split() if "$" not in setting)
            lines.append(f"deb {f'[{options}] ' if options else ''}{mirror} {release} {component}\n")
    if not lines:
        raise UnavailableError(f"apt has no source for {own_release or 'the release of this machine'}")
    return "".join(dict.fromkeys(lines))


def main(arguments: Sequence[str]) -> str | None:
    """Unpack the packages that the command line names. Return an error message, or None on success."""
    if len(arguments) < 2:  # noqa: PLR2004 - a folder and a package
        return __doc__
    folder, *packages = arguments
    Path(folder).mkdir(parents=True)
    try:
        download_and_unpack_packages(packages, Path(folder).resolve(), None)
    except UnavailableError as error:
        return f"apt: {error}"
    return None


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
