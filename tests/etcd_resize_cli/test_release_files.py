"""Test the release that the command builds when it runs from a checkout."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from playground.host.tools import ROOT

DEPLOYMENT_SCRIPT = """
from etcd_resize_cli.release_files import get_or_build_release_folder
print(get_or_build_release_folder(), flush=True)
input()
"""
"""A stand-in for a deployment. It prints the folder of its release, and keeps running until it reads a line."""


def start_deployment() -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-c", DEPLOYMENT_SCRIPT],
        cwd=ROOT,
        env=os.environ | {"UV": "true"},  # The content of the layers does not matter here.
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )


def test_two_deployments_from_one_checkout_do_not_share_their_release() -> None:
    with start_deployment() as first, start_deployment() as second:
        assert first.stdout
        folder = Path(first.stdout.readline().strip())
        other_folder = Path(second.communicate("\n")[0].strip())
        assert folder != other_folder
        assert not other_folder.exists(), "a deployment removes its release when it ends"
        assert len(list(folder.glob("*.zip"))) == 5
        first.communicate("\n")
