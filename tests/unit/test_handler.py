"""Which events get an answer, and which ones Lambda must run again. The tests use the real crhelper."""

from __future__ import annotations

import threading
from dataclasses import dataclass, field
from typing import Any

import pytest

from etcd_resize import provider
from etcd_resize.cloudformation.request import CLUSTER, MEMBER, SETTINGS
from etcd_resize.errors import Refused, Unfinished
from etcd_resize.model.membership import Identity
from tests.support import events
from tests.support.events import FUNCTION, cluster_properties, event, member_properties
from tests.support.fake_stack import FakeStack

IDENTITY = Identity("etcd", "etcd-2", "10.0.0.77")


@dataclass
class Lambda:
    """Runs the handler, and collects the answers to CloudFormation. ``deaf``: no answer can be delivered."""

    world: FakeStack
    answers: list[dict[str, Any]] = field(default_factory=list)
    deaf: bool = False
    remaining: float = 900.0
    aws_request_id = "request"
    invoked_function_arn = FUNCTION

    def get_remaining_time_in_millis(self) -> int:
        return int(self.remaining * 1000)

    def send(self, _: str, answer: dict[str, Any], __: object) -> bool:
        if not self.deaf:
            self.answers.append(answer)
        return not self.deaf

    def run(self, sent: dict[str, Any]) -> None:
        provider.handler(sent, self)


@pytest.fixture
def aws(monkeypatch: pytest.MonkeyPatch) -> Lambda:
    running = Lambda(FakeStack())
    monkeypatch.setenv("ANSWERS_ON_LOOPBACK", "1")
    monkeypatch.setattr("etcd_resize.cloudformation.response.send", running.send)
    monkeypatch.setattr(provider, "real_services", running.world.services)
    return running


def listed(members: list[str], action: str = "Update") -> dict[str, Any]:
    return event(action, CLUSTER, cluster_properties(members), physical_id="etcd/cluster")


def test_response_has_attributes_and_stable_physical_id(aws: Lambda) -> None:
    aws.run(event("Create", SETTINGS, events.SETTINGS))
    (answer,) = aws.answers
    assert (answer["Status"], answer["PhysicalResourceId"]) == ("SUCCESS", events.PREFIX)
    assert {"Digest", "Domain"} <= set(answer["Data"])


def test_refusal_response_has_reason_and_physical_id(aws: Lambda) -> None:
    aws.run(event("Create", MEMBER, member_properties(IDENTITY, Address="x")))
    aws.run(event("Create", MEMBER, member_properties(IDENTITY, Settings="other/stacks/other")))
    assert [answer["Status"] for answer in aws.answers] == ["FAILED", "FAILED"]
    assert "Address 'x' must be an IPv4 address" in aws.answers[0]["Reason"]
    assert "the bucket has no other/stacks/other/settings.json" in aws.answers[1]["Reason"]
    assert aws.answers[1]["PhysicalResourceId"] == str(IDENTITY)


def test_overtaken_event_sends_no_response_and_is_not_retried(aws: Lambda) -> None:
    members = aws.world.grown(1)
    cancelled = listed([*members, aws.world.launch("etcd-2")])
    aws.world.after("add http://10.0.0.3:2380", lambda: aws.world.send(members, "back"))
    aws.run(cancelled)
    assert aws.answers == []
    aws.run(cancelled)
    assert aws.answers == []
    assert aws.world.names() == ["etcd-1"]


def test_unfinished_event_responds_only_after_last_attempt(
    aws: Lambda,
) -> None:
    members = aws.world.grown(1)
    aws.world.boot_seconds = 2000
    sent = listed([*members, aws.world.launch("etcd-2")])
    aws.world.settings["TimeoutSeconds"] = "840"
    aws.world.set()
    aws.remaining = 300
    for _ in range(2):
        with pytest.raises(Unfinished):
            aws.run(sent)
        assert aws.answers == []
    aws.run(sent)
    (answer,) = aws.answers
    assert answer["Status"] == "FAILED"
    assert "etcd-2 is still installing etcd" in answer["Reason"]


def test_next_attempt_resumes_unfinished_event(aws: Lambda) -> None:
    members = aws.world.grown(1)
    aws.world.boot_seconds = 60
    sent = listed([*members, aws.world.launch("etcd-2")])
    aws.remaining = 45
    with pytest.raises(Unfinished):
        aws.run(sent)
    aws.remaining = 900
    aws.run(sent)
    assert [answer["Status"] for answer in aws.answers] == ["SUCCESS"]
    assert aws.world.names() == ["etcd-1", "etcd-2"]


def test_undelivered_response_is_sent_by_next_attempt(aws: Lambda) -> None:
    members = aws.world.grown(1)
    sent = listed([*members, aws.world.launch("etcd-2")])
    aws.deaf = True
    with pytest.raises(Unfinished, match="CloudFormation did not get the answer"):
        aws.run(sent)
    assert aws.world.names() == ["etcd-1", "etcd-2"]
    aws.deaf = False
    aws.run(sent)
    assert [answer["Status"] for answer in aws.answers] == ["SUCCESS"]


@pytest.mark.parametrize(("resource", "statuses"), [(MEMBER, ["FAILED"]), (CLUSTER, [])])
def test_lambda_timeout_sends_response_unless_event_is_retried(
    aws: Lambda, monkeypatch: pytest.MonkeyPatch, resource: str, statuses: list[str]
) -> None:
    """crhelper answers half a second before the end, while the event still runs."""
    ended = threading.Event()

    def hangs(*_: object) -> dict[str, str]:
        while any(isinstance(thread, threading.Timer) for thread in threading.enumerate()):
            ended.wait(0.01)
        answered.append([answer["Status"] for answer in aws.answers])
        return {}

    answered: list[list[str]] = []
    monkeypatch.setattr("etcd_resize.provider.dispatch", hangs)
    aws.remaining = 0.6
    properties = (
        member_properties(IDENTITY) if resource == MEMBER else cluster_properties(["etcd-1@10.0.0.2/i-1"])
    )
    aws.run(event("Create", resource, properties))
    assert answered == [statuses]


def test_unexpected_error_response_has_no_details(aws: Lambda, monkeypatch: pytest.MonkeyPatch) -> None:
    def breaks(*_: object) -> dict[str, str]:
        raise KeyError("password")

    monkeypatch.setattr("etcd_resize.provider.dispatch", breaks)
    aws.run(event("Create", MEMBER, member_properties(IDENTITY)))
    assert aws.answers[0]["Reason"].endswith(
        "the function has a bug (KeyError): please report this with the output of etcd-resize logs"
    )
    assert "password" not in str(aws.answers)


def test_long_reason_reaches_cloudformation_with_its_beginning_and_its_remedy(
    aws: Lambda, monkeypatch: pytest.MonkeyPatch
) -> None:
    refusal = Refused("etcd-2 " + "is late, " * 50, "start it again, " * 10)

    def refuses(*_: object) -> dict[str, str]:
        raise refusal

    monkeypatch.setattr("etcd_resize.provider.dispatch", refuses)
    aws.run(event("Create", MEMBER, member_properties(IDENTITY)))
    assert len(str(refusal)) > 256, "crhelper would cut it"
    assert aws.answers[0]["Reason"] == str(refusal)
