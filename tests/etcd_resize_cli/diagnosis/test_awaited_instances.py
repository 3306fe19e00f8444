"""Test what ``status`` says about the instance for which a creation or an update is waiting."""

from __future__ import annotations

import logging
import re

import pytest

from etcd_resize.model.aws.instances import PROVIDER_TAG
from etcd_resize.model.plan import PLAN_LOG_PREFIX, UNREADY_LOG_PREFIX, WAIT_LOG_PREFIX
from etcd_resize_cli.diagnosis.progress import find_logged_step
from tests.support.account.clusters import add_cluster
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import ACCESS_DENIED
from tests.support.account.services.ec2 import InstanceRecord
from tests.support.account.services.logs import PROVIDER_LOG_GROUP
from tests.support.account.services.stacks import STACK_TYPE, ResourceRecord
from tests.support.fakes.stacks.stack import FakeStack

SILENT = "etcd-1 does not answer yet"


def start_waiting(
    state: str, status: str = "UPDATE_IN_PROGRESS", reason: str = SILENT, *, is_new: bool = True
) -> FakeAccount:
    """Return an account whose stack waits for ``i-new``. The member's old instance, ``i-1``, is still running."""
    account = FakeAccount()
    stack = add_cluster(account)
    stack.parameters["TimeoutSeconds"] = "300"
    stack.set_status(status)
    if status == "CREATE_IN_PROGRESS":
        stack.outputs.clear()
    account.clock.sleep(5)

    member_stack = account.cloudformation.add_stack(
        stack.id.replace("/etcd/", "/etcd-Member1-ABCDEF/"),
        resources={"Instance": ResourceRecord("AWS::EC2::Instance", "i-new")},
    )
    stack.resources["Member1"] = ResourceRecord(STACK_TYPE, member_stack.id)
    account.ec2.instances["i-new"] = InstanceRecord(
        "10.0.0.2",
        stack_id=member_stack.id,
        state=state,
        started_at=account.clock.time() if is_new else 0.0,
        tags={PROVIDER_TAG: "etcd"},
    )

    stack.add_event("Cluster", ResourceRecord("Custom::EtcdCluster", "Cluster", status))
    lines = [f"{PLAN_LOG_PREFIX}1 → 1 members (etcd-1): wait: {reason}"]
    if reason == SILENT:
        lines.append(f'{UNREADY_LOG_PREFIX}["etcd-1"]')
    account.logs.events[PROVIDER_LOG_GROUP] = [
        {"timestamp": (account.clock.now + 1) * 1000, "message": line} for line in lines
    ]
    account.clock.sleep(20)
    return account


@pytest.mark.parametrize("state", ["pending", "running", "stopped", "terminated"])
@pytest.mark.parametrize(
    ("status", "operation"), [("CREATE_IN_PROGRESS", "creation"), ("UPDATE_IN_PROGRESS", "update")]
)
def test_status_gives_the_state_the_limit_and_the_outcome(state: str, status: str, operation: str) -> None:
    output = start_waiting(state, status).run("etcd-resize status").stdout

    assert re.findall(r"The instance of etcd-1 \((\S+)\) is (\w+)", output) == [("i-new", state)]
    assert (
        f"within 300 s (TimeoutSeconds), the {operation} fails. CloudFormation then rolls it back" in output
    )
    assert ("start-instances" in output) == (state == "stopped")
    assert ("cancel-update-stack" in output) == (operation == "update" and state in {"stopped", "terminated"})


def test_printed_commands_start_the_instance_and_roll_the_update_back() -> None:
    account = start_waiting("stopped")
    start, cancel = re.findall(r"run (aws .*)", account.run("etcd-resize status").stdout)

    assert start == "aws ec2 start-instances --instance-ids i-new"
    account.run(cancel)
    assert account.cloudformation.find_stack("etcd").status == "UPDATE_ROLLBACK_COMPLETE"


def test_instance_that_was_stopped_before_the_update_is_not_started() -> None:
    output = start_waiting("stopped", is_new=False).run("etcd-resize status").stdout
    assert ("(i-new) is stopped" in output, "start-instances" in output) == (True, False)


@pytest.mark.parametrize("state", ["running", "stopped"])
def test_other_wait_names_only_an_instance_that_is_down(state: str) -> None:
    output = start_waiting(state, reason="etcd-1 lacks 900 entries").run("etcd-resize status").stdout
    assert (f"(i-new) is {state}" in output, "another step times out" in output) == (state == "stopped",) * 2


def test_wait_prints_each_state_once() -> None:
    account = start_waiting("running")
    account.clock.ticks.append(lambda: account.ec2.instances["i-new"].set_state("stopped"))
    progress = account.run("etcd-resize status --wait 20").stderr
    assert re.findall(r"\(i-new\) is (\w+)", progress) == ["running", "stopped"]


def test_unknown_instance_gets_no_state() -> None:
    account = start_waiting("stopped", "CREATE_IN_PROGRESS")
    account.responses["describe_instances"] = ACCESS_DENIED
    output = account.run("etcd-resize status").stdout
    assert (SILENT in output, "The instance of" in output) == (True, False)


def test_the_functions_real_log_names_the_awaited_members(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    world = FakeStack()
    world.resize(1)
    world.resize(3)

    log = [{"timestamp": 0, "message": message} for message in caplog.messages]
    steps = filter(None, (find_logged_step(log[:count], 0) for count in range(len(log) + 1)))
    awaited = {(step.waiting_for, step.unready_members) for step in steps if step.unready_members}

    assert ("etcd-1 is still installing etcd", ("etcd-1",)) in awaited
    assert (
        "etcd-2 is still installing etcd; etcd-3 is still installing etcd",
        ("etcd-2", "etcd-3"),
    ) in awaited
    assert all(reason.startswith(names[0]) for reason, names in awaited)


@pytest.mark.parametrize(
    "later_line", [f"{WAIT_LOG_PREFIX}no endpoint answers", f"{PLAN_LOG_PREFIX}grow: wait: no quorum"]
)
def test_another_wait_does_not_inherit_the_unready_members(later_line: str) -> None:
    lines = [f"{WAIT_LOG_PREFIX}{SILENT}", f'{UNREADY_LOG_PREFIX}["etcd-1"]', later_line]

    step = find_logged_step([{"timestamp": 0, "message": line} for line in lines], 0)

    assert step
    assert step.unready_members == ()
