"""Test that the searches of many clusters' logs keep to the quota of FilterLogEvents, with real boto3 clients."""

from __future__ import annotations

import io
import json
import time
from concurrent.futures import ThreadPoolExecutor
from threading import Lock, current_thread
from typing import Any

import pytest
from botocore.awsrequest import AWSResponse
from urllib3 import HTTPResponse

from etcd_resize.errors import Problem
from etcd_resize.model.maintenance.jobs import Job, JobEvent, format_job_event
from etcd_resize_cli.cloud.cloudformation.stacks import Stack
from etcd_resize_cli.cloud.functions.job_logs import JOB_FUNCTIONS, fetch_job_failures
from etcd_resize_cli.cloud.session import denials, rate_limits
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.session.rate_limits import RateLimiter
from etcd_resize_cli.diagnosis.output.cluster_list import MAX_THREADS
from tests.support.fakes.clock import FakeClock

HOURS_SINCE_LAST_RUN = {Job.SNAPSHOT: 0.5, Job.SNAPSHOT_CHECK: 12, Job.RENEWAL: 0.5}


class ThrottledLogs:
    """CloudWatch Logs with a quota of calls per second. The last run of each job has failed."""

    def __init__(self, quota: int) -> None:
        self._quota, self._tokens, self._filled_at, self._lock = quota, float(quota), time.monotonic(), Lock()

    def respond(self, request: Any, **_: object) -> AWSResponse:
        status, body = 400, {"__type": "ThrottlingException", "message": "Rate exceeded"}
        if self._take_token():
            status, body = 200, self._search(json.loads(request.body))
        content = HTTPResponse(io.BytesIO(json.dumps(body).encode()), preload_content=False)
        return AWSResponse(request.url, status, {}, content)

    def _take_token(self) -> bool:
        with self._lock:
            now = time.monotonic()
            tokens = min(self._quota, self._tokens + (now - self._filled_at) * self._quota)
            self._tokens, self._filled_at = tokens - 1 if tokens >= 1 else tokens, now
            return tokens >= 1

    def _search(self, query: dict[str, Any]) -> dict[str, Any]:
        (job,) = (job for job, suffix in JOB_FUNCTIONS.items() if query["logGroupName"].endswith(suffix))
        logged_at = int((time.time() - HOURS_SINCE_LAST_RUN[job] * 3600) * 1000)
        message = format_job_event(JobEvent(job, "failed", Problem("snapshot", "it is denied")))
        events = [{"timestamp": logged_at, "message": message}]
        return {"events": events if logged_at >= query["startTime"] else []}


def count_failed_jobs(monkeypatch: pytest.MonkeyPatch, clusters: int, quota: int) -> int:
    """Search the logs of all clusters at once, as ``list`` does."""
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "x")
    account = Account("eu-central-1")
    account.client("logs").meta.events.register("before-send", ThrottledLogs(quota).respond)
    stacks = [
        Stack(f"etcd{number}", f"arn:{number}", "UPDATE_COMPLETE", {}, {}) for number in range(clusters)
    ]
    try:
        with ThreadPoolExecutor(MAX_THREADS) as pool:
            results = pool.map(lambda stack: fetch_job_failures(account, stack, HOURS_SINCE_LAST_RUN), stacks)
            return sum(map(len, results))
    finally:
        denials.reset()


@pytest.mark.parametrize(
    "clusters", [pytest.param(12, marks=pytest.mark.ci), pytest.param(30, marks=pytest.mark.long)]
)
def test_each_failed_job_is_found_at_five_calls_per_second(
    monkeypatch: pytest.MonkeyPatch, clusters: int
) -> None:
    """Regression: the throttled searches timed out, and ten clusters showed only half of their failed snapshots."""
    assert count_failed_jobs(monkeypatch, clusters, quota=5) == 3 * clusters


def test_searches_of_three_clusters_are_not_delayed(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = FakeClock(now=0)
    monkeypatch.setattr(rate_limits, "time", clock)
    assert count_failed_jobs(monkeypatch, 3, quota=25) == 9
    assert clock.now == 0


def test_limiter_admits_a_burst_and_then_a_steady_rate_and_refills(monkeypatch: pytest.MonkeyPatch) -> None:
    clock, limiter = FakeClock(now=0), RateLimiter(calls_per_second=4, burst=2)
    monkeypatch.setattr(rate_limits, "time", clock)

    def send_calls() -> list[float]:
        times = []
        for _ in range(4):
            limiter.wait_for_turn()
            times.append(clock.now)
        return times

    assert send_calls() == [0, 0, 0.25, 0.5]
    clock.now = 100
    assert send_calls() == [100, 100, 100.25, 100.5]
    assert limiter.get_total_delay(current_thread()) == 1
