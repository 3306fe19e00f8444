"""Test the upload of members' logs, on request, before a replacement, and after a failed join."""

from __future__ import annotations

import threading
from dataclasses import replace
from typing import Any

import pytest

from etcd_resize.engine.services import run_in_thread
from etcd_resize.engine.stack import Lock
from etcd_resize.errors import EtcdResizeError, Overtaken, Refused, Retryable, Unfinished
from etcd_resize.etcd.proxy_client import ProxyClient
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.maintenance import member_logs
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import (
    FAILED,
    INSTALLING,
    READY,
    RUNNING_SCRIPTS_MESSAGE,
    UNKNOWN,
    InstanceStatus,
)
from etcd_resize.model.maintenance import log_keys
from etcd_resize_cli.release_files import load_template
from tests.support.fakes.stacks.stack import FakeStack


@pytest.fixture
def uploads(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, str, int]]:
    """Replace the upload by the agent, and return a list that records the member, URL and hours of each upload."""
    recorded: list[tuple[str, str, int]] = []

    def upload_log(_: ProxyClient, identity: Identity, url: str, hours: int, __: object) -> None:
        recorded.append((identity.name, url, hours))

    monkeypatch.setattr(ProxyClient, "upload_log", upload_log)
    return recorded


def create_cluster(size: int = 3) -> FakeStack:
    world = FakeStack()
    world.resize(size)
    return world


def request_log(world: FakeStack, status: InstanceStatus, **fields: object) -> dict[str, Any]:
    world.get_statuses = lambda identities: dict.fromkeys(identities, status)  # type: ignore[method-assign]
    event = {"action": "upload-log", "member": "etcd-2", "hours": 1.5, **fields}
    return run_maintenance_action(world.stack(), event, 60.0)


def test_log_is_uploaded_without_a_quorum(uploads: list[tuple[str, str, int]]) -> None:
    world = create_cluster()
    world.etcd.down = {member.id for member in world.etcd.members}
    (log,) = request_log(world, InstanceStatus(READY))["Logs"]
    assert log["Key"].startswith("_logs/requested/etcd/etcd-2/")
    assert uploads == [("etcd-2", world.bucket.presign_put(log["Key"]), 2)]


@pytest.mark.parametrize(
    ("status", "message"),
    [
        (InstanceStatus(), "does not answer, so its log cannot be read"),
        (InstanceStatus(UNKNOWN), "gives an answer that is not understood"),
    ],
)
def test_instance_that_cannot_upload_is_reported_without_an_error(
    status: InstanceStatus, message: str
) -> None:
    (log,) = request_log(create_cluster(), status)["Logs"]
    assert message in log["Error"]


def test_unknown_member_has_no_logs() -> None:
    response = request_log(create_cluster(2), InstanceStatus(), member="etcd-9")
    assert response == {"Members": ["etcd-1", "etcd-2"], "Logs": []}


@pytest.mark.parametrize("hours", [0, -1, float("nan"), float("inf"), "1", None])
def test_invalid_period_is_refused(hours: object) -> None:
    reason = request_log(create_cluster(1), InstanceStatus(), hours=hours)["Refused"]
    assert ("greater than 0" if isinstance(hours, int | float) else "hours must be a number") in reason


def test_only_the_log_of_an_unhealthy_member_is_saved(uploads: list[tuple[str, str, int]]) -> None:
    world = create_cluster()
    world.resize(3, Replace1="green")
    assert uploads == []
    world.kill(2)
    world.resize(3, Replace1="green", Replace2="green")
    ((name, url, _),) = uploads
    assert name == "etcd-2"
    assert url.startswith("https://bucket/_logs/saved/etcd/etcd-2/")


@pytest.mark.parametrize("error", [Retryable("no answer in time"), Refused("too old", "")])
def test_failed_upload_does_not_block_the_replacement(
    error: EtcdResizeError, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*_: object) -> None:
        raise error

    world = create_cluster()
    monkeypatch.setattr(ProxyClient, "upload_log", fail)
    world.kill(2)
    world.resize(3, Replace2="green")
    assert [world.etcd.is_serving(member) for member in world.etcd.members] == [True] * 3
    assert "cannot save the log of etcd-2" in caplog.text


