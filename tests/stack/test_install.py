"""pip installs the command, from a repository and from a release. It then creates a cluster, and needs nothing else."""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import pytest

from playground.client.local import Playground
from playground.host import tools
from playground.load.world import World
from scripts import release
from tests.support.addresses import COMMAND, free_port
from tests.support.etcd import program
from tests.support.origin import Origin
from tests.support.pages import blocks, inline

pytestmark = [pytest.mark.ci, pytest.mark.stack, pytest.mark.timeout(900)]

(FROM_GIT, ROLE, DEPLOY), _ = blocks("README.md")["Create a cluster in your AWS account"]
(INSTALL,) = inline("README.md", "pip install")
(VERSION,) = inline("docs/releases.md", "etcd-resize --version")
(RESIZE,) = inline("README.md", "etcd-resize resize")


class Computer:
    """A user's computer, with a new Python environment, and without files of the project."""

    def __init__(self, folder: Path) -> None:
        self._environment, self._home = folder / "environment", folder / "home"
        self._home.mkdir(parents=True)
        python = ["--python", sys.executable, str(self._environment)]
        subprocess.run([tools.uv(), "venv", "--quiet", "--seed", *python], check=True)

    def type(self, line: str, settings: Mapping[str, str] | None = None) -> str:
        """Type a line, which must succeed. Return what it prints."""
        path = os.pathsep.join([str(self._environment / "bin"), os.environ["PATH"]])
        process = subprocess.run(
            ["sh", "-euc", line],
            env={**os.environ, **(settings or {}), "PATH": path},
            cwd=self._home,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        assert process.returncode == 0, f"{line} ended with {process.returncode}:\n{process.stdout}"
        return process.stdout

    def installed(self) -> dict[str, str]:
        """The hashes of the project's own files."""
        (packages,) = self._environment.glob("lib/python*/site-packages")
        return {
            str(file.relative_to(packages)): hashlib.sha256(file.read_bytes()).hexdigest()
            for package in ("etcd_resize", "etcd_resize_cli")
            for file in (packages / package).rglob("*")
            if file.is_file() and "__pycache__" not in file.parts
        }


@pytest.fixture(scope="module")
def published(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """What `make release` writes."""
    folder = tmp_path_factory.mktemp("published") / "release"
    release.publish(folder)
    return folder


@pytest.fixture(scope="module")
def computer(published: Path, tmp_path_factory: pytest.TempPathFactory) -> Computer:
    """A computer with the release, installed as the README says."""
    actual = Computer(tmp_path_factory.mktemp("computer"))
    (wheel,) = published.glob("*.whl")
    named = f"./{wheel.name}"
    assert named in INSTALL
    actual.type(INSTALL.replace(named, str(wheel)))
    return actual


@pytest.mark.long
def test_a_repository_installs_the_same_as_its_release(
    published: Path, computer: Computer, tmp_path: Path
) -> None:
    subprocess.run(["sha256sum", "--quiet", "--check", "SHA256SUMS"], cwd=published, check=True)
    versions = computer.installed()
    inside = {name.removeprefix(release.INSTALLED) for name in versions if name.startswith(release.INSTALLED)}
    assert inside == {
        file.name for file in published.iterdir() if file.suffix != ".whl" and file.name != "SHA256SUMS"
    }
    computer.type("etcd-resize user-data")  # it runs code of the functions, without their packages
    other, origin = Computer(tmp_path / "other"), Origin(tmp_path / "origin")
    other.type(FROM_GIT.replace("<URL>", f"file://{origin.folder}"))
    assert other.type(VERSION) == f"etcd-resize {release.version()} (build {release.checksum()})\n"
    assert other.installed() == versions


def test_the_installed_command_creates_a_cluster_and_changes_its_size(
    computer: Computer, tmp_path: Path
) -> None:
    assert computer.type(VERSION) == f"etcd-resize {release.version()} (build {release.checksum()})\n"
    with Playground(tmp_path, network=COMMAND, port=free_port(), etcd=program()) as playground:
        world = World(playground, "etcd")
        parameters = {**world.patience, "EtcdVersion": playground.parameters()["EtcdVersion"]}
        computer.type(ROLE, playground.settings)
        computer.type(
            " ".join([DEPLOY, *(f"{name}={value}" for name, value in parameters.items())]),
            playground.settings,
        )
        assert world.names() == ["etcd-1", "etcd-2", "etcd-3"]
        assert (playground.describe("etcd") or {})["RoleARN"].endswith(":role/etcd-resize")
        computer.type(RESIZE, playground.settings)
        assert world.names() == [f"etcd-{number}" for number in range(1, 6)]
