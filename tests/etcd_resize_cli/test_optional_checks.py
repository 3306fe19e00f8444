"""Let each call that only informs fail in turn, and expect the rest of the command's result."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest
from botocore.exceptions import ClientError, ReadTimeoutError

from etcd_resize.errors import Refused
from etcd_resize.model.maintenance.maintenance_operations import CreateSnapshot, ListUsers
from etcd_resize.model.replacement import AUTOMATIC_REPLACEMENT_PARAMETER
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, get_cluster_stack
from etcd_resize_cli.cloud.functions import invocations
from etcd_resize_cli.cloud.session import denials
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.stack_watcher import StackWatcher
from etcd_resize_cli.deletion import forecast
from etcd_resize_cli.deployment.checks import upgrade_checks
from etcd_resize_cli.terminal.console import create_console
from tests.support.account.clusters import create_account
from tests.support.account.fake_account import FakeAccount
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.fakes.recovery.recovery_steps import count_writes, create_stack
from tests.support.fakes.recovery.simulated_recovery import SimulatedStack


def build_client_error(code: str, status: int) -> ClientError:
    response: Any = {"Error": {"Code": code, "Message": code}, "ResponseMetadata": {"HTTPStatusCode": status}}
    return ClientError(response, "Call")


THROTTLED = build_client_error("TooManyRequestsException", 429)
OUTAGES = [build_client_error("ServiceException", 503), ReadTimeoutError(endpoint_url="https://127.0.0.1")]
each_error = pytest.mark.parametrize("error", [THROTTLED, *OUTAGES], ids=["throttled", "503", "timeout"])
STACK = Stack(
    "etcd", "id", "UPDATE_COMPLETE", {AUTOMATIC_REPLACEMENT_PARAMETER: ""}, {"EtcdVersion": "3.5.16"}
)
REQUIRED_BY_STATUS = {"describe_stacks", "get_template_summary"}
"""The calls without which ``status`` does not know that there is a cluster."""


@pytest.fixture(autouse=True)
def _without_delays_and_earlier_failures(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(invocations, "READ_RETRY_DELAYS_SECONDS", (0, 0))
    denials.reset()


def read_output(capsys: pytest.CaptureFixture[str]) -> str:
    denials.warn_about_skipped_steps()
    denials.reset()
    return "".join(capsys.readouterr())


@each_error
def test_status_reports_each_failed_call_as_unknown(
    error: Exception, capsys: pytest.CaptureFixture[str]
) -> None:
    account, called, failing = create_account("etcd"), set[str](), list[str]()

    def fail(operation: str, _: object) -> None:
        called.add(operation)
        if operation in failing:
            raise error

    account.before_call = fail
    assert (account.run_command("status"), "unknown" in read_output(capsys)) == (0, False)
    assert called >= {"invoke", "describe_instances", "describe_alarms", "list_rules", "list_stack_resources"}
    for operation in sorted(called - REQUIRED_BY_STATUS):
        failing[:] = [operation]
        exit_status, printed = account.run_command("status"), read_output(capsys)
        assert f"unknown: {error}".replace("Call", operation.title().replace("_", "")) in printed, operation
        assert "etcd-1" in printed, operation
        is_fine = operation != "invoke"
        assert (exit_status == 0, printed.startswith("etcd is fine")) == (is_fine, is_fine), operation


def create_account_without_health_report(world: SimulatedStack, error: Exception) -> FakeAccount:
    account = SimulatedCluster(world).account
    account.lambda_.functions["etcd-etcd-health"] = Mock(side_effect=error)
    return account


@each_error
@pytest.mark.parametrize("command", ["snapshot", "defragment", "resize 2", "replace etcd-1"])
def test_commands_continue_without_the_health_report(command: str, error: Exception) -> None:
    terminal = create_account_without_health_report(create_stack(1), error).run(f"etcd-resize {command}")
    assert terminal.exit_status == 0, terminal.output
    assert "unknown" in terminal.output


@each_error
def test_a_restore_continues_without_the_health_report(error: Exception) -> None:
    world = create_stack(3)
    terminal = create_account_without_health_report(world, error).run(
        f"etcd-resize restore {world.take_snapshot()}"
    )
    assert (terminal.exit_status, count_writes(world)) == (0, 2), terminal.output


@each_error
def test_a_call_ends_although_its_progress_cannot_be_read(
    account: FakeAccount, error: Exception, capsys: pytest.CaptureFixture[str]
) -> None:
    stack = replace(STACK, id=account.cloudformation.add_stack().id)
    watcher = StackWatcher(account.connect(), stack, create_console())
    account.before_call = Mock(side_effect=error)
    assert watcher.run_with_progress(lambda: "done") == "done"
    assert read_output(capsys).count("unknown") == 1


@each_error
def test_checks_that_protect_data_still_refuse(error: Exception) -> None:
    account = create_account_without_health_report(create_stack(1), error).connect()
    with pytest.raises(type(error)):
        forecast.forecast_deletion(account, get_cluster_stack(account, "etcd"))
    with pytest.raises(type(error)):
        upgrade_checks.check_v2_api_unused(account, STACK, "3.6.17", print)


@pytest.mark.parametrize("error", OUTAGES)
@pytest.mark.parametrize(
    ("send", "attempts"),
    [
        (lambda account: invocations.fetch_health_report(account, STACK), 3),
        (lambda account: invocations.send_request(account, STACK, ListUsers()), 3),
        (lambda account: invocations.fetch_health_report(account, STACK, test_write=True), 1),
        (lambda account: invocations.send_request(account, STACK, CreateSnapshot()), 1),
    ],
    ids=["health", "users", "health-with-write", "snapshot"],
)
def test_only_an_invocation_that_changes_nothing_is_retried(
    account: FakeAccount, send: Callable[[Account], object], attempts: int, error: Exception
) -> None:
    account.responses["invoke"] = error
    with suppress(type(error)):
        send(account.connect())
    assert len(account.list_requests("invoke")) == attempts


@pytest.mark.parametrize("command", ["status", "status --json", "snapshot"])
@pytest.mark.parametrize(
    ("error", "remedy"),
    [
        ("TooManyRequestsException: Rate Exceeded.", "Concurrent executions"),
        ("ENILimitReachedException: none left", "network interfaces"),
        ("ResourceConflictException: the function is Pending", "in a few minutes"),
        ("ThrottlingException: Rate exceeded", ""),
    ],
)
def test_error_that_a_function_passes_on_gets_its_remedy_once(command: str, error: str, remedy: str) -> None:
    account = create_account("etcd")
    for name in ("health", "upkeep"):
        failure = Refused(f"cannot invoke etcd-etcd-inside: {error}", "")
        account.lambda_.functions[f"etcd-etcd-{name}"] = Mock(side_effect=failure)
    terminal = account.run(f"etcd-resize {command}")
    assert (terminal.exit_status, error in terminal.output, "Deploy again" in terminal.output) == (
        1,
        True,
        False,
    )
    assert not remedy or terminal.output.count(remedy) == 1


@pytest.mark.parametrize("command", ["status", "snapshot"])
def test_throttled_invocation_by_the_command_gets_the_remedy(command: str) -> None:
    account = create_account("etcd")
    account.responses["invoke"] = THROTTLED
    assert "Concurrent executions" in account.run(f"etcd-resize {command}").output
