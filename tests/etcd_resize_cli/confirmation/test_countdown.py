"""Test the wait before a risky action, on a real terminal."""

from __future__ import annotations

import os
import subprocess
import sys
from typing import NamedTuple

import pytest

from playground.host.tools import ROOT

PROGRAM = """
import fcntl, os, signal, sys, termios
from etcd_resize_cli.confirmation import countdown
countdown.ANNOUNCEMENT_SECONDS, place = float(sys.argv[1]), sys.argv[2]
signal.signal(signal.SIGINT, signal.default_int_handler)
if place != "other-terminal":
    fcntl.ioctl(2, termios.TIOCSCTTY, 0)
if place == "background":
    if child := os.fork():
        sys.exit(os.waitpid(child, os.WUNTRACED)[1] != 0)
    os.setpgid(0, 0)
if place == "pipe":
    os.dup2(os.pipe()[0], 0)
try:
    countdown.announce_risks(["this is risky."], wait=place != "yes")
    print("continued")
except countdown.CommandError:
    print("cancelled")
"""
LONG_WAIT_SECONDS = 3600.0
"""A wait that makes a test time out, unless something ends it or it is skipped."""


class Case(NamedTuple):
    place: str
    typed: bytes
    seconds: float
    outcome: str


CASES = {
    "no": Case("foreground", b" No \n", LONG_WAIT_SECONDS, "cancelled"),
    "no after a typo": Case("foreground", b"\nmo\nn\n", LONG_WAIT_SECONDS, "cancelled"),
    # If the signal arrives just before select() blocks, Python handles it only when the wait ends.
    "ctrl-c": Case("foreground", b"\x03", 20.0, "cancelled"),
    "no on another terminal": Case("other-terminal", b"no\n", LONG_WAIT_SECONDS, "cancelled"),
    "yes": Case("foreground", b"yes\n", LONG_WAIT_SECONDS, "continued"),
    "silence": Case("foreground", b"", 0.1, "continued"),
    "end of input": Case("foreground", b"\x04", 0.1, "continued"),
    "option": Case("yes", b"no\n", LONG_WAIT_SECONDS, "continued"),
    "background job": Case("background", b"no\n", LONG_WAIT_SECONDS, "continued"),
    "open pipe": Case("pipe", b"no\n", LONG_WAIT_SECONDS, "continued"),
}


@pytest.mark.ci
@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_only_an_objection_at_the_terminal_cancels(case: Case) -> None:
    keyboard, terminal = os.openpty()
    with subprocess.Popen(
        [sys.executable, "-c", PROGRAM, str(case.seconds), case.place],
        env={**os.environ, "PYTHONPATH": f"{ROOT}{os.pathsep}{ROOT / 'functions'}"},
        stdin=terminal,
        stderr=terminal,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as process:
        os.close(terminal)
        try:
            screen, last_words = b"", b"wait." if case.typed == b"\x03" else b"Warning: this is risky."
            while last_words not in screen:
                screen += os.read(keyboard, 1024)
            os.write(keyboard, case.typed)
            assert process.communicate(timeout=60)[0] == f"{case.outcome}\n"
        finally:
            process.kill()
            os.close(keyboard)
