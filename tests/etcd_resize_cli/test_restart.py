"""After a restart, an instance runs and is protected, even if a step failed."""

from __future__ import annotations

from argparse import Namespace
from typing import Any, cast

import pytest
from botocore.exceptions import ClientError

from etcd_resize_cli import commands
from etcd_resize_cli.cloud.account import Account
from etcd_resize_cli.diagnosis import members
from etcd_resize_cli.problem import Failed


class Ec2:
    """A fake EC2 with one protected instance. ``refuses``: the error codes for the first calls of an operation."""

    def __init__(self, **refuses: list[str]) -> None:
        self.protected, self.state = True, "running"
        self.user_data = b"old"
        self._refuses = refuses

    def client(self, _: str) -> Ec2:
        return self

    def _may_refuse(self, operation: str) -> None:
        if codes := self._refuses.get(operation):
            raise ClientError({"Error": {"Code": codes.pop(0), "Message": "not now"}}, operation)

    def describe_instance_attribute(self, **_: object) -> dict[str, Any]:
        return {"DisableApiStop": {"Value": self.protected}}

    def modify_instance_attribute(self, **attributes: Any) -> None:
        if "DisableApiStop" in attributes:
            self.protected = attributes["DisableApiStop"]["Value"]
        else:
            assert self.state == "stopped", "EC2 takes it only then"
            self.user_data = attributes["UserData"]["Value"]

    def stop_instances(self, **_: object) -> None:
        self._may_refuse("stop")
        assert not self.protected
        self.state = "stopped"

    def start_instances(self, **_: object) -> None:
        self._may_refuse("start")
        self.state = "running"

    def get_waiter(self, _: str) -> Ec2:
        return self

    def wait(self, **_: object) -> None:
        self._may_refuse("wait")


@pytest.fixture(autouse=True)
def _at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("etcd_resize_cli.diagnosis.members.time.sleep", lambda _: None)


def test_it_is_protected_again_and_may_get_other_user_data() -> None:
    ec2 = Ec2(stop=["OperationNotPermitted"], start=["IncorrectInstanceState"])
    members.restart(cast("Account", ec2), "i-1", b"new")
    assert (ec2.state, ec2.protected, ec2.user_data) == ("running", True, b"new")


@pytest.mark.parametrize("refuses", [{"stop": ["Unauthorized"]}, {"wait": ["Unauthorized"]}])
def test_also_if_it_fails(refuses: dict[str, list[str]]) -> None:
    ec2 = Ec2(**refuses)
    with pytest.raises(ClientError):
        members.restart(cast("Account", ec2), "i-1")
    assert (ec2.state, ec2.protected) == ("running", True)


def test_members_of_which_nobody_knows_how_they_are_do_not_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    health = {"state": "degraded", "members": [], "problems": ["etcd does not accept the user resizer"]}
    monkeypatch.setattr(commands, "existing", lambda *_: None)
    monkeypatch.setattr(commands.members, "instance_of", lambda *_: "i-1")
    monkeypatch.setattr(commands, "health_report", lambda *_: health)
    with pytest.raises(Failed, match="does not accept the user resizer"):
        commands.restart(
            cast("Account", None), "etcd", Namespace(user_data=None, members=["etcd-1", "etcd-2"])
        )
