"""Fuzz the provider with invalid events. Each must get one short response with a reason, and change nothing.

The function does not respond to an event that does not come from a stack in its own account.
"""

from __future__ import annotations

import io
import json
import logging
import random
from collections.abc import Callable
from copy import deepcopy
from typing import Any

import pytest
from hypothesis import settings

from etcd_resize.cloudformation.properties import (
    CLUSTER_RESOURCE_TYPE,
    MEMBER_RESOURCE_TYPE,
    SETTINGS_RESOURCE_TYPE,
)
from etcd_resize.cloudformation.response import MAX_RESPONSE_BYTES
from etcd_resize.errors import InvalidRequest
from etcd_resize.model.identity import Identity
from tests.support.fakes.builders import events
from tests.support.fakes.builders.events import (
    FUNCTION_ARN,
    STACK_ID,
    build_cluster_properties,
    build_event,
    build_member_properties,
)
from tests.support.fakes.services.stack_history import FakeStackHistory
from tests.support.fakes.stacks.stack import FakeStack

EVENT_COUNT = 50 * settings().max_examples
SECRET = "X-Amz-Signature=0123456789abcdef"  # noqa: S105 — what must never be in a log

IDENTITY = Identity("etcd", "etcd-9", "10.0.0.9")
EXISTING_MEMBERS = ["etcd-1@10.0.0.2/i-00000000000000001", "etcd-2@10.0.0.3/i-00000000000000002"]
"""The members of the existing cluster."""
INVALID_VALUE_GENERATORS: list[Callable[[random.Random], Any]] = [
    lambda _: None,
    lambda _: True,
    lambda _: 3.5,
    lambda _: [],
    lambda _: {"Ref": {"deep": [{}] * 3}},
    lambda dice: "x" * dice.choice([1, 64, 5000, 100_000]),
    lambda _: "",
    lambda _: "\0",
    lambda _: "a\nExecStart=/bin/sh -c evil\n",
    lambda _: '"; rm -rf / #',
    lambda _: "$(reboot)`reboot`${PREFIX}%n%%",
    lambda _: "- !!python/object/apply:os.system [reboot]",
    lambda _: "\u202egnp.exe \U0001f4a5 é\ud800",
    lambda dice: "".join(chr(dice.randrange(1, 0xD7FF)) for _ in range(dice.randrange(1, 40))),
    lambda _: "../../../../etc/passwd",
    lambda _: "http://[::1]:99999/?a=b#c",
    lambda _: "-1",
    lambda _: "1e9",
    lambda _: "٣",
]


class FakeUnlimitedLambdaContext:
    """A Lambda context that always has 15 minutes left."""

    aws_request_id = "request"
    invoked_function_arn = FUNCTION_ARN

    def get_remaining_time_in_millis(self) -> int:
        return 900_000


def build_valid_event(rng: random.Random) -> dict[str, Any]:
    """Build a random event that CloudFormation could send."""
    resource, properties = rng.choice([
        (SETTINGS_RESOURCE_TYPE, events.SETTINGS),
        (MEMBER_RESOURCE_TYPE, build_member_properties(IDENTITY)),
        (CLUSTER_RESOURCE_TYPE, build_cluster_properties(EXISTING_MEMBERS)),
    ])  # fmt: skip
    action = rng.choice(["Create", "Update", "Delete"])
    request = build_event(action, resource, dict(properties))
    if action != "Create":
        request["PhysicalResourceId"] = rng.choice(
            [str(IDENTITY), "etcd/cluster", events.STATE_PREFIX, "made-up"]
        )
    request["ResponseURL"] = f"https://127.0.0.1:9/answer?{SECRET}"
    return request


