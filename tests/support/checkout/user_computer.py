"""Provide a Python environment into which the real pip installs the command."""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from playground.host import tools


class UserComputer:
    """A user's computer, with a new Python environment and none of the project's files."""

    def __init__(self, folder: Path) -> None:
        self._environment, self._home = folder / "environment", folder / "home"
        self._home.mkdir(parents=True)
        python = ["--python", sys.executable, str(self._environment)]
        subprocess.run([tools.find_uv(), "venv", "--quiet", "--seed", *python], check=True)

    def add_program(self, program: Path) -> None:
        """Put a program on the user's PATH."""
        (self._environment / "bin" / program.name).symlink_to(program)

    def run(self, line: str, settings: Mapping[str, str] | None = None) -> str:
        """Run a command line, which must succeed, and return its output."""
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

    def hash_installed_files(self) -> dict[str, str]:
        """Return the SHA-256 of each installed file of the project, by path."""
        (packages,) = self._environment.glob("lib/python*/site-packages")
        return {
            str(file.relative_to(packages)): hashlib.sha256(file.read_bytes()).hexdigest()
            for package in ("etcd_resize", "etcd_resize_cli")
            for file in (packages / package).rglob("*")
            if file.is_file() and "__pycache__" not in file.parts
        }
