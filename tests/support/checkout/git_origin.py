"""Create a git repository like the one that users clone, from this checkout with its uncommitted changes."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Collection
from pathlib import Path

from playground.host.tools import ROOT

GIT_AUTHOR_ENVIRONMENT = {
    f"GIT_{role}_{field}": "test" for role in ("AUTHOR", "COMMITTER") for field in ("NAME", "EMAIL")
}
NO_GIT_CONFIG_ENVIRONMENT = {"GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_NOSYSTEM": "1"}
"""The environment variables that make git ignore the user's and the system's configuration."""


class OriginRepository:
    """A new git repository with a copy of the checkout in ``folder``, which must not exist yet."""

    def __init__(self, folder: Path, exclude: Collection[str] = ()) -> None:
        """Copy the checkout without the files and folders whose names are in ``exclude``, and commit the copy."""
        self.folder = folder
        shutil.copytree(ROOT, folder, ignore=shutil.ignore_patterns(".*", "__pycache__", "build", *exclude))
        shutil.copy(ROOT / ".gitignore", folder)
        self._run_git("init", "--quiet")
        self.commit()

    def commit(self) -> None:
        self._run_git("add", "--all")
        self._run_git("commit", "--quiet", "--message", "test: a state of the project")

    def clone(self, folder: Path) -> None:
        self._run_git("clone", "--quiet", ".", str(folder))

    def _run_git(self, *arguments: str) -> None:
        subprocess.run(
            ["git", *arguments],
            cwd=self.folder,
            env=os.environ | GIT_AUTHOR_ENVIRONMENT | NO_GIT_CONFIG_ENVIRONMENT,
            check=True,
        )
