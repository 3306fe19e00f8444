"""Thousands of wrong events. Each gets one short answer with a reason, and changes nothing.

The function does not answer an event that is not from a stack of its own account.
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

from etcd_resize.cloudformation.request import CLUSTER, MEMBER, SETTINGS, VOTER
from etcd_resize.cloudformation.response import ANSWER_LIMIT
from etcd_resize.errors import REASON_LIMIT, InvalidRequest
from etcd_resize.model.membership import Identity
from tests.support import events
from tests.support.events import FUNCTION, STACK, cluster_properties, event, member_properties
from tests.support.fake_stack import FakeStack

EVENTS = 50 * settings().max_examples
SECRET = "X-Amz-Signature=0123456789abcdef"  # noqa: S105 — what must never be in a log

IDENTITY = Identity("etcd", "etcd-9", "10.0.0.9")
MEMBERS = ["etcd-1@10.0.0.2/i-00000000000000001", "etcd-2@10.0.0.3/i-00000000000000002"]
"""The members of the existing cluster."""
NASTY: list[Callable[[random.Random], Any]] = [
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


class Context:
    """Lambda's context, always with 15 minutes left."""

    aws_request_id = "request"
    invoked_function_arn = FUNCTION

    def get_remaining_time_in_millis(self) -> int:
        return 900_000


def good(dice: random.Random) -> dict[str, Any]:
    """An event that CloudFormation could send."""
    resource, properties = dice.choice([
        (SETTINGS, events.SETTINGS),
        (MEMBER, member_properties(IDENTITY)),
        (CLUSTER, cluster_properties(MEMBERS)),
        (VOTER, {"MemberId": "abc"}),
    ])  # fmt: skip
    action = dice.choice(["Create", "Update", "Delete"])
    request = event(action, resource, dict(properties))
    if action != "Create":
        request["PhysicalResourceId"] = dice.choice([str(IDENTITY), "etcd/cluster", events.PREFIX, "made-up"])
    request["ResponseURL"] = f"https://127.0.0.1:9/answer?{SECRET}"
    return request


def spoil(sent: dict[str, Any], dice: random.Random) -> dict[str, Any]:
    """Remove, rename or replace one to four fields of the event or of its properties."""
    for _ in range(dice.randrange(1, 5)):
        place = dice.choice([sent, sent.get("ResourceProperties")])
        if not isinstance(place, dict):
            place = sent
        name = dice.choice([name for name in place if name != "ResponseURL"] or ["RequestType"])
        spoiling = dice.randrange(4)
        if spoiling == 0:
            place.pop(name, None)
        elif spoiling == 1:
            place[f"{name}x"] = place.pop(name, "")
        else:
            place[name] = dice.choice(NASTY)(dice)
    return sent


@pytest.fixture
def answers(monkeypatch: pytest.MonkeyPatch) -> list[dict[str, Any]]:
    monkeypatch.setenv("AWS_REGION", "eu-west-1")
    monkeypatch.setenv("ANSWERS_ON_LOOPBACK", "1")
    sent: list[dict[str, Any]] = []

    def send(_: str, body: dict[str, Any], __: object) -> bool:
        sent.append(body)
        return True

    monkeypatch.setattr("etcd_resize.cloudformation.response.send", send)
    return sent


def kept_from_pytest(monkeypatch: pytest.MonkeyPatch) -> io.StringIO:
    """Collect the log from now on. pytest must not get it: its workers cannot send lone surrogates to each other."""
    written = io.StringIO()
    monkeypatch.setattr(logging.getLogger(), "handlers", [logging.StreamHandler(written)])
    monkeypatch.setattr(logging.getLogger(), "level", logging.INFO)
    return written


@pytest.mark.hypothesis  # EVENTS depends on Hypothesis' profile
@pytest.mark.timeout(600)
def test_bad_events_are_answered_and_change_nothing(
    answers: list[dict[str, Any]], monkeypatch: pytest.MonkeyPatch
) -> None:
    from etcd_resize import provider  # noqa: PLC0415 — crhelper needs a region

    log = kept_from_pytest(monkeypatch)
    dice = random.Random(20261124)  # noqa: S311 — the same events in every run
    expected = 0
    there = FakeStack()
    assert there.grown(2) == MEMBERS
    world = deepcopy(there)
    for number in range(EVENTS):
        if answers and answers[-1]["Status"] == "SUCCESS":  # a failed event changes nothing
            world = deepcopy(there)
        before = list(world.etcd.members)
        monkeypatch.setattr(provider, "real_services", world.services)
        sent = spoil(good(dice), dice)
        sent["ResponseURL"] += f"&number={number}"
        if is_ours(sent):
            provider.handler(sent, Context())
            expected += 1
        else:
            with pytest.raises(InvalidRequest, match="not answered"):
                provider.handler(sent, Context())
        assert len(answers) == expected, sent
        if is_ours(sent):
            check(answers[-1], sent)
        if not is_ours(sent) or answers[-1]["Status"] == "FAILED":
            assert world.etcd.members == before, sent
        assert SECRET not in log.getvalue()
        log.seek(0)
        log.truncate()
    failed = sum(answer["Status"] == "FAILED" for answer in answers)
    assert EVENTS / 10 < EVENTS - expected < EVENTS * 2 / 3
    assert failed > EVENTS / 3  # the others: a Delete accepts wrong properties, and some new values are right


def is_ours(sent: dict[str, Any]) -> bool:
    properties = sent.get("ResourceProperties")
    return (
        isinstance(properties, dict)
        and properties.get("ServiceToken") == FUNCTION
        and sent.get("StackId") == STACK
    )


def check(answer: dict[str, Any], sent: dict[str, Any]) -> None:
    assert len(json.dumps(answer)) <= ANSWER_LIMIT, sent
    assert len(answer["Reason"]) <= REASON_LIMIT
    if answer["Status"] == "FAILED":
        assert answer["Reason"], sent
        assert "Traceback" not in answer["Reason"]
        assert "the function has a bug" not in answer["Reason"], sent
