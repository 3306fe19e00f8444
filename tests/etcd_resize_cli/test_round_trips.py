"""Test how many calls to AWS a command makes in sequence, and that overlapping them changes no result."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from threading import Event

import pytest
from botocore.exceptions import CredentialRetrievalError

from etcd_resize_cli import release_files
from etcd_resize_cli.cloud.cloudformation import stacks
from etcd_resize_cli.cloud.cloudformation.stack_kinds import StackKind
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.background import start_read
from tests.support.account.clusters import add_cluster, create_account
from tests.support.account.fake_account import FakeAccount
from tests.support.account.round_trips import list_round_trips
from tests.support.account.services import ACCESS_DENIED, Document
from tests.support.account.simulated_cluster import SimulatedCluster
from tests.support.fakes.recovery.recovery_steps import create_stack

UNRELATED_TEMPLATE = {"Resources": {"Queue": {"Type": "AWS::SQS::Queue"}}}


def list_round_trips_of_command(account: FakeAccount, line: str) -> list[list[str]]:
    def run() -> None:
        terminal = account.run(f"etcd-resize {line}")
        assert terminal.exit_status == 0, terminal.output

    return list_round_trips(account, run)


def test_new_stack_is_identified_in_one_round_trip() -> None:
    account = create_account("etcd")
    account.cloudformation.events_per_page = 1
    (stack,) = account.cloudformation.stacks.values()
    stack.set_status("CREATE_IN_PROGRESS", "CREATE_COMPLETE")

    (calls,) = list_round_trips(account, lambda: stacks.get_project_stack(account.connect(), "etcd"))

    assert sorted(calls) == [
        "describe_stack_events",
        "describe_stacks",
        "get_template",
        "get_template_summary",
    ]


@pytest.mark.usefixtures("idle_etcdctl")
def test_etcdctl_starts_after_two_round_trips() -> None:
    account = SimulatedCluster(create_stack(3)).account
    account.lambda_.functions["etcd-etcd-inside"] = lambda _: {"answer": None}

    assert len(list_round_trips_of_command(account, "etcdctl get a")) == 2


@pytest.mark.parametrize(
    ("line", "limit"),
    [("resize 5", 12), ("resize 1", 11), ("replace --all", 14), ("upgrade 3.7.4", 14), ("deploy", 22)],
)
def test_preview_overlaps_its_checks(line: str, limit: int) -> None:
    account = SimulatedCluster(create_stack(3)).account

    round_trips = list_round_trips_of_command(account, f"{line} --dry-run")

    assert len(round_trips) <= limit, round_trips


def test_denial_of_a_read_that_was_not_needed_is_not_reported() -> None:
    account = FakeAccount()
    account.cloudformation.add_stack("etcd", template=UNRELATED_TEMPLATE)
    account.responses["get_template"] = ACCESS_DENIED

    terminal = account.run("etcd-resize resize 5")

    assert "is not an etcd cluster" in terminal.output
    assert "GetTemplate" not in terminal.output


def test_missing_stack_is_reported_before_the_errors_of_the_other_reads() -> None:
    account = FakeAccount()
    account.responses = dict.fromkeys(
        ("describe_stack_events", "get_template", "get_template_summary"), ACCESS_DENIED
    )

    terminal = account.run("etcd-resize resize 5")

    assert "there is no stack etcd" in terminal.output
    assert "permission" not in terminal.output


def test_template_is_read_again_if_the_stack_has_begun_to_change() -> None:
    account = create_account("etcd")
    (stack,) = account.cloudformation.stacks.values()

    def start_update(operation: str, _request: Document) -> None:
        if operation == "describe_stacks":
            stack.template = UNRELATED_TEMPLATE
            stack.set_status("UPDATE_IN_PROGRESS")

    account.before_call = start_update

    assert "is not an etcd cluster" in account.run("etcd-resize resize 5").error


def test_outdated_description_does_not_get_the_template_of_a_new_stack_of_its_name() -> None:
    account = FakeAccount()
    old = account.cloudformation.add_stack("etcd", template=UNRELATED_TEMPLATE)
    outdated = {"Stacks": [old.describe()]}
    old.delete()
    new = add_cluster(account)
    new.set_status("CREATE_IN_PROGRESS", "CREATE_COMPLETE")
    account.responses["describe_stacks"] = lambda _: account.responses.clear() or outdated

    with account.replace_edges():
        stack = stacks.get_project_stack(account.connect(), "etcd")

    assert (stack.id, stack.kind) == (new.id, StackKind.PROJECT)


def test_read_runs_beside_its_caller() -> None:
    is_released = Event()
    get_result = start_read(is_released.wait, timeout=60)

    is_released.set()

    assert get_result()


@pytest.mark.ci
def test_exit_lets_an_unneeded_read_end_but_does_not_wait_for_a_hanging_one() -> None:
    script = """
import atexit, threading
from etcd_resize_cli.cloud.session.background import start_read
is_exiting = threading.Event()
atexit.register(is_exiting.set)
start_read(lambda: is_exiting.wait() and print("ended"))
start_read(threading.Event().wait)
"""
    root = release_files.CHECKOUT_DIR
    environment = {"PYTHONPATH": f"{root}:{root / 'functions'}"}

    output = subprocess.check_output([sys.executable, "-c", script], env=environment, text=True, timeout=60)

    assert output == "ended\n"


def test_failing_source_of_credentials_is_asked_only_once(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    attempts = tmp_path / "attempts"
    config = tmp_path / "config"
    config.write_text(f"[profile mfa]\ncredential_process = sh -c 'echo asked >> {attempts}; exit 1'\n")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(config))

    with pytest.raises(CredentialRetrievalError):
        stacks.get_project_stack(Account("eu-west-1", "mfa"), "etcd")

    assert attempts.read_text() == "asked\n"
