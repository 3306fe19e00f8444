"""Test when ``etcd-resize help`` opens a pager."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from etcd_resize_cli.__main__ import main
from etcd_resize_cli.terminal.pager import page_text
from tests.support.processes.terminal import COLUMNS, ROWS, run_on_terminal

LONG_TEXT = "\n".join(["line"] * ROWS)


@pytest.fixture(autouse=True)
def paged_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Give the user a keyboard and a pager, and return the file to which that pager copies its input."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setenv("PAGER", "cat > paged")
    return tmp_path / "paged"


def test_long_page_goes_to_the_pager_with_the_same_layout(
    paged_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run_on_terminal(lambda: main(["help", "lost-quorum"])) == []
    monkeypatch.setenv("PAGER", "")
    printed = run_on_terminal(lambda: main(["help", "lost-quorum"]))
    assert paged_file.read_text(encoding="utf-8").splitlines() == printed


@pytest.mark.parametrize(("width", "is_paged"), [(COLUMNS, False), (COLUMNS + 1, True)])
def test_wrapped_lines_count_but_styles_do_not(paged_file: Path, width: int, *, is_paged: bool) -> None:
    lines = [f"\x1b[1m{'x' * width}\x1b[0m"] * (ROWS - 1)
    assert run_on_terminal(lambda: page_text("\n".join(lines))) == ([] if is_paged else lines)
    assert paged_file.exists() == is_paged


def test_pipe_gets_no_pager(capsys: pytest.CaptureFixture[str]) -> None:
    page_text(LONG_TEXT)
    assert capsys.readouterr().out == f"{LONG_TEXT}\n"


@pytest.mark.parametrize(("name", "value"), [("PAGER", "./missing"), ("PATH", "missing"), ("TERM", "dumb")])
def test_text_is_printed_if_no_pager_can_run(monkeypatch: pytest.MonkeyPatch, name: str, value: str) -> None:
    monkeypatch.delenv("PAGER")
    monkeypatch.setenv(name, value)
    assert run_on_terminal(lambda: page_text(LONG_TEXT)) == LONG_TEXT.splitlines()


def test_less_keeps_the_options_of_the_user_and_shows_styles(
    paged_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PAGER", "printenv LESS > paged")
    monkeypatch.setenv("LESS", "-i")
    run_on_terminal(lambda: page_text(LONG_TEXT))
    assert paged_file.read_text(encoding="utf-8").split() == ["-R", "-i"]
