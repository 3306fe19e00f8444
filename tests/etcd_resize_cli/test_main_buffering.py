"""Test that the command's output reaches a pipe while the command is still running."""

from __future__ import annotations

import subprocess
import sys

from playground.host.tools import ROOT

EXIT_WITHOUT_FLUSHING = """
import os
from etcd_resize_cli.__main__ import main
try:
    main()
finally:
    os._exit(0)
"""


def test_lines_reach_a_pipe_without_the_flush_at_exit() -> None:
    command = [sys.executable, "-c", EXIT_WITHOUT_FLUSHING, "--version"]
    assert subprocess.check_output(command, cwd=ROOT, text=True).startswith("etcd-resize ")
