"""Install the command ``etcd-resize`` as pip would, but without pip, and with the playground's build as its release."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from playground.client.local import Playground
from playground.host.tools import ROOT

LAUNCHER_TEMPLATE = """#!/bin/sh
PYTHONPATH='{folder}' exec '{python}' -P -m etcd_resize_cli "$@"
"""


def install_cli(playground: Playground) -> Path:
    """Install ``etcd-resize`` once for each playground, and return the folder that contains it."""
    folder = playground.directory / "installed"
    program = folder / "etcd-resize"
    if not program.exists():
        folders = (playground.directory.absolute() / "build", folder.absolute())
        subprocess.run([sys.executable, "-m", "scripts.install_build", *folders], cwd=ROOT, check=True)
        program.write_text(LAUNCHER_TEMPLATE.format(folder=folder, python=sys.executable), encoding="utf-8")
        program.chmod(0o755)
    return folder
