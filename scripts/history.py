"""Take the files of a release from git's history.

    .venv/bin/python -m scripts.history    fail with the cause if the history lacks a release

A ZIP file or a shallow clone has no history. A test that reads a release is then skipped, but a test module that
reads one while it is imported would fail.
"""

from __future__ import annotations

import io
import os
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Mapping
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
RELEASED_COMMITS = {
    "0.1.0": "8960283e2a53fad38ad9724714a74fbd19c16f51",
    "0.2.0": "07cc30f6d46a44c92569193b916553661982014c",
    "0.3.0": "f068c600d3c2778da9b790c17d898ea289cb4f43",
    "0.4.0": "816b4ab71e328d7cc3edb36499ad82b74c406624",
    "0.5.0": "4024bb78cd36ddd6d3829f7c1613a73538c64dad",
    "0.6.0": "10755fb9f204cd293cfabe249aaf9b3234f617da",
    "0.7.0": "73189b77c74a47c7e810d3e39a55fccd0ea9fd09",
    "0.8.0": "1c1e2d61a056393211317e0f12e47196f1e9c667",
    "0.9.0": "9fadb877e8eebdf20cbc5ff6ef033e2968c4f38d",
    "0.10.0": "bd89d0e757628ae6372e281bd259f8e0827ee34f",
    "0.11.0": "65bb43ae87bc9641b3c17fedde78e8e3e1a88648",
    "0.12.0": "459d712b751a0f96994eaf04536328022991a885",
    "0.13.0": "8d32f42a2b722f861f228011d22fef985100496b",
    "0.14.0": "9dd975d2cbcfe8410b47d8c95336470effa02146",
    "0.15.0": "3bc9df997e18125941b5494b48133ee9148250ae",
    "0.16.0": "baf05e2d44d4b0904f5ab8e49f12636ee9a0d64e",
    "0.17.0": "2abe8237c5e3d9031f89a1baccf9b1c6894b8132",
    "0.18.0": "cf60e6aca322e2725ec67682f6e6674a67054f16",
    "0.19.0": "e1c52d70bad2662b5e32e0f1641baaab6a4211d9",
    "0.20.0": "8a64e388ea1083206482d93c0258feb93ca56d4c",
    "0.21.0": "609a93b9240b800d91e8143b01ec4337f484ade3",
}
"""The commit of each release, the oldest first. The repository has no tags."""
LATEST_RELEASE = list(RELEASED_COMMITS)[-1]
"""The newest release before this checkout. An update from it must be able to roll back."""

_REPOSITORY_VARIABLES = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE")
"""The environment variables that select another repository, as they do in a git hook."""


class MissingHistoryError(Exception):
    """The checkout does not have the commit of a release."""


def list_releases(since: str) -> list[str]:
    """Return the release ``since`` and all later ones, the oldest first."""
    releases = list(RELEASED_COMMITS)
    return releases[releases.index(since) :]


def extract_release(release: str, folder: Path) -> None:
    """Write the files of a release into an existing folder, without its tests."""
    # Use tar, because Python 3.12 wants the argument `filter` for extractall, and Debian 12's Python 3.11.2 lacks it.
    subprocess.run(["tar", "-xf", "-", "-C", folder], input=_archive_release(release), check=True)


@cache
def read_release_files(release: str) -> Mapping[str, str]:
    """Return the text of each file of a release by its path, without its tests."""
    with tarfile.open(fileobj=io.BytesIO(_archive_release(release))) as tar:
        files = {entry.name: tar.extractfile(entry) for entry in tar if entry.isfile()}
        return {path: file.read().decode(errors="replace") for path, file in files.items() if file}


def require_release(release: str, repository: Path = ROOT) -> None:
    """Raise MissingHistoryError with the cause unless the repository has the commit of a release."""
    commit = RELEASED_COMMITS[release]

    if not (repository / ".git").exists():
        cause = "this folder is not a git clone. Clone the repository"
    elif not shutil.which("git"):
        cause = "git is not installed. Install it"
    elif _run_git(repository, "rev-list", "--ignore-missing", "--max-count=1", commit):
        return
    elif _run_git(repository, "rev-parse", "--is-shallow-repository").strip() == b"true":
        cause = "this clone is shallow. Run git fetch --unshallow"
    else:
        cause = f"this repository has no commit {commit[:8]}. Clone the original repository"

    raise MissingHistoryError(f"Release {release} comes from git's history, but {cause}.")


def _archive_release(release: str) -> bytes:
    require_release(release)
    return _run_git(ROOT, "archive", "--format=tar", RELEASED_COMMITS[release], "--", ":!tests")


def _run_git(repository: Path, *arguments: str) -> bytes:
    """Run git without the user's settings that select another repository, or change the files of an archive."""
    environment = {name: value for name, value in os.environ.items() if name not in _REPOSITORY_VARIABLES}
    settings = ("-c", "core.autocrlf=false", "-c", f"core.attributesFile={os.devnull}")

    result = subprocess.run(
        ["git", *settings, *arguments], cwd=repository, env=environment, capture_output=True, check=False
    )
    if result.returncode != 0:
        raise MissingHistoryError(f"git cannot read the history: {result.stderr.decode().strip()}")
    return result.stdout


def main() -> str | None:
    """Return an error message if the history lacks a release, and None otherwise."""
    try:
        for release in reversed(RELEASED_COMMITS):
            require_release(release)
    except MissingHistoryError as error:
        return str(error)
    return None


if __name__ == "__main__":
    sys.exit(main())
