"""Test how long the functions retry their calls during an outage, with real boto3 clients."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from types import SimpleNamespace

import pytest

from etcd_resize.aws import enable_tcp_keepalive
from etcd_resize.aws.bucket import Bucket
from etcd_resize.aws.ec2 import Images, Instances
from etcd_resize.aws.retries import RESPONSE_RESERVE_SECONDS, limit_retries
from etcd_resize.aws.route53 import HostedZone
from etcd_resize.engine.services import run_in_thread
from etcd_resize.errors import Refused, Unavailable
from etcd_resize.handlers import maintenance
from etcd_resize.model.records import State
from tests.support.fakes.services.scripted_aws import (
    Response,
    ScriptedAws,
    build_error,
    each_failure,
    serve_scripted_aws,
)


@pytest.fixture
def aws() -> Iterator[ScriptedAws]:
    with serve_scripted_aws() as server:
        yield server


@each_failure
def test_state_is_written_after_a_short_outage(aws: ScriptedAws, failure: Response | None) -> None:
    aws.fail_for(4.5, failure, then=Response())
    assert Bucket("b").write_state("etcd", State(), "") == '"1"'


def test_retries_end_after_five_seconds(aws: ScriptedAws) -> None:
    with pytest.raises(Unavailable):
        Instances().protect("i-1")
    assert aws.clock.now == pytest.approx(5)


def test_retries_end_at_the_deadline_of_the_invocation(
    aws: ScriptedAws, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("BUCKET", "b")
    monkeypatch.setenv("STATE_PREFIX", "etcd/stacks/etcd")
    context = SimpleNamespace(
        get_remaining_time_in_millis=lambda: (RESPONSE_RESERVE_SECONDS + 2 - aws.clock.now) * 1000
    )
    with pytest.raises(Unavailable):
        maintenance.handler({"action": "snapshot"}, context)
    assert aws.clock.now == pytest.approx(2)


def test_calls_of_one_invocation_share_a_total_that_the_next_one_gets_again(aws: ScriptedAws) -> None:
    bucket = Bucket("b")

    @limit_retries(total_seconds=5)
    def count_successful_reads(_event: object, _context: object) -> int:
        results = []
        for _ in range(4):
            aws.fail_for(2, None, then=Response("{}"))
            with suppress(Unavailable):
                results.append(bucket.read_state("etcd"))
        return len(results)

    assert [count_successful_reads({}, None) for _ in range(2)] == [2, 2]


def test_background_task_leaves_the_total_to_the_handler(aws: ScriptedAws) -> None:
    def read_state_during_outage() -> str:
        aws.fail_for(4, None, then=Response("{}"))
        return Bucket("b").read_state("etcd")[1]

    @limit_retries(total_seconds=5)
    def read_in_both_threads(_event: object, _context: object) -> list[str]:
        return [run_in_thread(read_state_during_outage).result(), read_state_during_outage()]

    assert all(read_in_both_threads({}, None))


@pytest.mark.parametrize(
    ("call", "code", "attempts"),
    [
        (lambda: Instances().reboot("i-1"), "InternalError", 3),
        (lambda: Instances().start("i-1"), "InsufficientInstanceCapacity", 3),
        (lambda: HostedZone("Z1").list_records("etcd.internal"), "InternalError", 3),
        (lambda: Images().get_newest_image_id("etcd"), "InternalError", 1),
    ],
    ids=["reboot", "no capacity", "Route 53", "newest image"],
)
def test_unsafe_and_fast_failing_calls_get_no_further_retries(
    aws: ScriptedAws, call: Callable[[], object], code: str, attempts: int
) -> None:
    aws.respond = lambda _: build_error(code, 500)
    with pytest.raises(Refused, match=code):
        call()
    assert len(aws.requests) == attempts


@pytest.mark.parametrize("stored", ["own", "rival"])
def test_conditional_write_of_a_key_is_recognized_after_a_lost_response(
    aws: ScriptedAws, stored: str
) -> None:
    aws.send_in_order(None, build_error("PreconditionFailed", 412), Response(stored))
    assert Bucket("b").replace_pki_object_if_unchanged("etcd", "ca.json", b"own") == (stored == "own")


def test_client_is_usable_if_botocore_renames_its_private_attributes() -> None:
    client = SimpleNamespace()
    assert enable_tcp_keepalive(client) is client
