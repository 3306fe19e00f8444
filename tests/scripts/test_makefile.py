"""Test the lists of targets that the Makefile prints."""

from __future__ import annotations

import re
import subprocess

import yaml

from playground.host.tools import ROOT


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
    makefile = (ROOT / "Makefile").read_text(encoding="utf-8")
    assert list_all_targets() == {*re.findall(r"(?m)^([a-z-]+):", makefile)}


def test_weekly_workflow_runs_targets_that_exist() -> None:
    workflow = yaml.safe_load((ROOT / ".github/workflows/weekly.yml").read_text(encoding="utf-8"))
    assert {*workflow["jobs"]["weekly"]["strategy"]["matrix"]["target"]} <= list_all_targets()
