"""Install the command ``etcd-resize`` as pip would, but without pip, and with the playground's build as its release."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

from playground.client.local import Playground
from playground.host.tools import ROOT
from scripts import release

LAUNCHER_TEMPLATE = """#!/bin/sh
PYTHONPATH='{folder}' exec '{python}' -P -m etcd_resize_cli "$@"
"""


def install_cli(playground: Playground) -> Path:
    """Install ``etcd-resize`` once for each playground, and return the folder that contains it."""
    folder = playground.directory / "installed"
    program, package = folder / "etcd-resize", folder / "etcd_resize_cli"
    if not program.exists():
        shutil.copytree(ROOT / package.name, package, ignore=shutil.ignore_patterns("__pycache__"))
        (folder / release.WHEEL_CHECKSUM_FILE).write_text(release.compute_source_checksum(), encoding="utf-8")
        release.write_zips_templates_and_release_files(playground.directory / "build", package / "release")
        program.write_text(LAUNCHER_TEMPLATE.format(folder=folder, python=sys.executable), encoding="utf-8")
        program.chmod(0o755)
    return folder
