"""A function without its packages says so. ``Provider`` answers CloudFormation at once, the others raise an error."""

from __future__ import annotations

import json
import subprocess
import sys
from typing import Any

import pytest

from etcd_resize import entry, provider
from etcd_resize.cloudformation.request import MEMBER
from etcd_resize.model.membership import Identity
from etcd_resize.upkeep import health, maintenance
from playground.host.tools import ROOT
from tests.support.events import FUNCTION, event, member_properties

IDENTITY = Identity("etcd", "etcd-1", "10.0.0.1")
WITHOUT_PACKAGES = [sys.executable, "-I", "-S", "-c"]
"""Python with only its standard library."""
PROGRAM = """
import json, sys
sys.path.insert(0, sys.argv[1])
from etcd_resize import entry
from etcd_resize.cloudformation import response
class Context:
    invoked_function_arn = sys.argv[3]
response.send = lambda url, answer, remaining: print(json.dumps({**answer, "url": url}))
getattr(entry, sys.argv[2])(json.loads(sys.argv[4]), Context)
"""
SAYS = "without its packages (No module named 'crhelper'): run make build, then sam deploy"


def invoke(name: str, payload: dict[str, Any]) -> subprocess.CompletedProcess[str]:
    command = [*WITHOUT_PACKAGES, PROGRAM, str(ROOT / "functions"), name, FUNCTION, json.dumps(payload)]
    environment = {"ANSWERS_ON_LOOPBACK": "1"}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def answer(action: str, physical_id: str | None = None) -> dict[str, str]:
    """The answer that CloudFormation gets for an event of a member."""
    request = event(action, MEMBER, member_properties(IDENTITY), physical_id=physical_id)
    process = invoke("provider", request)
    assert process.returncode == 0, process.stderr
    answered: dict[str, str] = json.loads(process.stdout)
    assert answered.pop("url") == request["ResponseURL"]
    assert {name: answered[name] for name in ("StackId", "RequestId", "LogicalResourceId")} == {
        name: request[name] for name in ("StackId", "RequestId", "LogicalResourceId")
    }
    assert SAYS in answered["Reason"]
    assert answered["Reason"] in process.stderr  # the function's log
    return answered


def test_a_create_fails_and_only_the_delete_that_follows_it_succeeds() -> None:
    created = answer("Create")
    assert created["Status"] == "FAILED"
    refused = created["PhysicalResourceId"]
    assert Identity.parse(refused) is None
    assert answer("Delete", refused)["Status"] == "SUCCESS"


@pytest.mark.parametrize("action", ["Update", "Delete"])
def test_a_member_that_is_there_is_neither_changed_nor_deleted(action: str) -> None:
    answered = answer(action, str(IDENTITY))
    assert (answered["Status"], answered["PhysicalResourceId"]) == ("FAILED", str(IDENTITY))


def test_event_with_foreign_response_url_is_not_answered() -> None:
    request = {
        **event("Create", MEMBER, member_properties(IDENTITY)),
        "ResponseURL": "https://evil.example/answer",
    }
    process = invoke("provider", request)
    assert (process.returncode, process.stdout) == (1, "")
    assert SAYS in process.stderr


@pytest.mark.parametrize("name", ["health", "maintenance"])
def test_the_other_functions_fail_with_the_reason(name: str) -> None:
    process = invoke(name, {})
    assert process.returncode == 1
    assert "run make build" in process.stderr.splitlines()[-1]


def test_with_its_packages_each_function_is_its_own_handler() -> None:
    assert entry.provider is provider.handler
    assert entry.health is health.handler
    assert entry.maintenance is maintenance.handler
    with pytest.raises(AttributeError, match="nobody"):
        _ = entry.nobody
