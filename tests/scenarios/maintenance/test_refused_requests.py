"""Test which errors of the maintenance function fire its alarm, which counts every raised error."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from etcd_resize.engine.stack import ManagedStack
from etcd_resize.errors import EtcdResizeError, Forbidden, Refused, Retryable, Unavailable
from etcd_resize.handlers.maintenance import run_maintenance_action
from tests.support.fakes.stacks.stack import FakeStack

USER_ACTIONS = [
    "list-users",
    "add-user",
    "add-user-with-prefixes",
    "change-user",
    "remove-user",
    "enable-auth",
    "disable-auth",
]


def run_failing_action(action: str, error: EtcdResizeError, monkeypatch: pytest.MonkeyPatch) -> object:
    world = FakeStack()
    world.create_cluster(1)
    monkeypatch.setattr(ManagedStack, "connect", Mock(side_effect=error))

    event = {"action": action, "user": "orders", "password": "secret"}
    return run_maintenance_action(world.stack(), event, world.budget)


@pytest.mark.parametrize("action", [*USER_ACTIONS, "survey-old-members"])
@pytest.mark.parametrize("error", [Refused("the reason", ""), Retryable("the reason")])
def test_refused_request_of_an_operator_fires_no_alarm(
    action: str, error: EtcdResizeError, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run_failing_action(action, error, monkeypatch) == {"Refused": "the reason"}


@pytest.mark.parametrize(
    ("action", "error"),
    [
        ("upkeep", Refused("the reason", "")),
        ("snapshot", Refused("the reason", "")),
        ("defragment", Refused("the reason", "")),
        ("add-user", Forbidden("the reason", "")),
        ("enable-auth", Forbidden("the reason", "").with_context("cannot log in")),
        ("list-users", Unavailable("the reason", "")),
    ],
)
def test_failed_job_or_failed_call_to_aws_fires_the_alarm(
    action: str, error: EtcdResizeError, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(EtcdResizeError, match="the reason"):
        run_failing_action(action, error, monkeypatch)
