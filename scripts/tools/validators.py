"""Install the programs that the tests validate against into .tools/<name>/root.

    python3 -m scripts.tools.validators ignition    Ignition and ignition-validate
    python3 -m scripts.tools.validators podman      podman, its Quadlet generator, and the programs that podman runs
    python3 -m scripts.tools.validators prometheus  the Prometheus server

The programs are unpacked from Debian packages, without installing those. This module uses only the standard
library.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from playground.host.tools import TOOLS_DIR
from scripts.tools.debian import UnavailableError, download_and_unpack_packages, run_command


@dataclass(frozen=True)
class Validator:
    """A program that the tests validate against, and its Debian packages."""

    packages: tuple[str, ...]
    releases: tuple[str | None, ...]
    """The Debian releases to try, in order. None stands for this machine's release."""
    program: str
    """The path of the program that prints the version, relative to the root of the unpacked packages."""
    min_version: tuple[int, int]
    """The oldest version that can validate what the functions generate."""


VALIDATORS = {
    "ignition": Validator(
        ("ignition",),
        (None, "bookworm"),
        "usr/lib/dracut/modules.d/30ignition/ignition",
        min_version=(2, 11),  # This is the first version that reads spec 3.3.
    ),
    "podman": Validator(
        # The list includes the libraries of podman and its helpers that a minimal Debian 13 lacks.
        (
            *("podman", "conmon", "crun", "netavark"),
            *("golang-github-containers-common", "golang-github-containers-image"),
            *("libassuan9", "libatomic1", "libcap2", "libglib2.0-0t64", "libgpg-error0", "libgpgme11t64"),
            *("libseccomp2", "libsqlite3-0", "libsubid5", "libyajl2"),
        ),
        ("trixie",),
        "usr/libexec/podman/quadlet",
        min_version=(5, 0),  # This is the first version whose Quadlet supports Entrypoint=.
    ),
    "prometheus": Validator(
        ("prometheus",),
        (None, "bookworm"),
        "usr/bin/prometheus",
        min_version=(2, 42),  # This is the version in Debian 12.
    ),
}


def install_validator(name: str) -> None:
    """Unpack a validator into .tools/``name``/root, from the first Debian release whose version is new enough.

    Raise UnavailableError if no release has such a version.
    """
    validator, folder = VALIDATORS[name], TOOLS_DIR / name
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    reasons = []
    for release in validator.releases:
        with tempfile.TemporaryDirectory(prefix=f"{name}-", dir=TOOLS_DIR) as scratch:
            try:
                download_and_unpack_packages(validator.packages, Path(scratch), release)
                output = run_command([Path(scratch) / "root" / validator.program, "--version"])
            except UnavailableError as error:
                reasons.append(str(error))
                continue
            version = re.search(r"(\d+)\.(\d+)", output)
            if version and (int(version[1]), int(version[2])) >= validator.min_version:
                shutil.move(Path(scratch) / "root", folder)
                return
            reasons.append(f"{release or 'this system'} has {output.strip()}, which is too old")
    raise UnavailableError("; ".join(reasons))


def main(arguments: list[str]) -> str | None:
    """Install the validator that the command line names. Return an error message, or None on success."""
    if len(arguments) != 1 or arguments[0] not in VALIDATORS:
        return __doc__
    try:
        install_validator(arguments[0])
    except UnavailableError as error:
        return f"{arguments[0]} is not available here: {error}"
    return None


if __name__ == "__main__":
    os.umask(0o022)
    sys.exit(main(sys.argv[1:]))
