"""Test functions that are invoked through the Lambda API: their logs, and the errors of Lambda itself."""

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
from playground.client.profiles import apply_quota_profile
from playground.host.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.stack]

FUNCTION_CODE = """
import logging, os, sys, time

count = 0

def handler(event, context):
    global count
    count += 1
    if "fail" in event:
        raise LookupError(event["fail"])
    if "log" in event:
        return logging.warning(event["log"])
    print("first")
    print("no end of a line", end="", file=sys.stderr)
    while os.path.exists(event.get("marker", "")):
        time.sleep(0.01)
    return {"count": count, "process": os.getpid()}
"""


@pytest.fixture(scope="module")
def api(playground: Playground) -> Any:
    """Return a Lambda client that never retries a request."""
    import boto3  # noqa: PLC0415 - as the playground does

    return boto3.client(
        "lambda",
        region_name="us-east-1",
        endpoint_url=playground.endpoint,
        verify=str(playground.certificate_path),
        aws_access_key_id="test",
        aws_secret_access_key="test",
        config=Config(retries={"total_max_attempts": 1}),
    )


@pytest.fixture
def function(playground: Playground, request: pytest.FixtureRequest) -> Iterator[str]:
    name = request.node.name.replace("_", "-")[:60]
    code = io.BytesIO()
    with zipfile.ZipFile(code, "w") as packed:
        packed.writestr("index.py", FUNCTION_CODE)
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
def write_control_file(playground: Playground) -> Iterator[Callable[[str, str], None]]:
    """Yield a function that writes a control file of the playground. The files are removed after the test."""
    written = []

    def write(name: str, text: str) -> None:
        written.append(playground.control_dir / name)
        written[-1].write_text(text)

    yield write
    for file in written:
        file.unlink()


def invoke(api: Any, function: str) -> dict[str, Any]:
    return dict(json.loads(api.invoke(FunctionName=function)["Payload"].read()))


def test_log_tail_contains_all_output_of_the_invocation(api: Any, function: str) -> None:
    for _ in range(3):
        headers = api.invoke(FunctionName=function, LogType="Tail")["ResponseMetadata"]["HTTPHeaders"]
        assert base64.b64decode(headers["x-amz-log-result"]) == b"first\nno end of a line"


def test_log_record_is_one_event_that_patterns_match_as_on_aws(
    api: Any, function: str, playground: Playground
) -> None:
    logs = playground.client("logs")
    group = {"logGroupName": f"/aws/lambda/{function}"}
    logs.create_log_group(**group)
    api.invoke(FunctionName=function, Payload=json.dumps({"log": "plan: one\ntwo"}))

    def count_matches(pattern: str) -> int:
        return len(logs.filter_log_events(**group, filterPattern=pattern)["events"])

    expected = {"two one": 1, '"plan: one"': 1, "?one ?six": 1, "ONE": 0, '"one plan"': 0, "one -two": 0}
    assert {pattern: count_matches(pattern) for pattern in expected} == expected
    for pattern in ("plan:", '"plan', "o*e", "x" * 1025):
        with pytest.raises(ClientError, match="InvalidParameterException"):
            count_matches(pattern)


def test_log_line_appears_once_while_the_function_is_still_running(
    api: Any, function: str, playground: Playground, tmp_path: Path
) -> None:
    """`etcd-resize` prints the steps of a resize from this log."""
    logs, group = playground.client("logs"), {"logGroupName": f"/aws/lambda/{function}"}
    logs.create_log_group(**group)

    def read_log_lines() -> list[str]:
        return [event["message"] for event in logs.filter_log_events(**group)["events"]]

    marker = tmp_path / "runs"
    marker.touch()
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(api.invoke, FunctionName=function, Payload=json.dumps({"marker": str(marker)}))
        try:
            wait_until(lambda: "first" in read_log_lines(), "the line is in the log")
            assert not running.done()
        finally:
            marker.unlink()
    assert read_log_lines().count("first") == 1
    assert any(line.startswith("REPORT ") for line in read_log_lines())


def test_running_invocation_survives_a_function_update_and_then_exits(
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
    response = json.load(running.result()["Payload"])
    assert response.get("count") == 1, response
    assert not Path(f"/proc/{response['process']}").exists()
    assert invoke(api, function)["count"] == 2


def test_a_throttled_invocation_does_not_run(
    api: Any, function: str, write_control_file: Callable[..., None]
) -> None:
    write_control_file("throttle", f"{function}\nanother\n{function}\n")
    for _ in range(2):
        with pytest.raises(api.exceptions.TooManyRequestsException):
            invoke(api, function)
    assert invoke(api, function)["count"] == 1


def test_response_is_dropped_after_the_function_has_run(
    api: Any, function: str, write_control_file: Callable[..., None]
) -> None:
    write_control_file("unanswered", function)
    with pytest.raises(ConnectionClosedError):
        invoke(api, function)
    assert invoke(api, function)["count"] == 2


def test_cold_start_control_file_gives_each_invocation_a_new_process(
    api: Any, function: str, write_control_file: Callable[..., None]
) -> None:
    first = invoke(api, function)
    assert invoke(api, function) == first | {"count": 2}
    write_control_file("cold", function)
    assert [invoke(api, function)["count"] for _ in range(2)] == [1, 1]


def test_error_response_names_the_exception_class(api: Any, function: str) -> None:
    """The command derives the kind of a problem from the class name."""
    response = api.invoke(FunctionName=function, Payload=json.dumps({"fail": "no such: key"}))
    assert json.load(response["Payload"]) == {"errorType": "LookupError", "errorMessage": "no such: key"}


def test_new_account_refuses_more_memory_and_reserved_concurrency(
    api: Any, function: str, playground: Playground
) -> None:
    with apply_quota_profile(playground.control_dir, "new"):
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
    api: Any, function: str, playground: Playground, write_control_file: Callable[..., None], tmp_path: Path
) -> None:
    logs, group = playground.client("logs"), {"logGroupName": f"/aws/lambda/{function}"}
    logs.create_log_group(**group)

    def count_runs() -> int:
        return [event["message"] for event in logs.filter_log_events(**group)["events"]].count("first")

    write_control_file("lambda-concurrency", "1")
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
