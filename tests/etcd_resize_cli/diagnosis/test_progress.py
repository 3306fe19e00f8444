"""Test that ``status`` shows the current step of an update that any tool has started."""

from __future__ import annotations

import json
import logging
import re
from typing import Any

import pytest

from etcd_resize_cli.diagnosis.progress import CurrentStep, find_logged_step
from tests.support.account.clusters import add_cluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED
from tests.support.account.services.logs import PROVIDER_LOG_GROUP
from tests.support.account.services.stacks import ResourceRecord
from tests.support.fakes.stacks.stack import FakeStack

PLAN = "plan: 3 → 5 members (etcd-4, etcd-5): "


def build_log(*lines: tuple[float, str]) -> list[dict[str, Any]]:
    prefix = f"[INFO]\t2026-12-30T04:00:00.000Z\t{'0' * 36}\t"
    return [{"timestamp": seconds * 1000, "message": f"{prefix}{text}\n"} for seconds, text in lines]


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ([], None),
        ([(0, f"{PLAN}promote etcd-4 (1b784f72fe68c507)"), (5, f"{PLAN}done")], None),
        ([(70, f"{PLAN}snapshot from etcd-1; remove etcd-3")], CurrentStep("snapshot from etcd-1", "", 30)),
        (
            [(0, f"{PLAN}promote etcd-4 (1b784f72fe68c507)"), (90, "waiting: it is not in sync")],
            CurrentStep("promote etcd-4", "it is not in sync", 100),
        ),
        (
            [(10, f"{PLAN}wait: etcd-4 lacks 900 entries"), (90, f"{PLAN}wait: etcd-4 lacks 20 entries")],
            CurrentStep("wait", "etcd-4 lacks 20 entries", 90),
        ),
        (
            [(10, f"{PLAN}wait: etcd-4 is booting"), (90, f"{PLAN}wait: etcd-5 is booting")],
            CurrentStep("wait", "etcd-5 is booting", 10),
        ),
        (
            [(40, "waiting: no endpoint answers"), (50, "waiting: no endpoint answers")],
            CurrentStep("wait", "no endpoint answers", 60),
        ),
    ],
)
def test_the_step_is_timed_from_its_first_line(
    lines: list[tuple[float, str]], expected: CurrentStep | None
) -> None:
    assert find_logged_step(build_log(*lines), 100) == expected


def test_the_functions_real_log_is_understood(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    FakeStack().create_cluster(2)
    log = build_log(*enumerate(caplog.messages))
    steps = [find_logged_step(log[:count], len(log)) for count in range(len(log) + 1)]
    shown = {(step.step, step.waiting_for) for step in steps if step}
    assert {("wait", "etcd-1 is still installing etcd"), ("promote etcd-2", "")} <= shown
    assert steps[-1] is None


def start_update(*changes: tuple[str, str]) -> FakeAccount:
    """Return an account whose stack is being updated. Its resources have had these statuses, the oldest first."""
    account = FakeAccount()
    stack = add_cluster(account)
    stack.add_event("Old", ResourceRecord("Custom::EtcdOld", "Old", "DELETE_IN_PROGRESS"))
    stack.set_status("UPDATE_IN_PROGRESS")
    for name, status in changes:
        stack.add_event(name, ResourceRecord(f"Custom::Etcd{name}", name, status))
    line = (account.clock.now + 1, f"{PLAN}wait: etcd-4 is still installing etcd")
    account.logs.events[PROVIDER_LOG_GROUP] = build_log(line)
    account.clock.sleep(23)
    return account


def test_text_and_json_show_the_step(capsys: pytest.CaptureFixture[str]) -> None:
    account = start_update(("Cluster", "UPDATE_IN_PROGRESS"))
    account.run_command("status")
    assert re.search(
        r"\nCurrent step: waiting for \d+ s: etcd-4 is still installing etcd\n", capsys.readouterr().out
    )
    account.run_command("status", "--json")
    step = json.loads(capsys.readouterr().out)["current_step"]
    assert step.pop("seconds") >= 22
    assert step == {"step": "wait", "waiting_for": "etcd-4 is still installing etcd"}


def test_the_log_is_history_once_the_function_has_responded(capsys: pytest.CaptureFixture[str]) -> None:
    changes = (
        ("Cluster", "UPDATE_IN_PROGRESS"),
        ("Cluster", "UPDATE_FAILED"),
        ("Member4", "DELETE_IN_PROGRESS"),
    )
    start_update(*changes).run_command("status")
    assert " s: CloudFormation is deleting etcd-4\n" in capsys.readouterr().out


def test_without_permission_for_the_log_there_is_no_step(capsys: pytest.CaptureFixture[str]) -> None:
    def deny_log(operation: str, _: object) -> None:
        if operation == "filter_log_events":
            raise ACCESS_DENIED

    account = start_update(("Member4", "CREATE_IN_PROGRESS"))
    account.before_call = deny_log
    assert account.run_command("status") == 0
    printed = capsys.readouterr()
    assert ("UPDATE_IN_PROGRESS.\n\n" in printed.out, printed.err) == (True, "")


def test_wait_prints_each_step_once(capsys: pytest.CaptureFixture[str]) -> None:
    assert start_update(("Cluster", "UPDATE_IN_PROGRESS")).run_command("status", "--wait", "20") == 1
    assert capsys.readouterr().err.count("etcd-4 is still installing etcd") == 1


def test_wait_without_a_number_prints_the_steps_between_two_polls_and_after_the_last_one(
    capsys: pytest.CaptureFixture[str],
) -> None:
    steps = ["add etcd-4 as a learner", "promote etcd-4", "add etcd-5 as a learner", "promote etcd-5"]
    account, pending = start_update(), iter([steps[:2], steps[2:]])
    log = account.logs.events[PROVIDER_LOG_GROUP] = []

    def take_two_steps() -> None:
        log.extend(build_log(*((account.clock.now, PLAN + step) for step in next(pending))))
        if len(log) == len(steps):
            account.cloudformation.find_stack("etcd").set_status("UPDATE_COMPLETE")

    account.clock.ticks.append(take_two_steps)
    assert account.run_command("status", "--wait") == 0
    assert re.findall(r"^  [0-9:]{8}  (.*)", capsys.readouterr().err, re.MULTILINE) == steps
