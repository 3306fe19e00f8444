"""Test the upload of members' etcd logs, on request and before a replacement."""

from __future__ import annotations

import threading
from dataclasses import replace
from typing import Any

import pytest

from etcd_resize.engine.services import run_in_thread
from etcd_resize.errors import EtcdResizeError, Refused, Retryable
from etcd_resize.etcd.proxy_client import ProxyClient
from etcd_resize.handlers.maintenance import run_maintenance_action
from etcd_resize.maintenance import member_logs
from etcd_resize.model.identity import Identity
from etcd_resize.model.instance_status import READY, UNKNOWN, InstanceStatus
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


@pytest.mark.parametrize("folder", [log_keys.REQUESTED_LOG_FOLDER, log_keys.SAVED_LOG_FOLDER])
def test_logs_and_their_versions_expire(folder: str) -> None:
    rules = load_template()["Resources"]["Snapshots"]["Properties"]["LifecycleConfiguration"]["Rules"]
    (rule,) = (rule for rule in rules if rule["Prefix"] == f"{folder}/")
    assert rule["Status"] == "Enabled"
    assert rule["ExpirationInDays"] <= 14
    assert rule["NoncurrentVersionExpiration"] == {"NoncurrentDays": 1}
