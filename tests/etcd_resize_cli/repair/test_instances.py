"""Test that a recovery learns of each instance that may still run. The simulated stacks replace this code."""

from __future__ import annotations

import io

import pytest
from botocore.exceptions import ClientError
from rich.console import Console

from etcd_resize.model.aws.instances import MemberInstance
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.repair import instances
from etcd_resize_cli.repair.instances import InstanceControl
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import build_error
from tests.support.account.services.ec2 import InstanceRecord

WORKING = MemberInstance("etcd-1", "10.0.0.1", "i-working", "running")
HANGING = MemberInstance("etcd-2", "10.0.0.2", "i-hanging", "running")


@pytest.fixture
def control(account: FakeAccount) -> InstanceControl:
    """Return the control of two instances, of which ``HANGING`` never reaches the state ``stopped``."""
    hanging = InstanceRecord(details={"State": {"Name": "stopping"}})
    account.ec2.instances = {WORKING.id: InstanceRecord(), HANGING.id: hanging}
    stack = Stack("etcd", "arn", "UPDATE_COMPLETE", {}, {})
    return InstanceControl(account.connect(), stack, Console(file=io.StringIO()))


def test_instance_that_does_not_stop_in_time_is_reported(
    account: FakeAccount, control: InstanceControl
) -> None:
    assert control.stop([WORKING, HANGING]) == [HANGING]
    assert len(account.list_requests("stop_instances")) == 2


def test_only_an_instance_that_has_stopped_is_started_again(
    account: FakeAccount, control: InstanceControl
) -> None:
    assert control.restart([WORKING, HANGING]) == [HANGING]
    assert account.list_requests("start_instances") == [{"InstanceIds": [WORKING.id]}]


def test_denied_stop_is_not_mistaken_for_a_failed_zone(
    account: FakeAccount, control: InstanceControl
) -> None:
    account.responses["stop_instances"] = build_error("UnauthorizedOperation")
    with pytest.raises(ClientError, match="UnauthorizedOperation"):
        control.stop([WORKING])


def test_instance_that_is_still_shutting_down_after_the_wait_is_reported(
    control: InstanceControl, monkeypatch: pytest.MonkeyPatch
) -> None:
    terminating = [WORKING, HANGING]
    monkeypatch.setattr(instances.members, "list_terminating_instances", lambda *_: [*terminating])
    monkeypatch.setattr(instances, "poll_until", lambda *_: terminating.remove(WORKING))
    assert control.wait_for_terminations() == [HANGING]


def test_recovery_waits_for_an_instance_that_is_shutting_down(
    account: FakeAccount, control: InstanceControl, monkeypatch: pytest.MonkeyPatch
) -> None:
    terminated_at = account.clock.now + 20
    monkeypatch.setattr(
        instances.members,
        "list_terminating_instances",
        lambda *_: [WORKING] * (account.clock.now < terminated_at),
    )
    assert control.wait_for_terminations() == []
