"""Test ``etcd-resize help`` with the real ``less`` on a terminal."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import termios
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

import pytest

from playground.host.tools import ROOT
from tests.support.processes.terminal import COLUMNS, ROWS

pytestmark = pytest.mark.ci  # A minimal Debian has no less.

LONG_TOPIC = "commands"
TITLE = "\x1b[1mCommands"
PROMPT = "waiting for a key"
CTRL_C = b"\x03"
COMMAND = ["env", "--default-signal=INT", sys.executable, "-m", "etcd_resize_cli", "help"]
HUGE_TEXT_PROGRAM = """
import sys
from etcd_resize_cli.__main__ import main
from etcd_resize_cli.subcommands import help

help._format_topic = lambda *_: "More than a pipe holds.\\n" * 100_000
sys.exit(main())
"""


@dataclass
class Session:
    """A process, and the user's side of its terminal."""

    process: subprocess.Popen[bytes]
    screen: int

    def read_until(self, text: str) -> str:
        output = b""
        while text.encode() not in output:
            output += os.read(self.screen, 4096)
        return output.decode(errors="replace")

    def finish(self) -> tuple[int, str]:
        """Return the exit status and the remaining output, and assert that the terminal echoes again."""
        output = b""
        with suppress(OSError):  # Linux ends the output with EIO.
            while chunk := os.read(self.screen, 4096):
                output += chunk

        _, _, _, local_modes, *_ = termios.tcgetattr(self.screen)
        assert local_modes & termios.ECHO
        return self.process.wait(), output.decode(errors="replace")


@pytest.fixture(autouse=True)
def _use_default_pager(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PAGER")
    monkeypatch.setenv("LESS", f"-Ps{PROMPT}")
    monkeypatch.setenv("LESSHISTFILE", "-")
    monkeypatch.setenv("PYTHONPATH", f"{ROOT}{os.pathsep}{ROOT / 'functions'}")


@contextmanager
def start_on_terminal(*command: str, rows: int = ROWS) -> Iterator[Session]:
    """Start a command as the foreground job of a new terminal."""
    screen, terminal = os.openpty()
    termios.tcsetwinsize(terminal, (rows, COLUMNS))
    with subprocess.Popen(
        ["setsid", "--ctty", *command], stdin=terminal, stdout=terminal, stderr=terminal
    ) as process:
        os.close(terminal)
        try:
            yield Session(process, screen)
        finally:
            os.close(screen)  # The hangup ends what is still running.


def test_long_page_opens_at_its_start_with_styles() -> None:
    with start_on_terminal(*COMMAND, LONG_TOPIC) as session:
        first_screen = session.read_until(PROMPT)
        os.write(session.screen, b"q")
        assert session.finish()[0] == 0

    assert TITLE in first_screen
    assert first_screen.count("\n") < ROWS


def test_short_text_needs_no_key() -> None:
    with start_on_terminal(*COMMAND, "commands#help", rows=10 * ROWS) as session:
        status, output = session.finish()

    assert status == 0
    assert "PAGER" in output


def test_quitting_before_the_pager_has_read_the_text_is_no_error() -> None:
    with start_on_terminal(sys.executable, "-c", HUGE_TEXT_PROGRAM, "help") as session:
        session.read_until(PROMPT)
        os.write(session.screen, b"q")
        status, output = session.finish()

    assert status == 0, output


def test_ctrl_c_ends_the_command_only_after_the_pager() -> None:
    with start_on_terminal(*COMMAND, LONG_TOPIC) as session:
        session.read_until(PROMPT)
        os.write(session.screen, CTRL_C)
        os.write(session.screen, b"==")  # less may drop the first key after a signal.
        session.read_until("press RETURN")
        assert session.process.poll() is None

        os.write(session.screen, b"\rq")
        status, output = session.finish()

    assert status == -signal.SIGINT
    assert "Traceback" not in output


@pytest.mark.parametrize("setting", ["PAGER=cat -u", "PAGER=missing", "PATH=missing", "TERM=dumb"])
def test_page_is_printed_without_a_pager(setting: str) -> None:
    with start_on_terminal("env", setting, *COMMAND[2:], LONG_TOPIC) as session:
        status, output = session.finish()

    assert status == 0
    assert output.count("\n") > ROWS
    assert PROMPT not in output


def test_malformed_pager_gets_a_message() -> None:
    with start_on_terminal("env", "PAGER=less '", *COMMAND, LONG_TOPIC) as session:
        status, output = session.finish()

    assert status == 1
    assert "No closing quotation" in output
    assert "PAGER=cat" in output


def test_pipe_gets_no_pager_and_may_close_early() -> None:
    with start_on_terminal(
        "sh", "-c", '"$@" | head -n 1', "sh", sys.executable, "-c", HUGE_TEXT_PROGRAM, "help"
    ) as session:
        status, output = session.finish()

    assert (status, output.splitlines()[-1].strip()) == (0, "More than a pipe holds.")
