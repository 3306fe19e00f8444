"""Test the error that a function reports if it was deployed without its dependencies.

The provider responds to CloudFormation immediately, and the other functions raise an exception.
"""

from __future__ import annotations

import json
import subprocess
import sys
from typing import Any

import pytest

from etcd_resize import entry
from etcd_resize.cloudformation.properties import MEMBER_RESOURCE_TYPE
from etcd_resize.handlers import health, maintenance, provider
from etcd_resize.model.identity import Identity
from playground.host.tools import ROOT
from tests.support.fakes.builders.events import FUNCTION_ARN, build_event, build_member_properties

IDENTITY = Identity("etcd", "etcd-1", "10.0.0.1")
BARE_PYTHON_COMMAND = [sys.executable, "-I", "-S", "-c"]
"""The command that runs Python with only its standard library."""
PROGRAM = """
import json, sys
from unittest.mock import patch
sys.path.insert(0, sys.argv[1])
from etcd_resize import entry
from etcd_resize.cloudformation import response
class Context:
    invoked_function_arn = sys.argv[3]
patch.object(response, "send_response", lambda url, body, _: print(json.dumps({**body, "url": url}))).start()
getattr(entry, sys.argv[2])(json.loads(sys.argv[4]), Context)
"""
EXPECTED_MESSAGE = "without its packages (No module named 'boto3'): run sam build, then sam deploy"


def invoke_without_packages(name: str, payload: dict[str, Any]) -> subprocess.CompletedProcess[str]:
    command = [
        *BARE_PYTHON_COMMAND,
        PROGRAM,
        str(ROOT / "functions"),
        name,
        FUNCTION_ARN,
        json.dumps(payload),
    ]
    environment = {"ANSWERS_ON_LOOPBACK": "1"}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def send_member_event(action: str, physical_id: str | None = None) -> dict[str, str]:
    """Send an event for a member to the provider, and return the response that CloudFormation receives."""
    request = build_event(
        action, MEMBER_RESOURCE_TYPE, build_member_properties(IDENTITY), physical_id=physical_id
    )
    process = invoke_without_packages("provider", request)
    assert process.returncode == 0, process.stderr
    response: dict[str, str] = json.loads(process.stdout)
    assert response.pop("url") == request["ResponseURL"]
    assert {name: response[name] for name in ("StackId", "RequestId", "LogicalResourceId")} == {
        name: request[name] for name in ("StackId", "RequestId", "LogicalResourceId")
    }
    assert EXPECTED_MESSAGE in response["Reason"]
    assert response["Reason"] in process.stderr  # the function's log
    return response


def test_create_fails_and_following_delete_succeeds() -> None:
    created = send_member_event("Create")
    assert created["Status"] == "FAILED"
    refused = created["PhysicalResourceId"]
    assert Identity.parse(refused) is None
    assert send_member_event("Delete", refused)["Status"] == "SUCCESS"


@pytest.mark.parametrize("action", ["Update", "Delete"])
def test_existing_member_is_neither_updated_nor_deleted(action: str) -> None:
    response = send_member_event(action, str(IDENTITY))
    assert (response["Status"], response["PhysicalResourceId"]) == ("FAILED", str(IDENTITY))


def test_event_with_foreign_response_url_is_not_answered() -> None:
    request = {
        **build_event("Create", MEMBER_RESOURCE_TYPE, build_member_properties(IDENTITY)),
        "ResponseURL": "https://evil.example/answer",
    }
    process = invoke_without_packages("provider", request)
    assert (process.returncode, process.stdout) == (1, "")
    assert EXPECTED_MESSAGE in process.stderr


@pytest.mark.parametrize("name", ["health", "maintenance"])
def test_the_other_functions_fail_with_the_reason(name: str) -> None:
    process = invoke_without_packages(name, {})
    assert process.returncode == 1
    assert "run sam build" in process.stderr.splitlines()[-1]


def test_entry_points_resolve_to_handlers_if_packages_are_installed() -> None:
    for name, module in (("provider", provider), ("health", health), ("maintenance", maintenance)):
        assert module.handler in getattr(entry, name).args
    with pytest.raises(AttributeError, match="nobody"):
        _ = entry.nobody
