"""Test that a build that is older than its sources is discarded, so that `sam deploy` never uses it."""

from __future__ import annotations

import os
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

from playground.host.tools import ROOT
from playground.host.waiting import wait_until
from tests.support.git_origin import NO_GIT_CONFIG_ENVIRONMENT, OriginRepository

CONFIG = tomllib.loads((ROOT / "samconfig.toml").read_text(encoding="utf-8"))
BUILT_TEMPLATE_PATH = CONFIG["default"]["deploy"]["parameters"]["template_file"]
SOURCE_PATH = "functions/etcd_resize/entry.py"
UNRELATED_FOLDERS = ("bench", "docs", "etcd_resize_cli", "playground", "tests")
"""The folders that neither the build nor the script reads. Copying and committing them would only take time."""


def simulate_sam_build(checkout: Path) -> None:
    """Simulate `sam build`, and wait until new files get a later modification time than its output."""
    built, clock = checkout / BUILT_TEMPLATE_PATH, checkout / "clock"
    shutil.copytree(checkout / "functions", built.with_name("Provider"))
    built.touch()
    wait_until(lambda: clock.touch() or clock.stat().st_mtime_ns > built.stat().st_mtime_ns, "a later time")


def run_in_checkout(checkout: Path, *command: str) -> str:
    """Run a command in the checkout, and return its standard error."""
    environment = os.environ | NO_GIT_CONFIG_ENVIRONMENT
    return subprocess.run(
        command, cwd=checkout, env=environment, check=True, capture_output=True, text=True
    ).stderr


@pytest.mark.parametrize(
    ("change", "stale"),
    [
        ("touch functions/new.py", True),
        ("touch layers/requirements.txt", True),
        ("touch -t 200001010000 watch.yaml", True),
        (f"rm {SOURCE_PATH}", True),
        ("touch README.md functions/.DS_Store", False),
        ("mkdir functions/__pycache__ && touch functions/__pycache__/entry.pyc", False),
    ],
)
def test_only_changed_build_inputs_discard_the_build(tmp_path: Path, change: str, stale: bool) -> None:  # noqa: FBT001
    checkout = OriginRepository(tmp_path / "checkout", UNRELATED_FOLDERS).folder
    simulate_sam_build(checkout)
    message = run_in_checkout(checkout, "sh", "-ec", f"{change}; scripts/stale_build.sh")
    assert (checkout / BUILT_TEMPLATE_PATH).exists() != stale
    assert "Run make build" in message if stale else not message


@pytest.mark.parametrize("pull", ["--ff-only", "--rebase"])
def test_git_pull_discards_the_build_and_user_hooks_are_preserved(tmp_path: Path, pull: str) -> None:
    origin, clone = OriginRepository(tmp_path / "origin", UNRELATED_FOLDERS), tmp_path / "clone"
    origin.clone(clone)
    user_hook = clone / ".git/hooks/post-checkout"
    user_hook.write_text("the user's", encoding="utf-8")
    run_in_checkout(clone, "make", "--old-file", ".tools/sam/stamp", "build", "SAM=true", "PREPACK=true")
    simulate_sam_build(clone)
    (origin.folder / SOURCE_PATH).write_text("changed", encoding="utf-8")
    origin.commit()
    assert "Run make build" in run_in_checkout(clone, "git", "pull", pull)
    assert not (clone / BUILT_TEMPLATE_PATH).exists()
    assert user_hook.read_text(encoding="utf-8") == "the user's"
