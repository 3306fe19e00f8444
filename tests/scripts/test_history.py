"""Test that releases come from git's history, and that a checkout without it names the cause."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from scripts import history
from tests.support.checkout.git_origin import GIT_AUTHOR_ENVIRONMENT, NO_GIT_CONFIG_ENVIRONMENT

pytestmark = pytest.mark.system_python


def run_git(repository: Path, *arguments: str) -> None:
    environment = {"PATH": os.environ["PATH"]} | GIT_AUTHOR_ENVIRONMENT | NO_GIT_CONFIG_ENVIRONMENT
    subprocess.run(["git", *arguments], cwd=repository, env=environment, check=True)


def test_extracted_release_has_its_own_files_without_its_tests(tmp_path: Path) -> None:
    history.extract_release("0.19.0", tmp_path)

    template = (tmp_path / "template.yaml").read_text(encoding="utf-8")
    assert "Release: 0.19.0" in template
    assert template == history.read_release_files("0.19.0")["template.yaml"]
    assert not (tmp_path / "tests").exists()


def test_missing_history_is_reported_with_its_cause(tmp_path: Path) -> None:
    with pytest.raises(history.MissingHistoryError, match="not a git clone"):
        history.require_release("0.19.0", tmp_path)

    run_git(tmp_path, "init", "--quiet")
    for message in ("first", "second"):
        run_git(tmp_path, "commit", "--quiet", "--allow-empty", "--message", message)
    with pytest.raises(history.MissingHistoryError, match="has no commit e1c52d70"):
        history.require_release("0.19.0", tmp_path)

    run_git(tmp_path, "clone", "--quiet", "--depth=1", tmp_path.as_uri(), "shallow")
    with pytest.raises(history.MissingHistoryError, match="git fetch --unshallow"):
        history.require_release("0.19.0", tmp_path / "shallow")
