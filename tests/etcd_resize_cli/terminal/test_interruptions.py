"""Test that an interrupted command names the steps that it has left undone."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import pytest
from botocore.exceptions import ClientError, EndpointConnectionError

from etcd_resize_cli.__main__ import main
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.subcommands import why
from etcd_resize_cli.terminal.interruptions import report_if_interrupted

TERMINATED_COMMAND = """
import signal
from etcd_resize_cli import __main__
from etcd_resize_cli.terminal.interruptions import report_if_interrupted

def wait(_):
    with report_if_interrupted("outer"):
        with report_if_interrupted("finished"):
            pass
        with report_if_interrupted("inner"):
            signal.raise_signal(signal.SIGTERM)

__main__.print_topic = wait
__main__.main()
"""


@pytest.mark.parametrize(
    ("error", "is_interruption"),
    [
        (KeyboardInterrupt(), True),
        (EndpointConnectionError(endpoint_url="https://127.0.0.1:9"), True),
        (ClientError({"Error": {"Code": "ExpiredToken"}}, "DescribeStacks"), True),
        (ClientError({"Error": {"Code": "ValidationError"}}, "DescribeStacks"), False),
        (CommandError("refused"), False),
    ],
)
def test_notes_follow_the_message_of_an_interruption_but_not_that_of_a_refusal(
    error: BaseException,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    *,
    is_interruption: bool,
) -> None:
    def wait(*_: object) -> None:
        with report_if_interrupted("Run etcd-resize repair"), report_if_interrupted("", "inner"):
            raise error

    monkeypatch.setenv("AWS_REGION", "eu-west-1")
    monkeypatch.setattr(why, "run", wait)
    assert main(["why", "--stack", "orders"]) == 1
    notes = ["inner", "Run etcd-resize --stack orders repair"] if is_interruption else []
    assert capsys.readouterr().err.splitlines()[1:] == notes


def test_sigterm_prints_the_notes_and_still_ends_the_process() -> None:
    result = subprocess.run(
        [sys.executable, "-c", TERMINATED_COMMAND, "help"],
        env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (result.returncode, result.stderr) == (-signal.SIGTERM, "inner\nouter\n")
