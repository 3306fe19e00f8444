"""Test with a real shell that Ctrl-C ends its loop, after the command has cleaned up and printed its notes."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO

import pytest

from etcd_resize_cli.restart.procedure import FINISHING_RESTART_MESSAGE
from playground.host.tools import ROOT

PROGRAM = """
import atexit, os, sys, time
from types import SimpleNamespace

def wait():
    os.write(1, b"waiting\\n")
    while True:  # Python would handle a signal that arrives just before one long sleep only after it.
        time.sleep(0.01)

class SlowImport:
    def find_spec(self, name, *_):
        if name == "botocore":
            wait()

if sys.argv[1] == "load":
    sys.meta_path.insert(0, SlowImport())

from etcd_resize_cli.__main__ import main
from etcd_resize_cli.errors import CommandError
from etcd_resize_cli.etcdctl.arguments import EtcdctlArguments
from etcd_resize_cli.etcdctl.process import run_etcdctl
from etcd_resize_cli.restart import procedure
from etcd_resize_cli.subcommands import why
from etcd_resize_cli.terminal.interruptions import report_if_interrupted

def clean_up():
    atexit.register(print, "cleaned", end="")
    with report_if_interrupted("note"):
        wait()

def clean_up_slowly():
    try:
        clean_up()
    finally:
        wait()

def convert():
    try:
        wait()
    except KeyboardInterrupt as interrupt:
        raise CommandError("cancelled") from interrupt

def swallow():
    try:
        wait()
    except KeyboardInterrupt:
        return 0

def finalize():
    class Slow:
        def __del__(self):
            wait()

    with report_if_interrupted("note"):
        Slow()

def restart():
    def stop_and_start(*_):
        time.sleep(0.2)
        os.write(1, b"waiting\\n")
        sys.stdin.read()
        time.sleep(0.5)
        print("started")

    procedure.instance_power.stop_and_start_instance = stop_and_start
    procedure._restart_instances(None, ["i-1"], None)

def relay():
    relay = SimpleNamespace(urls={}, forward_call=print, has_unresolved_write=True)
    return run_etcdctl(os.environ["CHILD"], EtcdctlArguments(["txn"]), relay)

scenario = globals()[sys.argv.pop()]
why.run = lambda *_: scenario()
sys.argv.append("why")
os.environ["AWS_REGION"] = "eu-west-1"
sys.exit(main())
"""
LOOP = 'for _ in 1; do "$@"; echo "continued after $?"; done'
TIMEOUT_SECONDS = 60
INTERRUPTED = "interrupted. Operations that have started in AWS continue: run etcd-resize status"


@contextmanager
def start_shell(scenario: str, script: str = LOOP, **variables: str) -> Iterator[subprocess.Popen[str]]:
    """Let bash run a scenario of the program, and yield the shell once the scenario waits."""
    with start_python(["-c", PROGRAM, scenario], script, variables) as shell:
        expect_wait(shell.stdout)
        yield shell


@contextmanager
def start_python(
    arguments: list[str], script: str, variables: dict[str, str]
) -> Iterator[subprocess.Popen[str]]:
    """Start bash with a script whose arguments are a command line of Python."""
    command = [sys.executable, *arguments]
    with subprocess.Popen(
        ["env", "--default-signal=INT,HUP", "bash", "-c", script, "bash", *command],
        env={**os.environ, "PYTHONPATH": f"{ROOT}{os.pathsep}{ROOT / 'functions'}", **variables},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as shell:
        try:
            yield shell
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)


def expect_wait(output: IO[str] | None) -> None:
    assert output
    assert output.readline() == "waiting\n"


def press_ctrl_c(shell: subprocess.Popen[str]) -> tuple[str, str]:
    """Send SIGINT as a terminal does, assert that it ends the shell, and return the output and the messages."""
    os.killpg(shell.pid, signal.SIGINT)
    output, messages = shell.communicate(timeout=TIMEOUT_SECONDS)
    assert shell.returncode == -signal.SIGINT, (output, messages)
    return output, messages


@pytest.mark.parametrize(
    ("scenario", "output", "messages"),
    [
        ("clean_up", "cleaned", [INTERRUPTED, "note"]),
        ("load", "", []),
        ("convert", "", ["cancelled"]),
        ("swallow", "", []),
        ("finalize", "", ["note"]),
        ("restart", "started\n", [FINISHING_RESTART_MESSAGE, INTERRUPTED]),
    ],
)
def test_ctrl_c_ends_the_loop_after_the_cleanup(scenario: str, output: str, messages: list[str]) -> None:
    with start_shell(scenario) as shell:
        actual_output, actual_messages = press_ctrl_c(shell)

    assert actual_output == output
    assert actual_messages.strip() == "\n".join(messages).strip()


@pytest.mark.parametrize("subcommand", ["list", "status"])
def test_ctrl_c_does_not_wait_for_reads_that_aws_leaves_unanswered(subcommand: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(TIMEOUT_SECONDS)
        variables = {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{server.getsockname()[1]}",
            "AWS_REGION": "eu-west-1",
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
        }
        with (
            start_python(["-m", "etcd_resize_cli", subcommand], LOOP, variables) as shell,
            server.accept()[0],
        ):
            _, messages = press_ctrl_c(shell)

    assert messages.startswith("interrupted.")


def test_second_ctrl_c_keeps_the_notes_of_the_first() -> None:
    with start_shell("clean_up_slowly") as shell:
        os.killpg(shell.pid, signal.SIGINT)
        expect_wait(shell.stdout)
        output, messages = press_ctrl_c(shell)

    assert (output, messages.splitlines()[1:]) == ("cleaned", ["note"])


def test_cleanup_goes_on_if_the_reader_of_the_messages_is_gone() -> None:
    with start_shell("clean_up", f"exec 2> >(:); wait $!; {LOOP}") as shell:
        assert press_ctrl_c(shell) == ("cleaned", "")


def test_ignored_sigint_stays_ignored() -> None:
    with start_shell("restart", f"trap '' INT; {LOOP}") as shell:
        os.killpg(shell.pid, signal.SIGINT)
        assert shell.communicate(timeout=TIMEOUT_SECONDS) == ("started\ncontinued after 0\n", "")


@pytest.mark.parametrize(
    ("number", "trap"),
    [(signal.SIGINT, ""), (signal.SIGINT, "trap 'exit 0' INT"), (signal.SIGTERM, ""), (signal.SIGHUP, "")],
)
def test_command_dies_from_the_signal_that_it_has_passed_to_etcdctl(
    number: signal.Signals, trap: str, tmp_path: Path
) -> None:
    child = tmp_path / "etcdctl"
    child.write_text(f"#!/bin/sh\n{trap}\necho waiting\nwhile :; do sleep 0.1; done\n", encoding="utf-8")
    child.chmod(0o700)

    with start_shell("relay", 'exec "$@"', CHILD=str(child)) as process:
        process.send_signal(number)
        _, messages = process.communicate(timeout=TIMEOUT_SECONDS)

    assert process.returncode == -number
    assert messages.startswith("The outcome of the write is unknown")
