"""Test that a slow command says on a terminal what it is waiting for, and leaves all other output as it is."""

from __future__ import annotations

import io
import re
import sys
import termios
import threading
import time
from collections.abc import Callable
from concurrent.futures import wait
from contextlib import redirect_stdout
from pathlib import Path

import pytest

from etcd_resize_cli import __main__ as entry_point
from etcd_resize_cli.__main__ import main
from etcd_resize_cli.cloud.session import background
from etcd_resize_cli.terminal import activity
from etcd_resize_cli.terminal.activity import hide_activity, report_activity, show_activity
from etcd_resize_cli.terminal.console import create_console
from tests.support.account.clusters import create_account
from tests.support.fakes.services.scripted_aws import Response, build_error, serve_scripted_aws
from tests.support.processes.terminal import ERASED_LINE_PATTERN, record_terminal

StayBusy = Callable[[], None]


@pytest.fixture
def stay_busy(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> StayBusy:
    """Shorten the delays, and return a function that blocks until the line has had two chances to appear."""
    wait(background._running_reads.copy())  # An earlier test's unneeded read would count as an activity.
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(activity, "SILENCE_SECONDS", 0.0)
    monkeypatch.setattr(activity, "REFRESH_SECONDS", 0.002)
    refreshes: list[threading.Thread] = []
    refresh = activity._status_line.refresh

    def refresh_and_count(description: str) -> None:
        refresh(description)
        refreshes.append(threading.current_thread())

    def is_refreshing() -> bool:
        return bool(refreshes) and refreshes[-1].is_alive()

    def wait_for_refreshes() -> None:
        expected = len(refreshes) + 2
        deadline = time.monotonic() + 1  # Nothing is refreshed if the line is disabled, or has ended.
        while len(refreshes) < expected and (is_refreshing() or time.monotonic() < deadline):
            time.sleep(0.002)

    monkeypatch.setattr(activity._status_line, "refresh", refresh_and_count)
    return wait_for_refreshes


def record_work(work: Callable[[], object], description: str = "working") -> str:
    def run() -> None:
        with show_activity(is_enabled=True), report_activity(description):
            work()

    return record_terminal(run)


def list_drawn_lines(output: str) -> list[str]:
    return re.findall(r"\r([^\r\n]*[^\r\n ]) *(?=\r(?!\n))", output)


def test_slow_call_is_named_and_erased_before_the_result(stay_busy: StayBusy) -> None:
    def respond_slowly(_request: object) -> Response:
        stay_busy()
        return build_error("AccessDenied", 403)

    with serve_scripted_aws() as server:
        server.respond = respond_slowly
        output = record_terminal(lambda: main(["why"]))
        wait(background._running_reads.copy())

    assert re.search(r"\rwaiting for AWS: cloudformation \w+ \(", output)
    assert "waiting" not in ERASED_LINE_PATTERN.sub("", output)


@pytest.mark.parametrize(
    ("command", "description"),
    [("status", "waiting for the function etcd-etcd-health"), ("snapshot", "taking the snapshot")],
)
def test_command_says_what_it_waits_for(stay_busy: StayBusy, command: str, description: str) -> None:
    account = create_account("etcd")
    account.lambda_.functions["etcd-etcd-maintenance"] = lambda _: {"Snapshot": "s3://bucket/a.db"}
    account.before_call = lambda operation, _: operation == "invoke" and stay_busy()
    assert f"\r{description} (" in record_terminal(lambda: account.run_command(command))


def test_slow_start_is_named_only_until_it_has_ended(
    stay_busy: StayBusy, monkeypatch: pytest.MonkeyPatch
) -> None:
    parse_arguments = entry_point._parse_arguments

    def parse_slowly(command_line: list[str]) -> object:
        stay_busy()
        return parse_arguments(command_line)

    def print_slowly(_topic: str) -> None:
        sys.stdout.write("page\n")
        stay_busy()

    monkeypatch.setattr(entry_point, "_parse_arguments", parse_slowly)
    monkeypatch.setattr(entry_point, "print_topic", print_slowly)
    output = record_terminal(lambda: main(["help"]))
    assert output.startswith("\rstarting (")
    assert output.endswith("\rpage\r\n")


def test_json_and_pipes_get_no_line(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(activity._status_line, "attach", lambda _: pytest.fail("the line is shown"))
    account = create_account("etcd")
    assert '"state"' in record_terminal(lambda: account.run_command("status", "--json"))
    assert account.run("etcd-resize status").exit_status == 0


def test_captured_output_has_only_the_result(stay_busy: StayBusy) -> None:
    captured = io.StringIO()

    def run() -> None:
        with redirect_stdout(captured), show_activity(is_enabled=True), report_activity("working"):
            stay_busy()
            sys.stdout.write("--role-arn arn\n")

    assert "\rworking (" in record_terminal(run)
    assert captured.getvalue() == "--role-arn arn\n"


def test_line_is_escaped_and_fits_one_row(stay_busy: StayBusy) -> None:
    lines = set(list_drawn_lines(record_work(stay_busy, "\x1b[31m" + "x" * 100)))
    assert [(len(line), line.isprintable()) for line in lines] == [(79, True)]


def test_question_is_not_overwritten_and_the_line_returns_after_the_answer(stay_busy: StayBusy) -> None:
    def ask() -> None:
        sys.stderr.write("Continue? ")
        sys.stderr.flush()
        stay_busy()
        with hide_activity():
            stay_busy()
            sys.stdout.write("yes\n")
            stay_busy()
            sys.stdout.write("typed\n")
        stay_busy()

    assert "Continue? yes\r\ntyped\r\n\rworking (" in record_work(ask)


def test_password_prompt_of_another_program_is_not_overwritten(stay_busy: StayBusy) -> None:
    def ask_for_password() -> None:
        modes = termios.tcgetattr(sys.stderr)
        modes[3] &= ~termios.ECHO
        termios.tcsetattr(sys.stderr, termios.TCSANOW, modes)
        stay_busy()
        sys.stdout.write("asked\n")
        stay_busy()

    assert record_work(ask_for_password).endswith("asked\r\n")


def test_spinner_keeps_its_row(stay_busy: StayBusy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TTY_COMPATIBLE", "1")
    monkeypatch.setenv("TERM", "xterm")

    def spin() -> None:
        with create_console().status("spinning") as spinner:
            spinner._live.refresh()
            stay_busy()
        stay_busy()

    output = record_work(spin)
    assert "working" not in output[output.index("spinning") : output.rindex("spinning")]
    assert "working" in output[output.rindex("spinning") :]
