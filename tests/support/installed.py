"""Installs the command ``etcd-resize`` as pip does, but without pip. Its release is the playground's build."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

from playground.client.local import Playground
from playground.host.tools import ROOT
from scripts import release

PROGRAM = """#!/bin/sh
PYTHONPATH='{folder}' exec '{python}' -P -m etcd_resize_cli "$@"
"""


def installed(playground: Playground) -> Path:
    """The folder with the program ``etcd-resize``. It is made once for each playground."""
    folder = playground.directory / "installed"
    program, package = folder / "etcd-resize", folder / "etcd_resize_cli"
    if not program.exists():
        shutil.copytree(ROOT / package.name, package, ignore=shutil.ignore_patterns("__pycache__"))
        shutil.copy(ROOT / "docs/errors.md", package)
        (folder / release.BUILD).write_text(release.checksum(), encoding="utf-8")
        release.write(playground.directory / "build", package / "release")
        program.write_text(PROGRAM.format(folder=folder, python=sys.executable), encoding="utf-8")
        program.chmod(0o755)
    return folder
