"""Test that an instance is running and protected after a restart, even if a step has failed."""

from __future__ import annotations

from pathlib import Path
from typing import Any, cast

import pytest
from botocore.exceptions import ClientError, WaiterError

from etcd_resize_cli.cloud import instance_power, power_failures
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.errors import CommandError


class FakeInstancePowerClient:
    """A fake EC2 client with one protected instance.

    ``refuses`` maps an operation to the error codes with which its first calls fail.
    """

    def __init__(self, **refuses: list[str]) -> None:
        self.protected, self.state = True, "running"
        self.has_termination_protection = True
        self.user_data = b"old"
        self._pending_errors = refuses

    def client(self, _: str) -> FakeInstancePowerClient:
        return self

    def _raise_pending_error(self, operation: str) -> None:
        if codes := self._pending_errors.get(operation):
            code = codes.pop(0)
            status = 500 if code in {"InternalError", "InsufficientInstanceCapacity"} else 400
            response: Any = {"Error": {"Code": code}, "ResponseMetadata": {"HTTPStatusCode": status}}
            raise ClientError(response, operation)

    def describe_instance_attribute(self, **_: object) -> dict[str, Any]:
        return {
            "DisableApiStop": {"Value": self.protected},
            "DisableApiTermination": {"Value": self.has_termination_protection},
        }

    def modify_instance_attribute(self, **attributes: Any) -> None:
        self._raise_pending_error("modify")
        if "DisableApiStop" in attributes:
            self.protected = attributes["DisableApiStop"]["Value"]
        else:
            assert self.state == "stopped", "EC2 takes it only then"
            self.user_data = attributes["UserData"]["Value"]

    def stop_instances(self, **_: object) -> None:
        self._raise_pending_error("stop")
        assert not self.protected
        self.state = "stopped"

    def start_instances(self, **_: object) -> None:
        self._raise_pending_error("start")
        self.state = "running"

    def get_waiter(self, _: str) -> FakeInstancePowerClient:
        return self

    def wait(self, **_: object) -> None:
        self._raise_pending_error("wait")


@pytest.fixture(autouse=True)
def _at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcd_resize_cli.cloud.instance_power.time.sleep", lambda _: None)


def test_restart_replaces_user_data_and_restores_protection() -> None:
    ec2 = FakeInstancePowerClient(stop=["OperationNotPermitted"], start=["IncorrectInstanceState"])
    instance_power.stop_and_start_instance(cast("Account", ec2), "i-1", b"new")
    assert (ec2.state, ec2.protected, ec2.user_data) == ("running", True, b"new")


@pytest.mark.parametrize("refuses", [{"stop": ["Unauthorized"]}, {"wait": ["Unauthorized"]}])
def test_failed_restart_leaves_instance_running_and_protected(refuses: dict[str, list[str]]) -> None:
    ec2 = FakeInstancePowerClient(**refuses)
    with pytest.raises(ClientError):
        instance_power.stop_and_start_instance(cast("Account", ec2), "i-1")
    assert (ec2.state, ec2.protected) == ("running", True)


def test_restart_restores_the_protection_that_an_interrupted_restart_left_off() -> None:
    ec2 = FakeInstancePowerClient()
    ec2.protected, ec2.state = False, "stopped"
    instance_power.stop_and_start_instance(cast("Account", ec2), "i-1")
    assert (ec2.state, ec2.protected) == ("running", True)


def test_restart_does_not_protect_an_instance_that_the_stack_has_not_protected() -> None:
    ec2 = FakeInstancePowerClient()
    ec2.protected = ec2.has_termination_protection = False
    instance_power.stop_and_start_instance(cast("Account", ec2), "i-1")
    assert (ec2.state, ec2.protected) == ("running", False)


def test_an_instance_that_hangs_while_stopping_is_reported_and_remembered(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def time_out(**_: object) -> None:
        raise WaiterError("InstanceStopped", "Max attempts exceeded", {})

    ec2 = FakeInstancePowerClient()
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(ec2, "wait", time_out)
    with pytest.raises(CommandError, match="availability zone may have failed"):
        instance_power.stop_and_start_instance(cast("Account", ec2), "i-1")
    assert power_failures.read("i-1")


@pytest.mark.parametrize(
    ("operation", "code", "action", "state"),
    [
        ("modify", "InternalError", "stop", "running"),
        ("stop", "InternalError", "stop", "running"),
        ("wait", "InternalError", "stop", "running"),
        ("start", "InsufficientInstanceCapacity", "start", "stopped"),
    ],
)
def test_a_restart_that_ec2_cannot_perform_points_to_status_and_leaves_it_the_evidence(
    operation: str, code: str, action: str, state: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    ec2 = FakeInstancePowerClient(**{operation: [code]})
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    with pytest.raises(CommandError, match=rf"\({code}\).*run etcd-resize status"):
        instance_power.stop_and_start_instance(cast("Account", ec2), "i-1")
    failure = power_failures.read("i-1")
    assert failure
    assert (failure.action, failure.code, ec2.state, ec2.protected) == (action, code, state, True)
