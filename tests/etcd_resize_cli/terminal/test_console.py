"""Test that the command prints the user's text exactly as it is."""

from __future__ import annotations

import re

import pytest

from etcd_resize_cli.terminal.console import create_console
from playground.host.tools import ROOT

TEXTS = ["/config/:smile:/a", "[red]key", "open [/var/lib/etcd]"]


@pytest.mark.parametrize("text", TEXTS)
def test_text_is_printed_literally(text: str, capsys: pytest.CaptureFixture[str]) -> None:
    create_console().print(text)
    assert capsys.readouterr().out == f"{text}\n"


@pytest.mark.parametrize("text", TEXTS)
def test_spinner_shows_text_literally(text: str) -> None:
    spinner = create_console().status(text)
    assert str(spinner.renderable.text) == text
    spinner.update(f"waiting: {text}")
    assert str(spinner.renderable.text) == f"waiting: {text}"


def test_no_module_creates_its_own_console() -> None:
    modules = (ROOT / "etcd_resize_cli").rglob("*.py")
    assert [path.name for path in modules if re.search(r"\bConsole\(", path.read_text(encoding="utf-8"))] == [
        "page_layout.py"
    ], "only the manual's own pages may be rendered with markup"
