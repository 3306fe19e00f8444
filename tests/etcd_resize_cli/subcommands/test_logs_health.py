"""Test ``etcd-resize logs health``, and the period of ``logs``."""

from __future__ import annotations

import io
import json
from datetime import UTC, datetime
from typing import Any
from unittest.mock import Mock

import pytest
from aws_lambda_powertools import Logger

from etcd_resize.handlers import health
from etcd_resize_cli.cloud.cloudformation.stacks import get_project_stack
from etcd_resize_cli.cloud.functions import function_logs
from etcd_resize_cli.diagnosis.output import member_logs
from tests.support.account.clusters import create_account
from tests.support.account.fake_account import FakeAccount
from tests.support.checkout.doc_pages import read_command_blocks
from tests.support.fakes.stacks.stack import FakeStack

LOG_GROUP = "/aws/lambda/etcd-etcd-health"


@pytest.fixture
def account() -> FakeAccount:
    return create_account("etcd")


def add_line(account: FakeAccount, minutes_ago: float, message: str) -> None:
    timestamp = int((account.clock.time() - minutes_ago * 60) * 1000)
    account.logs.events[LOG_GROUP].append({"timestamp": timestamp, "message": message})


def add_check(
    account: FakeAccount, minutes_ago: float, *, write: float = 0.004, leader: int = 1, problem: str = ""
) -> None:
    """Log a check as release 0.21 does. ``write`` is the time of the write through etcd-2."""
    request = {"request": str(minutes_ago)}
    for number in (1, 2, 3):
        figures = {
            "healthy": not (problem and number == 3),
            "leader": number == leader,
            "db_size": number * 2**20,
            "write_seconds": write if number == 2 else 0.002,
        }
        line = {"message": "member", "member": f"etcd-{number}", "seen": figures, **request}
        add_line(account, minutes_ago, json.dumps(line))

    report = {"state": "degraded" if problem else "healthy", "problems": [problem] if problem else []}
    line = {"message": f"cluster is {report['state']}", "seen": report, **request}
    add_line(account, minutes_ago, json.dumps(line))
    add_line(account, minutes_ago, '{"_aws": {}, "HasLeader": 1}')
    add_line(account, minutes_ago, "REPORT RequestId: 1\tDuration: 90 ms")


def read_entries(account: FakeAccount, options: str) -> list[dict[str, Any]]:
    entries: list[dict[str, Any]] = json.loads(
        account.run(f"etcd-resize logs health --json {options}").stdout
    )
    return entries


def format_time(account: FakeAccount, minutes_ago: float) -> str:
    return f"{datetime.fromtimestamp(account.clock.time() - minutes_ago * 60, UTC):%Y-%m-%dT%H:%M:%SZ}"


def test_each_check_has_one_line(account: FakeAccount) -> None:
    add_check(account, 1.5, write=0.812)
    add_check(account, 0.5, leader=2, problem="etcd-3: timed out\x1b[2J")

    _header, slow, degraded = account.run("etcd-resize logs health --since 2m").stdout.splitlines()

    assert " ".join(slow.split()[2:]) == "etcd-1 3 of 3 812 ms etcd-2 3 MiB"
    assert "etcd-2 2 of 3 4 ms etcd-2 3 MiB degraded; etcd-3: timed out" in " ".join(degraded.split())
    assert "\x1b" not in degraded


@pytest.mark.parametrize(
    "error",
    [
        "[ERROR] Refused: the state is unreadable\rTraceback (most recent call last):",
        "[WARNING]\t2027-01-08T18:46:23.000Z\tcannot store the history",
        "REPORT RequestId: 1\tDuration: 50000 ms\tStatus: timeout",
        '{"message": "member", "seen": {"healthy": tr',
    ],
)
def test_errors_and_minutes_without_a_check_stay_visible(account: FakeAccount, error: str) -> None:
    add_check(account, 7)
    add_line(account, 6, error)
    add_check(account, 3)

    entries = read_entries(account, "--since 10m")

    kinds = [(entry["kind"], entry["count"]) for entry in entries]
    assert kinds == [("gap", 2), ("check", 1), ("error", 1), ("gap", 3), ("check", 1), ("gap", 2)]
    assert error[-20:] in account.run("etcd-resize logs health").stdout


