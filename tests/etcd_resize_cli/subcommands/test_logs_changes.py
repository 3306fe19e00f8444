"""Test ``etcd-resize logs --changes``, and the identity that the command states for it."""

from __future__ import annotations

import json
import logging
import threading
from dataclasses import replace

import pytest

from etcd_resize.model.certificates.certificate_operations import RenewStackCertificates
from etcd_resize.model.change_record import ChangedSetting, ChangeRecord, format_change_record
from etcd_resize_cli.cloud.cloudformation.stacks import get_project_stack
from etcd_resize_cli.cloud.functions.invocations import send_request
from tests.support.account.clusters import add_cluster, create_account
from tests.support.account.damaged_cluster import DamagedCluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.round_trips import list_round_trips
from tests.support.account.services import Document, build_error
from tests.support.account.stack_kinds import create_released_stack
from tests.support.fakes.recovery.recovery_steps import create_stack, get_instance

ARN = "arn:aws:iam::123456789012:user/ana"
RECORD = ChangeRecord("remove user", "orders", "done", ARN)
COMMAND = "etcd-resize logs --changes"


def add_log_line(account: FakeAccount, function: str, message: str, days_ago: float = 0) -> None:
    prefix = "[INFO]\t2027-01-08T18:46:23.000Z\t0b672376-0000-4000-8000-0123456789ab\t"
    timestamp = int((account.clock.time() - days_ago * 86400) * 1000)
    event = {"timestamp": timestamp, "message": f"{prefix}{message}\n"}
    account.logs.events[f"/aws/lambda/etcd-etcd-{function}"].append(event)


def add_change(account: FakeAccount, function: str, subject: str, days_ago: float = 0) -> None:
    add_log_line(account, function, format_change_record(replace(RECORD, subject=subject)), days_ago)


def add_user_functions(account: FakeAccount) -> list[Document]:
    """Add a maintenance function that knows the user ``orders``, and return the list of its events."""
    events: list[Document] = []
    listing = {"Authentication": "disabled", "Users": {"orders": "/orders/"}, "Unowned": []}

    def respond(event: Document) -> object:
        events.append(event)
        return listing if event["action"] == "list-users" else {}

    account.lambda_.functions["etcd-etcd-upkeep"] = respond
    return events


def list_subjects(output: str) -> list[str]:
    return [line.split("  ")[2].strip() for line in output.splitlines()[1:]]


def test_changes_of_30_days_are_merged_by_time_in_one_round_trip() -> None:
    account = create_account("etcd")
    for function, days_ago in (("resize", 31), ("upkeep", 29), ("health", 2), ("resize", 1)):
        add_change(account, function, f"day-{days_ago}", days_ago)

    terminal = account.run(COMMAND)
    assert (terminal.exit_status, list_subjects(terminal.stdout)) == (0, ["day-29", "day-2", "day-1"])
    assert all(request["filterPattern"] for request in account.list_requests("filter_log_events"))
    assert list_subjects(account.run(f"{COMMAND} --hours 36").stdout) == ["day-1"]

    rounds = list_round_trips(account, lambda: account.run(COMMAND))
    assert rounds[1:] == [["filter_log_events"] * 3]


def test_update_shows_its_values_and_whether_it_was_rolled_back() -> None:
    account = create_account("etcd")
    settings = (ChangedSetting("ClusterSize", "5", "3"), ChangedSetting("BaseUserData"))
    update = ChangeRecord("update settings", "ClusterSize,BaseUserData", "done", ARN, "etcd", settings)
    for record in (
        update,
        update,
        replace(update, stack="other"),
        replace(update, action="roll back settings"),
    ):
        add_log_line(account, "resize", format_change_record(record))

    changes = json.loads(account.run(f"{COMMAND} --json").stdout)

    assert [change["outcome"] for change in changes] == ["done", "rolled back", "done", "done"]
    assert changes[0]["settings"] == [
        {"name": "ClusterSize", "old": "5", "new": "3"},
        {"name": "BaseUserData", "old": None, "new": None},
    ]
    assert "  ClusterSize 5 -> 3, BaseUserData  " in account.run(COMMAND).stdout


def test_record_of_the_previous_release_is_listed() -> None:
    account = create_account("etcd")
    document = {"action": "add user", "subject": "orders", "outcome": "done", "caller": ARN, "stack": ""}
    add_log_line(account, "upkeep", f"etcd_resize_change {json.dumps(document)}")

    (change,) = json.loads(account.run(f"{COMMAND} --json").stdout)

    assert change == {**document, "time": change["time"], "stack": "etcd", "settings": []}


def test_search_continues_after_an_empty_page() -> None:
    account = create_account("etcd")
    add_change(account, "health", "orders")
    account.responses["filter_log_events"] = lambda request: (
        account.logs.filter_log_events(request) if "nextToken" in request else {"nextToken": "more"}
    )

    assert list_subjects(account.run(COMMAND).stdout) == ["orders"]


