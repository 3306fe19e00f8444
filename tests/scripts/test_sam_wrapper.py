"""Test the wrapper script that runs ``sam`` in a checkout."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from playground.host.tools import ROOT


@pytest.mark.parametrize(
    ("regions", "used"),
    [
        ({"AWS_REGION": "eu-west-1", "AWS_DEFAULT_REGION": "us-east-1"}, "eu-west-1"),
        ({"AWS_REGION": "eu-west-1"}, "eu-west-1"),
        ({"AWS_DEFAULT_REGION": "us-east-1"}, "us-east-1"),
        ({}, "that of the profile"),
    ],
)
def test_sam_uses_the_same_region_as_etcd_resize(regions: dict[str, str], used: str, tmp_path: Path) -> None:
    shutil.copy(ROOT / "scripts/sam.sh", tmp_path / "sam")
    python = tmp_path / "python"
    python.write_text('#!/bin/sh\necho "${AWS_DEFAULT_REGION-that of the profile}"\n', encoding="utf-8")
    python.chmod(0o755)
    process = subprocess.run(
        ["sh", tmp_path / "sam"], env=regions, capture_output=True, text=True, check=True
    )
    assert process.stdout.strip() == used