def test_lines_of_the_real_health_function_are_understood(
    account: FakeAccount, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = FakeStack()
    world.create_cluster(3)
    report = health.check_cluster_health(world.stack())
    assert report
    log = io.StringIO()
    monkeypatch.setattr(health, "Logger", lambda **_: Logger(service=__name__, level="INFO", stream=log))
    health._log_report(report, "etcd", "1")
    for line in log.getvalue().splitlines():
        add_line(account, 0.5, line)

    (check,) = read_entries(account, "--since 1m")

    assert (check["state"], check["leader"], check["healthy_members"]) == ("healthy", "etcd-1", 3)
    assert check["write_member"]


def test_no_check_is_missing_before_the_stack_was_created(account: FakeAccount) -> None:
    created_at = datetime.fromtimestamp(account.clock.time() - 5 * 60, UTC)
    account.cloudformation.find_stack("etcd").details["CreationTime"] = created_at
    add_check(account, 0.5)

    kinds = [(entry["kind"], entry["count"]) for entry in read_entries(account, "--since 1h")]
    earlier = account.run("etcd-resize logs health --since 2h --until 1h")

    assert kinds == [("gap", 3), ("check", 1)]
    assert not earlier.stdout
    assert "The stack was created at" in earlier.stderr


def test_slow_check_is_not_a_gap(account: FakeAccount) -> None:
    for minutes_ago in (2.5, 0.8, 0.5):
        add_check(account, minutes_ago)

    assert {entry["kind"] for entry in read_entries(account, "--since 3m")} == {"check"}


def test_condensed_period_keeps_each_bad_minute(account: FakeAccount) -> None:
    unusual: dict[int, dict[str, Any]] = {
        2000: {"write": 0.2},
        1999: {"write": 3.0},
        1500: {"leader": 2},
        **{minute: {"problem": f"etcd-3 is {minute} entries behind"} for minute in range(700, 730)},
    }
    for minute in reversed(range(2 * 1440)):
        add_line(account, minute + 0.5, f"[WARNING]\t2027-01-08T18:46:23.000Z\tno answer in {minute} ms")
        if minute != 1000:
            add_check(account, minute + 0.5, **unusual.get(minute, {}))

    entries = read_entries(account, "--since 2d")

    checks = [entry for entry in entries if entry["kind"] == "check"]
    assert len(entries) < 120
    assert sum(check["count"] for check in checks) == 2 * 1440 - 1
    assert sum(check["count"] for check in checks if check["state"] == "degraded") == 30
    assert [check["count"] for check in checks if check["leader"] == "etcd-2"] == [1]
    assert [entry["time"] for entry in entries if entry["kind"] == "gap"] == [format_time(account, 1000.5)]
    slow_times = [check["write_time"] for check in checks if check["write_seconds"] > 0.1]
    assert slow_times == [format_time(account, 2000.5), format_time(account, 1999.5)]


def test_command_of_the_manual_finds_a_past_slowdown(account: FakeAccount) -> None:
    ((command,),) = read_command_blocks("docs/incidents/overloaded-member.md")["Find a past slowdown"]
    for minute in reversed(range(1440)):
        add_check(account, minute + 0.5, write=0.9 if minute == 600 else 0.004)

    lines = account.run(command).stdout.splitlines()

    assert len(lines) < 30
    assert sum("900 ms etcd-2" in line for line in lines) == 1


def test_long_period_is_read_only_a_few_slices_ahead(account: FakeAccount) -> None:
    add_check(account, 30 * 1440)
    connection = account.connect()
    stack = get_project_stack(connection, "etcd")

    next(function_logs.stream_log_events(connection, stack, "health", 0, account.clock.time()))

    assert len(account.list_requests("filter_log_events")) <= 1 + function_logs.CONCURRENT_SLICES


def test_until_alone_shows_the_hour_before_it(account: FakeAccount) -> None:
    for minute in reversed(range(180)):
        add_check(account, minute + 0.5)

    entries = read_entries(account, f"--until {format_time(account, 60)}")

    assert [entry["time"] for entry in entries] == [format_time(account, 119.5 - n) for n in range(60)]


@pytest.mark.parametrize(("since", "hours"), [("2h", 2), ("121m", 3), ("0s", 1)])
def test_since_is_rounded_up_to_hours_for_a_member(
    account: FakeAccount, monkeypatch: pytest.MonkeyPatch, since: str, hours: int
) -> None:
    print_member_log = Mock()
    monkeypatch.setattr(member_logs, "print_member_log", print_member_log)
    account.clock.sleep(0.5)

    account.run(f"etcd-resize logs etcd-2 --since {since}")

    assert print_member_log.call_args.args[-1] == hours


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("etcd-2 --until 1h", "leave out --until"),
        ("etcd-2 --saved --since 1h", "leave out --since"),
        ("health --since 1h --until 2h", "must be earlier"),
        ("health --since noon", "cannot read the time"),
        ("health --hours 2 --since 1h", "either --hours or --since"),
        ("health --hours 0", "greater than 0"),
        ("provider --json", "--json works only"),
    ],
)
def test_bad_options_are_refused(account: FakeAccount, options: str, message: str) -> None:
    terminal = account.run(f"etcd-resize logs {options}")

    assert terminal.exit_status == 1
    assert message in terminal.stderr
