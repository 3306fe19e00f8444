"""Test how the response to CloudFormation is retried, when the function gives up, and that no URL is logged."""

from __future__ import annotations

import json
from collections.abc import Iterator
from http.client import InvalidURL

import pytest

from etcd_resize.cloudformation import response
from tests.support.fakes.clock import FakeClock

SECRET = "X-Amz-Signature=0123456789abcdef"  # noqa: S105 — what must never be in a log
URL = f"https://answers.invalid/answer?{SECRET}"
RESPONSE_BODY = {"Status": "SUCCESS", "LogicalResourceId": "Member"}


class FakeResponseEndpoint:
    """A fake of the S3 endpoint that receives the response.

    ``outcomes`` holds the result of each attempt, and the last one repeats. ``timeouts`` records the timeout of
    each attempt.
    """

    def __init__(self, clock: FakeClock, *outcomes: int | Exception, takes: float = 0.0) -> None:
        self.clock, self.outcomes, self.duration_seconds = clock, list(outcomes), takes
        self.timeouts: list[float] = []

    def __call__(self, url: str, body: bytes, timeout: float) -> int:
        self.timeouts.append(timeout)
        self.clock.now += min(self.duration_seconds, timeout)
        outcome = self.outcomes.pop(0) if len(self.outcomes) > 1 else self.outcomes[0]
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


@pytest.fixture
def clock(caplog: pytest.LogCaptureFixture) -> Iterator[FakeClock]:
    caplog.set_level("DEBUG")
    yield FakeClock(now=0.0)
    assert SECRET not in caplog.text


def send_to_fake(
    endpoint: FakeResponseEndpoint, monkeypatch: pytest.MonkeyPatch, lambda_seconds: float = 900.0
) -> bool:
    monkeypatch.setattr(response, "_put_response", endpoint)
    return response.send_response(
        URL, RESPONSE_BODY, lambda: lambda_seconds - endpoint.clock.now, endpoint.clock.sleep
    )


def test_delivery_is_retried_until_accepted(clock: FakeClock, monkeypatch: pytest.MonkeyPatch) -> None:
    other = FakeResponseEndpoint(
        clock, ConnectionRefusedError(111, "Connection refused"), TimeoutError(), 503, 200
    )
    assert send_to_fake(other, monkeypatch)
    assert len(other.timeouts) == 4


def test_a_reason_has_no_control_characters(clock: FakeClock, monkeypatch: pytest.MonkeyPatch) -> None:
    """A control character in a stack event makes it impossible to list the stack's events."""
    sent: list[bytes] = []

    def put(_url: str, body: bytes, _timeout: float) -> int:
        sent.append(body)
        return 200

    monkeypatch.setattr(response, "_put_response", put)
    reason = "the member \x1b[31mred\x00 is not in sync: wait"
    assert response.send_response(URL, {**RESPONSE_BODY, "Reason": reason}, lambda: 900.0, clock.sleep)
    assert json.loads(sent[0])["Reason"] == "the member  [31mred  is not in sync: wait"


@pytest.mark.parametrize("status", [301, 403, 500])
def test_delivery_is_abandoned_after_repeated_http_errors(
    clock: FakeClock, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, status: int
) -> None:
    other = FakeResponseEndpoint(clock, status)
    assert not send_to_fake(other, monkeypatch)
    assert len(other.timeouts) == response.MAX_REJECTIONS
    assert f"CloudFormation did not get the answer: HTTP status {status} (5 tries)" in caplog.text


@pytest.mark.parametrize("takes", [0.0, 60.0])
@pytest.mark.parametrize("remaining", [1.2, 4.0, 30.0, 900.0])
def test_retries_stop_before_lambda_timeout(
    clock: FakeClock, monkeypatch: pytest.MonkeyPatch, remaining: float, takes: float
) -> None:
    other = FakeResponseEndpoint(clock, TimeoutError(), takes=takes)
    assert not send_to_fake(other, monkeypatch, remaining)
    assert clock.now <= remaining - 0.5  # After that, crhelper's timer sends a response.
    assert max(other.timeouts) <= response.ATTEMPT_TIMEOUT_SECONDS


def test_delivery_is_attempted_once_even_without_time_left(
    clock: FakeClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = FakeResponseEndpoint(clock, 200)
    assert send_to_fake(other, monkeypatch, 0.5)
    assert other.timeouts == [response.MIN_ATTEMPT_TIMEOUT_SECONDS]


def test_error_message_containing_url_is_not_logged(
    clock: FakeClock, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    assert not send_to_fake(FakeResponseEndpoint(clock, InvalidURL(URL)), monkeypatch)
    assert "did not get the answer: InvalidURL" in caplog.text


@pytest.mark.parametrize(
    "url", ["", "https://", "https://host:port/", "https://[::1/", "no url", "https://\0/"]
)
def test_delivery_to_malformed_url_is_abandoned(clock: FakeClock, url: str) -> None:
    assert not response.send_response(url, RESPONSE_BODY, lambda: 3 - clock.now, clock.sleep)
