"""Test that a build that is older than its sources is discarded, so that `sam deploy` never uses it."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from playground.host.waiting import wait_until
from tests.support.checkout.git_origin import NO_GIT_CONFIG_ENVIRONMENT, OriginRepository

SOURCE_PATH = "functions/etcd_resize/entry.py"
UNRELATED_FOLDERS = ("bench", "docs", "etcd_resize_cli", "playground", "tests")
"""The folders that neither the build nor the script reads. Copying and committing them would only take time."""


def simulate_sam_build(checkout: Path) -> None:
    """Simulate `sam build`, and wait until new files get a later modification time than its output."""
    built, clock = checkout / ".aws-sam/build/template.yaml", checkout / "clock"
    shutil.copytree(checkout / "functions", built.with_name("Provider"))
    built.touch()
    wait_until(lambda: clock.touch() or clock.stat().st_mtime_ns > built.stat().st_mtime_ns, "a later time")


def run_in_checkout(checkout: Path, *command: str) -> str:
    """Run a command in the checkout, and return its standard error."""
    environment = os.environ | NO_GIT_CONFIG_ENVIRONMENT
    return subprocess.run(
        command, cwd=checkout, env=environment, check=True, capture_output=True, text=True
    ).stderr


@pytest.mark.ci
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

    assert (checkout / ".aws-sam/build/template.yaml").exists() != stale
    assert message.count("Run make build") == 1 if stale else not message


def test_build_of_an_example_is_left_alone(tmp_path: Path) -> None:
    checkout = OriginRepository(tmp_path / "checkout", UNRELATED_FOLDERS).folder
    built = checkout / ".aws-sam/build/template.yaml"
    built.with_name("Etcd").mkdir(parents=True)
    built.touch()
    os.utime(built, (1, 1))
    assert not run_in_checkout(checkout, "scripts/stale_build.sh")
    assert built.exists()


def test_make_build_installs_no_git_hook(tmp_path: Path) -> None:
    checkout = OriginRepository(tmp_path / "checkout", UNRELATED_FOLDERS).folder
    hooks = checkout / ".git/hooks"
    hooks.mkdir(exist_ok=True)
    before = set(hooks.iterdir())
    run_in_checkout(checkout, "make", "--old-file", ".tools/sam/stamp", "build", "SAM=true", "PREPACK=true")
    assert set(hooks.iterdir()) == before
