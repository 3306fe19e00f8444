"""Test that an instance is running and protected after a restart, even if a step has failed."""

from __future__ import annotations

import pytest
from botocore.exceptions import ClientError, WaiterError

from etcd_resize_cli.cloud.ec2 import instance_power, power_failures
from etcd_resize_cli.errors import CommandError
from tests.support.account.fake_account import FakeAccount
from tests.support.account.services import build_error
from tests.support.account.services.ec2 import InstanceRecord

OPERATIONS = {
    "modify": "modify_instance_attribute",
    "stop": "stop_instances",
    "wait": "describe_instances",
    "start": "start_instances",
}


def add_instance(account: FakeAccount, **error_codes: str) -> InstanceRecord:
    """Add a protected instance. Each keyword names a step whose first call fails with that code."""
    for step, code in error_codes.items():
        status = 500 if code in {"InternalError", "InsufficientInstanceCapacity"} else 400
        account.fail_once(OPERATIONS[step], build_error(code, status=status))
    return account.ec2.instances.setdefault("i-1", InstanceRecord())


def test_restart_replaces_user_data_and_restores_protection(account: FakeAccount) -> None:
    instance = add_instance(account, stop="OperationNotPermitted", start="IncorrectInstanceState")
    instance_power.stop_and_start_instance(account.connect(), "i-1", b"new")
    assert (instance.state, instance.has_stop_protection, instance.user_data) == ("running", True, b"new")


@pytest.mark.parametrize(
    "refuses", [{"stop": "Unauthorized"}, {"wait": "Unauthorized"}, {"wait": "InternalError"}]
)
def test_failed_restart_leaves_instance_running_and_protected(
    account: FakeAccount, refuses: dict[str, str]
) -> None:
    instance = add_instance(account, **refuses)
    with pytest.raises(WaiterError if "wait" in refuses else ClientError):
        instance_power.stop_and_start_instance(account.connect(), "i-1")
    assert (instance.state, instance.has_stop_protection) == ("running", True)


def test_restart_restores_the_protection_that_an_interrupted_restart_left_off(account: FakeAccount) -> None:
    instance = add_instance(account)
    instance.has_stop_protection, instance.state = False, "stopped"
    instance_power.stop_and_start_instance(account.connect(), "i-1")
    assert (instance.state, instance.has_stop_protection) == ("running", True)


def test_restart_does_not_protect_an_instance_that_the_stack_has_not_protected(account: FakeAccount) -> None:
    instance = add_instance(account)
    instance.has_stop_protection = instance.is_protected = False
    instance_power.stop_and_start_instance(account.connect(), "i-1")
    assert (instance.state, instance.has_stop_protection) == ("running", False)


def test_an_instance_that_hangs_while_stopping_is_reported_and_remembered(account: FakeAccount) -> None:

    instance = add_instance(account)
    account.responses["stop_instances"] = lambda _: instance.set_state("stopping")
    with pytest.raises(CommandError, match="availability zone may have failed"):
        instance_power.stop_and_start_instance(account.connect(), "i-1")
    assert power_failures.read("i-1")


@pytest.mark.parametrize(
    ("operation", "code", "action", "state"),
    [
        ("modify", "InternalError", "stop", "running"),
        ("stop", "InternalError", "stop", "running"),
        ("start", "InsufficientInstanceCapacity", "start", "stopped"),
    ],
)
def test_a_restart_that_ec2_cannot_perform_points_to_status_and_leaves_it_the_evidence(
    account: FakeAccount, operation: str, code: str, action: str, state: str
) -> None:
    instance = add_instance(account, **{operation: code})
    with pytest.raises(CommandError, match=rf"\({code}\).*run etcd-resize status"):
        instance_power.stop_and_start_instance(account.connect(), "i-1")
    failure = power_failures.read("i-1")
    assert failure
    assert (failure.action, failure.code, instance.state, instance.has_stop_protection) == (
        action,
        code,
        state,
        True,
    )
