"""Run a part of the sweep of failed calls. It forks, so it gets a process without the threads of other tests."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from etcd_resize_cli.release_files import CHECKOUT_DIR

pytestmark = pytest.mark.ci


def assert_sweep_passes(*options: str) -> None:
    result = subprocess.run(
        [sys.executable, "-m", "tests.support.sweep", "--verbose", *options],
        cwd=CHECKOUT_DIR,
        env=os.environ | {"PYTHONPATH": "functions"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr


def test_failed_calls_that_have_shown_a_bug_cost_no_data() -> None:
    assert_sweep_passes("--regressions")


def test_seeded_part_of_the_failed_calls_costs_no_data() -> None:
    assert_sweep_passes("--fraction", "0.015")