def test_text_from_users_neither_forges_nor_hides_a_line() -> None:
    account = create_account("etcd")
    forged = format_change_record(replace(RECORD, subject="forged"))
    add_log_line(account, "resize", f"client add {forged}")
    add_log_line(account, "resize", f"refused: x\n[INFO]\t2027-01-08T18:46:23.000Z\t{forged}")
    add_log_line(account, "resize", "etcd_resize_change [")
    add_change(account, "upkeep", "a\n\x1b[2K  done")

    (_, line) = account.run(COMMAND).stdout.splitlines()

    assert line.endswith(rf"remove user  'a\n\x1b[2K  done'  done     {ARN}")


def test_change_of_another_stack_names_that_stack() -> None:
    account = create_account("etcd")
    for stack in ("etcd", "other"):
        add_log_line(account, "resize", format_change_record(replace(RECORD, stack=stack)))

    assert list_subjects(account.run(COMMAND).stdout) == ["orders", "orders (stack other)"]


@pytest.mark.parametrize("code", ["AccessDeniedException", "ResourceNotFoundException"])
def test_unreadable_log_is_reported_after_the_others(code: str) -> None:
    account = create_account("etcd")
    add_change(account, "upkeep", "orders")
    account.fail_once("filter_log_events", build_error(code, "no", 400))

    terminal = account.run(COMMAND)

    assert (terminal.exit_status, list_subjects(terminal.stdout)) == (1, ["orders"])
    assert "cannot read the log of the provider function" in terminal.output


def test_short_retention_is_named() -> None:
    account = FakeAccount()
    add_cluster(account).parameters["LogRetentionDays"] = "7"

    assert "keeps the logs for 7 days" in account.run(COMMAND).output
    assert "keeps the logs" not in account.run(f"{COMMAND} --hours 168").output


def test_stack_whose_release_logs_no_changes_is_not_reported_as_unchanged() -> None:
    terminal = create_released_stack("0.20.0").account.run(COMMAND)

    assert "is older than release" in terminal.error


@pytest.mark.parametrize("options", ["etcd-2", "provider", "--saved", "--hours 0", "--hours nan"])
def test_options_that_do_not_fit_are_refused(options: str) -> None:
    account = create_account("etcd")
    assert account.run(f"{COMMAND} {options}").exit_status == 1
    assert not account.list_requests("filter_log_events")


def test_repair_is_listed_with_the_identity_of_its_user(caplog: pytest.LogCaptureFixture) -> None:
    world = create_stack(3)
    for number in (1, 2):
        world.destroy(get_instance(world, number))
    world.synchronize()
    account = DamagedCluster(world).account
    account.responses["get_caller_identity"] = {"Account": "123456789012", "Arn": ARN}

    with caplog.at_level(logging.INFO, "etcd_resize"):
        assert account.run("etcd-resize repair --yes").exit_status == 0
    for message in caplog.messages:
        add_log_line(account, "resize", message)

    (line,) = [line for line in account.run(COMMAND).stdout.splitlines() if "repair cluster" in line]
    assert line.split()[-2:] == ["done", ARN]


def test_identity_is_looked_up_beside_the_first_calls() -> None:
    account = create_account("etcd")
    account.responses["get_caller_identity"] = {"Arn": ARN}
    events = add_user_functions(account)

    rounds = list_round_trips(account, lambda: account.run("etcd-resize user remove orders"))

    assert {"get_caller_identity", "describe_stacks"} <= set(rounds[0])
    assert events[1] == {"action": "remove-user", "user": "orders", "caller": ARN}


@pytest.mark.parametrize("hangs", [False, True])
def test_failed_lookup_of_the_identity_blocks_no_change(*, hangs: bool) -> None:
    account = create_account("etcd")
    account.uses_threads = True
    events = add_user_functions(account)
    has_exited = threading.Event()

    def deny(_request: Document) -> None:
        if hangs:
            has_exited.wait()
        raise build_error("AccessDenied", "denied", 403)

    account.responses["get_caller_identity"] = deny
    terminal = account.run("etcd-resize user remove orders")
    has_exited.set()

    assert (terminal.exit_status, "GetCallerIdentity" in terminal.output) == (0, False)
    assert events[1] == {"action": "remove-user", "user": "orders"}


def test_renewal_keeps_the_exact_event_that_the_functions_expect() -> None:
    account = create_account("etcd")
    account.responses["get_caller_identity"] = {"Arn": ARN}
    account.lambda_.functions["etcd-etcd-resize"] = lambda event: {"keys": ",".join(event)}
    connection = account.connect()
    connection.identity.is_wanted = True

    response = send_request(connection, get_project_stack(connection, "etcd"), RenewStackCertificates())

    assert (connection.identity.get_arn(), response) == (ARN, {"keys": "renew"})
