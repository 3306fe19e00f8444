"""Test the replay of recorded responses."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import boto3
import pytest

from bench.diagnosis.replay import MissingResponseError, Recording, format_steps
from tests.support.fakes.services.scripted_aws import build_result, serve_scripted_aws


def create_change_set(client: Any, stack: str) -> str:
    return str(client.create_change_set(StackName=stack, ChangeSetName=f"etcd-resize-{time.time_ns()}")["Id"])


@pytest.fixture
def recorded(tmp_path: Path) -> Iterator[tuple[Recording, Any]]:
    """Yield a saved recording of one call, and the client that has made it."""
    with serve_scripted_aws() as server:
        server.send_in_order(build_result("CreateChangeSet", "<Id>first</Id>"))
        client = boto3.Session().client("cloudformation")
        recording = Recording({}, 0.0)
        with recording.record():
            create_change_set(client, "etcd")

        recording.save(tmp_path / "recording.json")
        yield Recording.load(tmp_path / "recording.json"), client
        assert len(server.requests) == 1


def test_request_with_another_time_gets_the_recorded_response(recorded: tuple[Recording, Any]) -> None:
    recording, client = recorded
    operations: list[str] = []
    with recording.replay(operations.append):
        assert create_change_set(client, "etcd") == "first"
    assert operations == ["CreateChangeSet"]


def test_unknown_request_fails_the_replay_even_if_the_command_goes_on(
    recorded: tuple[Recording, Any],
) -> None:
    recording, client = recorded
    with (
        pytest.raises(MissingResponseError, match="StackName=other"),
        recording.replay(print),
        suppress(BaseException),
    ):
        create_change_set(client, "other")


def test_calls_of_one_step_share_a_line() -> None:
    assert format_steps([["DescribeStacks"], ["Invoke", "GetObject", "Invoke"]]) == [
        "  1. DescribeStacks",
        "  2. GetObject, 2 x Invoke",
        "4 calls, 2 in sequence",
    ]
