"""Functions that a client invokes through Lambda's API: their logs, and the errors of Lambda itself."""

from __future__ import annotations

import base64
import io
import json
import zipfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from botocore.config import Config
from botocore.exceptions import ClientError, ConnectionClosedError

from playground.client.local import Playground
from playground.client.profiles import apply_profile
from playground.host.waiting import wait_until

pytestmark = pytest.mark.stack

CODE = """
import os, sys, time

count = 0

def handler(event, context):
    global count
    count += 1
    if "fail" in event:
        raise LookupError(event["fail"])
    print("first")
    print("no end of a line", end="", file=sys.stderr)
    while os.path.exists(event.get("marker", "")):
        time.sleep(0.01)
    return {"count": count, "process": os.getpid()}
"""


@pytest.fixture(scope="module")
def api(playground: Playground) -> Any:
    """A client of Lambda that sends each request only once."""
    import boto3  # noqa: PLC0415 - as the playground does

    return boto3.client(
        "lambda",
        region_name="us-east-1",
        endpoint_url=playground.endpoint,
        verify=str(playground.certificate),
        aws_access_key_id="test",
        aws_secret_access_key="test",
        config=Config(retries={"total_max_attempts": 1}),
    )


@pytest.fixture
def function(playground: Playground, request: pytest.FixtureRequest) -> Iterator[str]:
    name = request.node.name.replace("_", "-")[:60]
    code = io.BytesIO()
    with zipfile.ZipFile(code, "w") as packed:
        packed.writestr("index.py", CODE)
    client = playground.client("lambda")
    client.create_function(
        FunctionName=name,
        Runtime="python3.13",
        Handler="index.handler",
        Role="arn:aws:iam::000000000000:role/any",
        Code={"ZipFile": code.getvalue()},
    )
    yield name
    client.delete_function(FunctionName=name)


@pytest.fixture
def order(playground: Playground) -> Iterator[Callable[[str, str], None]]:
    written = []

    def write(name: str, text: str) -> None:
        written.append(playground.control / name)
        written[-1].write_text(text)

    yield write
    for file in written:
        file.unlink()


def invoke(api: Any, function: str) -> dict[str, Any]:
    return dict(json.loads(api.invoke(FunctionName=function)["Payload"].read()))


def test_the_log_of_an_event_has_all_that_was_printed_for_it(api: Any, function: str) -> None:
    for _ in range(3):
        headers = api.invoke(FunctionName=function, LogType="Tail")["ResponseMetadata"]["HTTPHeaders"]
        assert base64.b64decode(headers["x-amz-log-result"]) == b"first\nno end of a line"


def test_a_line_can_be_read_while_the_function_runs_and_is_there_once(
    api: Any, function: str, playground: Playground, tmp_path: Path
) -> None:
    """`etcd-resize` prints the steps of a resize from this log."""
    logs, group = playground.client("logs"), {"logGroupName": f"/aws/lambda/{function}"}
    logs.create_log_group(**group)

    def lines() -> list[str]:
        return [event["message"] for event in logs.filter_log_events(**group)["events"]]

    marker = tmp_path / "runs"
    marker.touch()
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(api.invoke, FunctionName=function, Payload=json.dumps({"marker": str(marker)}))
        try:
            wait_until(lambda: "first" in lines(), "the line is in the log")
            assert not running.done()
        finally:
            marker.unlink()
    assert lines().count("first") == 1
    assert any(line.startswith("REPORT ") for line in lines())


def test_an_invocation_outlasts_an_update_of_its_function_and_then_its_process_ends(
    api: Any, function: str, playground: Playground, tmp_path: Path
) -> None:
    logs, group = playground.client("logs"), {"logGroupName": f"/aws/lambda/{function}"}
    logs.create_log_group(**group)
    marker = tmp_path / "runs"
    marker.touch()
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(api.invoke, FunctionName=function, Payload=json.dumps({"marker": str(marker)}))
        try:
            wait_until(lambda: bool(logs.filter_log_events(**group)["events"]), "it runs")
            api.update_function_configuration(FunctionName=function, Environment={"Variables": {"NEW": "1"}})
            assert invoke(api, function)["count"] == 1
        finally:
            marker.unlink()
    answer = json.load(running.result()["Payload"])
    assert answer.get("count") == 1, answer
    assert not Path(f"/proc/{answer['process']}").exists()
    assert invoke(api, function)["count"] == 2