def test_replacement_finishes_while_the_upload_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    world, started, released = create_cluster(), threading.Event(), threading.Event()

    def hang(*_: object) -> None:
        started.set()
        released.wait()

    create_services = world.create_services
    monkeypatch.setattr(
        world, "create_services", lambda: replace(create_services(), run_in_background=run_in_thread)
    )
    monkeypatch.setattr(ProxyClient, "upload_log", hang)
    monkeypatch.setattr(member_logs, "SAVE_GRACE_SECONDS", 0.0)
    world.kill(2)
    try:
        world.resize(3, Replace2="green")
        assert started.wait(10)
        assert [world.etcd.is_serving(member) for member in world.etcd.members] == [True] * 3
    finally:
        released.set()


HANGING = InstanceStatus(INSTALLING, last_message=RUNNING_SCRIPTS_MESSAGE, running_program="systemctl")


class StuckStack(FakeStack):
    """A stack in which the instance of etcd-2 always has the same status."""

    stuck_status = HANGING

    def _build_status(self, identity: Identity) -> InstanceStatus:
        return self.stuck_status if identity.name == "etcd-2" else super()._build_status(identity)


@pytest.mark.parametrize(
    "status", [HANGING, InstanceStatus(FAILED, last_message="404"), InstanceStatus(UNKNOWN)]
)
def test_log_of_a_new_instance_that_does_not_join_is_saved(
    uploads: list[tuple[str, str, int]], status: InstanceStatus
) -> None:
    world = StuckStack()
    world.resize(1)
    world.stuck_status = status

    assert world.deploy(2).reason

    ((_, url, _),) = uploads
    assert url.startswith("https://bucket/_logs/saved/etcd/etcd-2/")


def test_instance_that_ec2_does_not_confirm_gets_no_upload_url(
    uploads: list[tuple[str, str, int]], monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise Refused("this stack did not create that instance", remedy="")

    world = StuckStack()
    world.resize(1)
    world.stuck_status = HANGING
    monkeypatch.setattr(world.instances, "verify_member_instance", refuse)

    assert world.deploy(2).reason
    assert uploads == []


def test_logs_are_saved_when_a_creation_fails(uploads: list[tuple[str, str, int]]) -> None:
    with pytest.raises(Refused, match="systemctl"):
        StuckStack().create_cluster(2)
    assert [name for name, _, _ in uploads] == ["etcd-1", "etcd-2"]


def test_log_is_saved_after_a_cancellation_but_not_between_attempts(
    uploads: list[tuple[str, str, int]], monkeypatch: pytest.MonkeyPatch
) -> None:
    def lose_lock(_: object) -> None:
        raise Overtaken("a later event has taken over the lock")

    world = StuckStack()
    world.resize(1)
    members = [*world.member_entries, world.launch_member("etcd-2")]

    with pytest.raises(Unfinished):
        world.send_cluster_event(members, "growth", budget=60)
    assert uploads == []

    monkeypatch.setattr(Lock, "check_held", lose_lock)
    with pytest.raises(Overtaken):
        world.send_cluster_event(members, "growth")
    assert [name for name, _, _ in uploads] == ["etcd-2"]


@pytest.mark.parametrize("program", ["systemctl", ""])
def test_longer_timeout_is_advised_only_if_no_program_is_known_to_hang(program: str) -> None:
    world = StuckStack()
    world.resize(1)
    world.stuck_status = replace(HANGING, running_program=program)

    reason = world.deploy(2).reason

    assert "etcd-resize logs etcd-2 --saved" in reason
    assert ("systemctl" in reason, "TimeoutSeconds" in reason) == (bool(program), not program)


def test_failure_keeps_its_reason_while_the_upload_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    world, released = StuckStack(), threading.Event()
    world.resize(1)
    services = replace(world.create_services(), run_in_background=run_in_thread)
    monkeypatch.setattr(world, "create_services", lambda: services)
    monkeypatch.setattr(ProxyClient, "upload_log", lambda *_: released.wait())
    monkeypatch.setattr(member_logs, "FAILURE_GRACE_SECONDS", 0.0)

    try:
        assert "waits for the program systemctl" in world.deploy(2).reason
    finally:
        released.set()


@pytest.mark.parametrize("folder", [log_keys.REQUESTED_LOG_FOLDER, log_keys.SAVED_LOG_FOLDER])
def test_logs_and_their_versions_expire(folder: str) -> None:
    rules = load_template()["Resources"]["Snapshots"]["Properties"]["LifecycleConfiguration"]["Rules"]
    (rule,) = (rule for rule in rules if rule["Prefix"] == f"{folder}/")
    assert rule["Status"] == "Enabled"
    assert rule["ExpirationInDays"] <= 14
    assert rule["NoncurrentVersionExpiration"] == {"NoncurrentDays": 1}
