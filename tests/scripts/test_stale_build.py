"""A build that is older than its sources is discarded, so that `sam deploy` never takes it."""

from __future__ import annotations

import os
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

from playground.host.tools import ROOT
from playground.host.waiting import wait_until
from tests.support.origin import NO_SETTINGS, Origin

CONFIG = tomllib.loads((ROOT / "samconfig.toml").read_text(encoding="utf-8"))
BUILT = CONFIG["default"]["deploy"]["parameters"]["template_file"]
SOURCE = "functions/etcd_resize/entry.py"


def build(checkout: Path) -> None:
    """Like `sam build`. Returns when the clock of the file system has moved on."""
    built, clock = checkout / BUILT, checkout / "clock"
    shutil.copytree(checkout / "functions", built.with_name("Provider"))
    built.touch()
    wait_until(lambda: clock.touch() or clock.stat().st_mtime_ns > built.stat().st_mtime_ns, "a later time")


def run(checkout: Path, *command: str) -> str:
    environment = os.environ | NO_SETTINGS
    return subprocess.run(
        command, cwd=checkout, env=environment, check=True, capture_output=True, text=True
    ).stderr


@pytest.mark.parametrize(
    ("change", "stale"),
    [
        ("touch functions/new.py", True),
        ("touch layers/requirements.txt", True),
        ("touch -t 200001010000 watch.yaml", True),
        (f"rm {SOURCE}", True),
        ("touch README.md functions/.DS_Store", False),
        ("mkdir functions/__pycache__ && touch functions/__pycache__/entry.pyc", False),
    ],
)
def test_only_a_change_of_what_is_built_discards_the_build(tmp_path: Path, change: str, stale: bool) -> None:  # noqa: FBT001
    checkout = Origin(tmp_path / "checkout").folder
    build(checkout)
    message = run(checkout, "sh", "-ec", f"{change}; scripts/stale_build.sh")
    assert (checkout / BUILT).exists() != stale
    assert "Run make build" in message if stale else not message


@pytest.mark.parametrize("pull", ["--ff-only", "--rebase"])
def test_a_pull_discards_the_build_for_every_sam_and_the_users_hooks_stay(tmp_path: Path, pull: str) -> None:
    origin, clone = Origin(tmp_path / "origin"), tmp_path / "clone"
    origin.clone(clone)
    own = clone / ".git/hooks/post-checkout"
    own.write_text("the user's", encoding="utf-8")
    run(clone, "make", "--old-file", ".tools/sam/stamp", "build", "SAM=true", "PREPACK=true")
    build(clone)
    (origin.folder / SOURCE).write_text("changed", encoding="utf-8")
    origin.commit()
    assert "Run make build" in run(clone, "git", "pull", pull)
    assert not (clone / BUILT).exists()
    assert own.read_text(encoding="utf-8") == "the user's"
