"""Test that each text is finished once."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from etcd_resize_cli.terminal.console import create_console
from etcd_resize_cli.terminal.output import (
    MessageHandler,
    Output,
    configure_output,
    print_text,
    print_to_stderr,
)
from playground.host.tools import ROOT
from tests.support.processes.terminal import record_terminal


@pytest.mark.parametrize(
    ("kind", "expected"),
    [(Output.MESSAGES, r"\x1b completed"), (Output.DATA, r"\x1b"), (Output.VERBATIM, "\x1b")],
)
def test_kind_of_output_decides_the_steps_only_for_stdout(
    kind: Output, expected: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with configure_output(stdout=kind, add_global_options="{} completed".format):
        print_text("\x1b")
        print_to_stderr("\x1b")

    assert capsys.readouterr() == (f"{expected}\n", "\\x1b completed\n")


def print_in_thread(text: str) -> None:
    with ThreadPoolExecutor() as pool:
        pool.submit(print_text, text).result()


def print_beside_spinner(text: str) -> None:
    with create_console().status("working"):
        print_text(text)


def show_in_spinner(text: str) -> None:
    with create_console().status(text):
        pass


def print_to_console(text: str) -> None:
    create_console().print(text)


def log_warning(text: str) -> None:
    MessageHandler().handle(logging.makeLogRecord({"msg": text}))


@pytest.mark.parametrize(
    "show", [print_in_thread, print_beside_spinner, show_in_spinner, print_to_console, log_warning]
)
def test_each_way_to_the_terminal_finishes_a_text_once(
    show: Callable[[str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TERM", "xterm")
    texts = []

    def mark(text: str) -> str:
        texts.append(text)
        return text.replace("advice", "mark")

    with configure_output(stdout=Output.MESSAGES, add_global_options=mark):
        output = record_terminal(lambda: show("advice \x1b[31m"))

    assert r"mark \x1b[31m" in output
    assert [text for text in texts if "working" not in text] == [r"advice \x1b[31m"]


def test_no_module_writes_to_a_stream_itself() -> None:
    """Check the ways around ``finish_text`` that ruff's rule against ``print`` does not cover."""
    pattern = re.compile(r"std(?:out|err)(?:\.buffer)?\.write|[(=,] ?print[,)\n]")
    modules = (ROOT / "etcd_resize_cli").rglob("*.py")
    assert [path.name for path in modules if pattern.search(path.read_text(encoding="utf-8"))] == []
