"""Run the tool of ``make mutations`` on a small project whose gaps are known."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from playground.host.tools import ROOT, TOOLS_DIR

pytestmark = pytest.mark.long

PYTHON = TOOLS_DIR / "coverage/bin/python"
GUARDS = """\
def may_stop(has_quorum, is_locked):
    return has_quorum and is_locked

def refuse():
    raise ValueError
"""
TESTS = """\
from etcd_resize.guards import may_stop

def test_quorum():
    assert not may_stop(False, True)

def test_that_always_fails():
    assert not may_stop(True, True)
"""
PASSES_ONLY_ONCE = """\
from pathlib import Path
from etcd_resize.guards import may_stop

def test_without_an_assertion():
    may_stop(True, False)
    Path("has-run").mkdir()
"""
LOOP = """\
class Queue(list):
    @property
    def is_drained(self):
        while self:
            self.pop()
        return True
"""
LOOP_TEST = """\
from etcd_resize.loop import Queue

def test_drain():
    assert Queue([1]).is_drained
"""


@pytest.fixture
def project(tmp_path: Path) -> Path:
    if not PYTHON.exists():
        pytest.skip("Cosmic Ray is missing: run make .tools/coverage/stamp")
    package = tmp_path / "functions/etcd_resize"
    package.mkdir(parents=True)
    (package / "__init__.py").touch()
    (package / "guards.py").write_text(GUARDS)
    (tmp_path / "test_guards.py").write_text(TESTS)
    shutil.copytree(ROOT / "scripts/mutations", tmp_path / "scripts/mutations")
    subprocess.run(["git", "init", "--quiet"], cwd=tmp_path, check=True)
    return tmp_path


def run_tool(project: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [str(PYTHON), "-m", "scripts.mutations", *arguments]
    return subprocess.run(command, cwd=project, capture_output=True, text=True, check=False)


def test_untested_guards_are_reported_without_touching_the_checkout(project: Path) -> None:
    module = project / "functions/etcd_resize/guards.py"
    written_at = module.stat().st_mtime_ns
    result = run_tool(project, "guards.py", "--tests", "test_guards.py")
    assert "1 killed, 0 timeout, 1 survived, 1 uncovered" in result.stdout, result.stderr
    assert "+    return has_quorum and True" in result.stdout
    assert "ignoring test_guards.py::test_that_always_fails" in result.stdout
    assert module.stat().st_mtime_ns == written_at


def test_mutant_is_not_killed_by_a_test_that_also_fails_without_it(project: Path) -> None:
    (project / "test_first_run.py").write_text(PASSES_ONLY_ONCE)
    result = run_tool(project, "guards.py", "--tests", "test_guards.py", "test_first_run.py")
    assert "1 killed, 0 timeout, 1 survived, 1 uncovered" in result.stdout, result.stderr
    assert "ignoring test_first_run.py::test_without_an_assertion" in result.stdout


def test_mutants_reach_methods_and_may_loop_forever(project: Path) -> None:
    (project / "functions/etcd_resize/loop.py").write_text(LOOP)
    (project / "test_loop.py").write_text(LOOP_TEST)
    result = run_tool(project, "loop.py", "--tests", "test_loop.py")
    assert "1 killed, 1 timeout, 0 survived, 0 uncovered" in result.stdout, result.stderr


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("test_guards.py", "is not a Python file in"),
        ("guards.py --sample 0", "must be greater than 0"),
        ("guards.py --lines 3", "has no mutants"),
        ("guards.py --tests missing", "could not run the tests"),
    ],
)
def test_bad_arguments_are_refused(project: Path, arguments: str, message: str) -> None:
    result = run_tool(project, *arguments.split())
    assert result.returncode
    assert message in result.stderr
