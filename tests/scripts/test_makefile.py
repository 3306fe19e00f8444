"""Test the lists of targets that the Makefile prints, and the shards of its long targets."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys

import pytest
import yaml

from playground.host.tools import ROOT
from tests.support.checkout.makefile import MAKEFILE


def run_make(*targets: str) -> str:
    return subprocess.check_output(["make", "--no-print-directory", *targets], cwd=ROOT, text=True)


def list_all_targets() -> set[str]:
    return {*re.findall(r"(?m)^  ([a-z-]+) ", run_make("help-all"))}


def test_everyday_targets_fit_on_one_screen() -> None:
    lines = run_make().splitlines()
    assert len(lines) < 24
    assert max(map(len, lines)) <= 80
    assert "make help-all" in lines[-1]


def test_long_list_has_every_target() -> None:
    assert list_all_targets() == {*re.findall(r"(?m)^([a-z-]+):", MAKEFILE)}


def read_weekly_matrix(job: str) -> dict[str, list[str]]:
    workflow = yaml.safe_load((ROOT / ".github/workflows/weekly.yml").read_text(encoding="utf-8"))
    return dict(workflow["jobs"][job]["strategy"]["matrix"])


def test_weekly_workflow_runs_targets_that_exist() -> None:
    assert {*read_weekly_matrix("weekly")["target"]} <= list_all_targets()


def test_weekly_workflow_runs_all_shards() -> None:
    matrix = read_weekly_matrix("shards")
    count = len(matrix["shard"])
    assert matrix == {
        "target": ["test-long", "faults"],
        "shard": [f"{number + 1}/{count}" for number in range(count)],
    }


@pytest.mark.parametrize("shard", ["2", "0/8", "9/8", "10/8", "2/", "a/b", "1/2/3"])
def test_invalid_shard_is_refused_before_anything_is_installed(shard: str) -> None:
    command = ["make", "--dry-run", "test-long", f"SHARD={shard}"]
    process = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert (process.returncode, "write SHARD=2/8" in process.stderr, "pytest" in process.stdout) == (
        2,
        True,
        False,
    )


@pytest.mark.ci
def test_shards_cover_each_long_test_once() -> None:
    def collect_tests(shard: str) -> list[str]:
        recipe = run_make(
            "--dry-run", "test-long", f"SHARD={shard}", "OPTIONS=--collect-only -q tests/stack/tls"
        )
        _, *arguments = shlex.split(recipe.splitlines()[-1])
        output = subprocess.check_output([sys.executable, *arguments], cwd=ROOT, text=True)
        return re.findall(r"(?m)^tests/\S+::.*", output)

    first, second = collect_tests("1/2"), collect_tests("2/2")
    assert sorted(first + second) == sorted(collect_tests(""))
    assert len(first) - 1 <= len(second) <= len(first) > 1
