"""Test which systems and which Pythons the set-up accepts, without a network."""

from __future__ import annotations

import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from playground.host.tools import ROOT

FAKE_PYTHON = """
import pathlib, shutil, sys
sys.version_info, sys._base_executable = (3, {minor}, 0), sys.argv[0]
sys.modules["ensurepip"] = None
if sys.argv[1] == "-c":
    code, sys.argv = sys.argv[2], sys.argv[2:]
    exec(code)
elif "--target" in sys.argv:
    folder = pathlib.Path(sys.argv[-1], "bin")
    folder.mkdir(parents=True)
    shutil.copy(sys.argv[0], folder / "uv")
"""
"""A Python that reports another version, and whose pip installs a uv that does nothing."""
MAKE_BOOTSTRAP = ("make", ".tools/uv/stamp")


class Computer:
    """A clone on a Linux computer that has no Python yet. The folder ``programs`` stands for /usr/bin."""

    def __init__(self, folder: Path) -> None:
        self.clone, self.programs = folder / "clone", folder / "bin"
        self.programs.mkdir()
        for name in ("make", "sh", "dirname", "mkdir", "mktemp", "mv", "rm", "touch"):
            (self.programs / name).symlink_to(str(shutil.which(name)))
        self.install_script("uname", "echo Linux")
        shutil.copytree(ROOT / "scripts/tools", self.clone / "scripts/tools")
        for name in ("Makefile", "requirements", "scripts/make", "scripts/sam.sh", "scripts/etcd-resize.sh"):
            (self.clone / name).symlink_to(ROOT / name)
        script = self.clone / "scripts/tools/bootstrap.sh"
        script.write_text(script.read_text().replace("/usr/bin", str(self.programs)))

    def install_script(self, name: str, text: str) -> None:
        (self.programs / name).write_text(f"#!/bin/sh\n{text}\n")
        (self.programs / name).chmod(0o755)

    def install_python(self, name: str, minor: int) -> None:
        code = f"import sys; del sys.argv[0]{FAKE_PYTHON.format(minor=minor)}"
        self.install_script(name, f'exec {shlex.join([sys.executable, "-S", "-c", code])} "$0" "$@"')

    def run(self, *command: str, succeeds: bool = True) -> str:
        """Run a command in the clone, check its exit status, and return its output."""
        environment = {"PATH": str(self.programs)}
        process = subprocess.run(
            command, cwd=self.clone, env=environment, capture_output=True, text=True, check=False
        )
        assert (process.returncode == 0) == succeeds, process.stderr
        return process.stdout + process.stderr

    def read_chosen_python(self) -> str:
        return Path((self.clone / ".tools/python").read_text().strip()).name


@pytest.fixture
def computer(tmp_path: Path) -> Computer:
    return Computer(tmp_path)


@pytest.mark.parametrize(
    ("minor", "chosen"), [(10, "python3.12"), (11, "python3"), (14, "python3"), (99, "python3.12")]
)
def test_system_python_is_chosen_only_if_it_has_wheels(computer: Computer, minor: int, chosen: str) -> None:
    computer.install_python("python3", minor)
    computer.install_python("python3.12", 12)
    computer.run(*MAKE_BOOTSTRAP)
    assert computer.read_chosen_python() == chosen


def test_nothing_is_installed_until_the_advised_python_is_there(computer: Computer) -> None:
    computer.install_python("python3", 99)
    assert "sudo apt install python3.14" in computer.run("make", "demo", succeeds=False)
    assert not [*computer.clone.glob(".*")]
    computer.install_python("python3.14", 14)
    computer.run(*MAKE_BOOTSTRAP)
    assert computer.read_chosen_python() == "python3.14"


def test_explicit_python_is_tried_with_a_warning(computer: Computer) -> None:
    computer.install_python("python3", 12)
    computer.install_python("python3.99", 99)
    assert "no wheels" in computer.run(*MAKE_BOOTSTRAP, "PYTHON=python3.99")
    assert computer.read_chosen_python() == "python3.99"


def test_sam_build_accepts_a_newer_python_and_make_does_not_inherit_it(computer: Computer) -> None:
    computer.install_python("python3", 99)
    computer.run("sh", "scripts/tools/bootstrap.sh")
    assert computer.read_chosen_python() == "python3"
    assert "sudo apt install python3.14" in computer.run("make", "demo", succeeds=False)


def test_another_system_than_linux_can_build_but_installs_nothing_for_the_demo(computer: Computer) -> None:
    computer.install_python("python3", 12)
    computer.install_script("uname", "echo Darwin")
    assert "make demo needs Linux" in computer.run("make", "--jobs", "demo", succeeds=False)
    assert not [*computer.clone.glob(".*")]
    assert "sam build" in computer.run("make", "--dry-run", "build")