def test_a_throttled_invocation_does_not_run(api: Any, function: str, order: Callable[..., None]) -> None:
    order("throttle", f"{function}\nanother\n{function}\n")
    for _ in range(2):
        with pytest.raises(api.exceptions.TooManyRequestsException):
            invoke(api, function)
    assert invoke(api, function)["count"] == 1


def test_an_answer_is_lost_after_the_function_has_run(
    api: Any, function: str, order: Callable[..., None]
) -> None:
    order("unanswered", function)
    with pytest.raises(ConnectionClosedError):
        invoke(api, function)
    assert invoke(api, function)["count"] == 2


def test_each_event_has_a_new_process_if_that_is_ordered(
    api: Any, function: str, order: Callable[..., None]
) -> None:
    first = invoke(api, function)
    assert invoke(api, function) == first | {"count": 2}
    order("cold", function)
    assert [invoke(api, function)["count"] for _ in range(2)] == [1, 1]


def test_an_error_has_the_class_of_its_exception(api: Any, function: str) -> None:
    """The command takes the kind of a problem from it."""
    answer = api.invoke(FunctionName=function, Payload=json.dumps({"fail": "no such: key"}))
    assert json.load(answer["Payload"]) == {"errorType": "LookupError", "errorMessage": "no such: key"}


def test_new_account_refuses_more_memory_and_reserved_concurrency(
    api: Any, function: str, playground: Playground
) -> None:
    with apply_profile(playground.control, "new"):
        assert api.get_account_settings()["AccountLimit"]["ConcurrentExecutions"] == 10
        api.update_function_configuration(FunctionName=function, MemorySize=512)
        with pytest.raises(ClientError, match="Member must have value less than or equal to 512"):
            api.update_function_configuration(FunctionName=function, MemorySize=513)
        with pytest.raises(
            ClientError, match=r"UnreservedConcurrentExecution below its minimum value of \[10\]"
        ):
            api.put_function_concurrency(FunctionName=function, ReservedConcurrentExecutions=1)
    api.update_function_configuration(FunctionName=function, MemorySize=513)
    api.put_function_concurrency(FunctionName=function, ReservedConcurrentExecutions=1)


def test_concurrency_limit_refuses_a_synchronous_invocation_and_delays_an_event(
    api: Any, function: str, playground: Playground, order: Callable[..., None], tmp_path: Path
) -> None:
    logs, group = playground.client("logs"), {"logGroupName": f"/aws/lambda/{function}"}
    logs.create_log_group(**group)

    def count_runs() -> int:
        return [event["message"] for event in logs.filter_log_events(**group)["events"]].count("first")

    order("lambda-concurrency", "1")
    marker = tmp_path / "runs"
    marker.touch()
    try:
        api.invoke(FunctionName=function, InvocationType="Event", Payload=json.dumps({"marker": str(marker)}))
        wait_until(lambda: count_runs() == 1, "the first event runs")
        api.put_function_event_invoke_config(FunctionName=function, MaximumRetryAttempts=0)
        assert api.invoke(FunctionName=function, InvocationType="Event")["StatusCode"] == 202
        with pytest.raises(api.exceptions.TooManyRequestsException, match=r"Rate Exceeded\.") as throttled:
            invoke(api, function)
        assert throttled.value.response["Reason"] == "ConcurrentInvocationLimitExceeded"
        assert count_runs() == 1
    finally:
        marker.unlink()
    wait_until(
        lambda: count_runs() == 2, "the throttled event runs, although it may not be retried after an error"
    )