def corrupt_event(payload: dict[str, Any], rng: random.Random) -> dict[str, Any]:
    """Remove, rename or replace one to four fields of the event or of its properties."""
    for _ in range(rng.randrange(1, 5)):
        container = rng.choice([payload, payload.get("ResourceProperties")])
        if not isinstance(container, dict):
            container = payload
        name = rng.choice([name for name in container if name != "ResponseURL"] or ["RequestType"])
        mutation = rng.randrange(4)
        if mutation == 0:
            container.pop(name, None)
        elif mutation == 1:
            container[f"{name}x"] = container.pop(name, "")
        else:
            container[name] = rng.choice(INVALID_VALUE_GENERATORS)(rng)
    return payload


@pytest.fixture
def answers(monkeypatch: pytest.MonkeyPatch) -> list[dict[str, Any]]:
    monkeypatch.setenv("AWS_REGION", "eu-west-1")
    monkeypatch.setenv("ANSWERS_ON_LOOPBACK", "1")
    sent: list[dict[str, Any]] = []

    def send(_: str, body: dict[str, Any], __: object) -> bool:
        sent.append(body)
        return True

    monkeypatch.setattr("etcd_resize.cloudformation.response.send_response", send)
    return sent


def capture_log(monkeypatch: pytest.MonkeyPatch) -> io.StringIO:
    """Capture the log in a buffer and hide it from pytest, whose workers cannot exchange lone surrogates."""
    written = io.StringIO()
    monkeypatch.setattr(logging.getLogger(), "handlers", [logging.StreamHandler(written)])
    monkeypatch.setattr(logging.getLogger(), "level", logging.INFO)
    return written


@pytest.mark.hypothesis  # EVENTS depends on Hypothesis' profile
def test_bad_events_are_answered_and_change_nothing(
    answers: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    from etcd_resize.handlers import provider  # noqa: PLC0415 — crhelper needs a region

    log = capture_log(monkeypatch)
    rng = random.Random(20261124)  # noqa: S311 — the same events in every run
    expected = 0
    initial_world = FakeStack()
    assert initial_world.create_cluster(2) == EXISTING_MEMBERS
    # These events have no turns, so a history would show them as late.
    initial_world.stacks.history = FakeStackHistory()
    world = deepcopy(initial_world)
    for number in range(EVENT_COUNT):
        if answers and answers[-1]["Status"] == "SUCCESS":  # a failed event changes nothing
            world = deepcopy(initial_world)
        before = list(world.etcd.members)
        monkeypatch.setattr(provider, "create_services", world.create_services)
        sent = corrupt_event(build_valid_event(rng), rng)
        sent["ResponseURL"] += f"&number={number}"
        if is_from_own_stack(sent):
            with world.sending_events():
                provider.handler(sent, FakeUnlimitedLambdaContext())
            expected += 1
        else:
            with pytest.raises(InvalidRequest, match="not answered"):
                provider.handler(sent, FakeUnlimitedLambdaContext())
        assert len(answers) == expected, sent
        if is_from_own_stack(sent):
            assert_valid_response(answers[-1], sent)
        if not is_from_own_stack(sent) or answers[-1]["Status"] == "FAILED":
            assert world.etcd.members == before, sent
        assert SECRET not in log.getvalue()
        log.seek(0)
        log.truncate()
    failed = sum(answer["Status"] == "FAILED" for answer in answers)
    assert EVENT_COUNT / 10 < EVENT_COUNT - expected < EVENT_COUNT * 2 / 3
    # The other events succeed, because a Delete accepts invalid properties and some random values are valid.
    assert failed > EVENT_COUNT / 3


def is_from_own_stack(payload: dict[str, Any]) -> bool:
    properties = payload.get("ResourceProperties")
    return (
        isinstance(properties, dict)
        and properties.get("ServiceToken") == FUNCTION_ARN
        and payload.get("StackId") == STACK_ID
    )


def assert_valid_response(response: dict[str, Any], payload: dict[str, Any]) -> None:
    assert len(json.dumps(response)) <= MAX_RESPONSE_BYTES, payload
    if response["Status"] == "FAILED":
        assert response["Reason"], payload
        assert "Traceback" not in response["Reason"]
        assert "the function has a bug" not in response["Reason"], payload
