"""Check the workflows for GitHub Actions. tests/stack/deployment/test_pipeline.py runs the example's commands."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from playground.host.tools import ROOT, TOOLS_DIR
from tests.support.checkout.doc_pages import read_command_blocks

WORKFLOW = (ROOT / "examples/github-actions.yml").read_text(encoding="utf-8")


def test_workflow_has_the_commands_of_the_guide() -> None:
    (preview,), (deploy,) = (
        read_command_blocks("docs/guides/deployment-tools.md")["Preview a change"],
        read_command_blocks("docs/guides/deployment-tools.md")["Deploy and wait for health"],
    )
    lines = (line.strip() for line in WORKFLOW.splitlines())
    assert [line for line in lines if line.startswith(("sam ", "etcd-resize "))] == [*preview, *deploy]


@pytest.mark.ci
@pytest.mark.parametrize(
    "path",
    [ROOT / "examples/github-actions.yml", *sorted(ROOT.glob(".github/workflows/*"))],
    ids=lambda path: path.name,
)
def test_actionlint_accepts_the_workflow(path: Path) -> None:
    linter = shutil.which("actionlint", path=TOOLS_DIR / "actionlint/bin") or shutil.which("actionlint")
    if not linter:
        pytest.skip("actionlint is missing: install micromamba, and run make actionlint")
    result = subprocess.run(
        [linter, "-"], input=path.read_text(encoding="utf-8"), capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
