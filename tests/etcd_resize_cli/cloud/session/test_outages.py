"""Test that the command's waits and its requests to CloudFormation outlast a short outage, with real boto3 clients."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

import pytest
from botocore.exceptions import BotoCoreError, ClientError, EndpointConnectionError

from etcd_resize.model.maintenance.maintenance_operations import CreateSnapshot
from etcd_resize_cli.cloud.cloudformation.stacks import Stack, describe_stack
from etcd_resize_cli.cloud.ec2 import instance_power
from etcd_resize_cli.cloud.functions import invocations
from etcd_resize_cli.cloud.session import outages
from etcd_resize_cli.cloud.session.account import Account
from etcd_resize_cli.cloud.stack_watcher import StackWatcher, poll_until
from etcd_resize_cli.errors import CommandError
from tests.support.account import services
from tests.support.account.clusters import create_account
from tests.support.fakes.services.scripted_aws import (
    Response,
    ScriptedAws,
    build_error,
    build_result,
    each_failure,
    serve_scripted_aws,
)
from tests.support.sweep.stack import SweptCluster
from tests.support.sweep.worlds import situations

STACK = Stack("etcd", "arn", "UPDATE_COMPLETE", {}, {})
DELETED_STACK = (
    "<Stacks><member><StackId>arn</StackId><StackName>etcd</StackName>"
    "<StackStatus>DELETE_COMPLETE</StackStatus></member></Stacks>"
)
STOPPED_INSTANCE = Response(
    "<Response><disableApiStop><value>true</value></disableApiStop><reservationSet><item><instancesSet><item>"
    "<instanceState><name>stopped</name></instanceState></item></instancesSet></item></reservationSet></Response>"
)


@pytest.fixture
def aws() -> Iterator[ScriptedAws]:
    with serve_scripted_aws() as server:
        yield server


@each_failure
def test_wait_for_a_stack_outlasts_an_outage_and_says_so_once(
    aws: ScriptedAws, failure: Response | None, capsys: pytest.CaptureFixture[str]
) -> None:
    aws.send_in_order(build_result("DescribeStackEvents"))
    watcher = StackWatcher(Account(), STACK)
    aws.respond = lambda request: (
        failure if aws.clock.now < 115 else build_result(request["Action"], DELETED_STACK)
    )
    assert watcher.wait_for_completion() == "DELETE_COMPLETE"
    assert capsys.readouterr().err.count("Retrying for up to 120 s") == 1


def test_first_call_fails_quickly_and_a_wait_after_two_minutes(aws: ScriptedAws) -> None:
    account = Account()
    with pytest.raises(BotoCoreError):
        describe_stack(account, "etcd")
    assert len(aws.requests) == 8
    aws.clock.now = 0
    with pytest.raises(BotoCoreError):
        poll_until(lambda: describe_stack(account, "etcd") is None, 600)
    assert 120 <= aws.clock.now < 140


@pytest.mark.parametrize(("code", "attempts"), [("InvalidClientTokenId", 1), ("ExpiredToken", 2)])
def test_wait_retries_a_rejection_only_to_refresh_the_credentials(
    aws: ScriptedAws, code: str, attempts: int
) -> None:
    aws.respond = lambda _: build_error(code)
    with pytest.raises(ClientError):
        poll_until(lambda: describe_stack(Account(), "etcd") is None, 600)
    assert len(aws.requests) == attempts


def test_wait_retries_a_function_only_if_that_has_met_an_outage(aws: ScriptedAws) -> None:
    account, headers = Account(), (("X-Amz-Function-Error", "Unhandled"),)
    errors = ({"errorType": name, "errorMessage": name} for name in ("Unavailable", "Unreached", "Forbidden"))
    aws.send_in_order(*(Response(json.dumps(error), headers=headers) for error in errors))
    with pytest.raises(CommandError, match="Forbidden"):
        poll_until(lambda: invocations.fetch_health_report(account, STACK).has_quorum, 1)


def test_restart_outlasts_an_outage_in_each_call_after_the_stop(aws: ScriptedAws) -> None:
    answered: list[str] = []

    def respond(request: dict[str, str]) -> Response | None:
        if "StopInstances" in answered and aws.clock.now < 100:
            return None
        aws.clock.now = 0
        answered.append(request["Action"])
        return STOPPED_INSTANCE

    aws.respond = respond
    instance_power.stop_and_start_instance(Account(), "i-1")
    assert answered[-4:] == [
        "StopInstances",
        "DescribeInstances",
        "ModifyInstanceAttribute",
        "StartInstances",
    ]


def test_start_in_a_failed_zone_still_fails_fast(aws: ScriptedAws) -> None:
    aws.respond = lambda _: build_error("InternalError", 500)
    with pytest.raises(ClientError):
        instance_power.start_instance(Account(), "i-of-failed-zone")
    assert len(aws.requests) == 3


def test_each_change_of_a_stack_has_a_new_token_that_its_retries_share(aws: ScriptedAws) -> None:
    client, tokens = Account().client("cloudformation"), set[str]()
    methods = (
        *("create_stack", "update_stack", "delete_stack", "delete_stack", "cancel_update_stack"),
        *("rollback_stack", "continue_update_rollback", "create_change_set", "execute_change_set"),
    )
    for method in methods:
        aws.requests.clear()
        aws.fail_for(10, None, then=build_result(client.meta.method_to_api_mapping[method]))
        getattr(client, method)(
            StackName="etcd", **({"ChangeSetName": "a"} if "change_set" in method else {})
        )
        (token,) = {request.get("ClientToken") or request["ClientRequestToken"] for request in aws.requests}
        tokens.add(token)
    assert len(tokens) == len(methods)


def test_known_token_is_a_success_only_after_a_lost_response(aws: ScriptedAws) -> None:
    client, refusal = Account().client("cloudformation"), build_error("TokenAlreadyExistsException")
    aws.send_in_order(None, refusal, refusal)
    client.rollback_stack(StackName="etcd")
    with pytest.raises(ClientError):
        client.rollback_stack(StackName="etcd", ClientRequestToken="chosen")
    assert aws.requests[-1]["ClientRequestToken"] == "chosen"


def test_invocation_that_changes_something_is_not_repeated_after_a_lost_response(aws: ScriptedAws) -> None:
    with pytest.raises(BotoCoreError, match="may be running"):
        invocations.send_request(Account(), STACK, CreateSnapshot())
    assert len(aws.requests) == 1


def test_status_waits_through_an_outage_unless_its_first_call_fails() -> None:
    account = create_account("etcd")
    clock, account.clock.now = account.clock, 0

    def fail(operation: str, _: object) -> None:
        if clock.now < 100 and (clock.now > 3 or operation == "invoke"):
            raise EndpointConnectionError(endpoint_url="https://127.0.0.1")

    account.before_call = fail
    assert account.run_command("status", "--wait", "600") == 0
    clock.now = 50
    terminal = account.run("etcd-resize status --wait 600")
    assert (terminal.exit_status, clock.now) == (1, 50)
    assert terminal.stderr.startswith("Could not connect to the endpoint URL")


@each_failure
def test_error_of_a_real_client_names_its_service_and_call(
    aws: ScriptedAws, failure: Response | None
) -> None:
    aws.respond = lambda _: failure

    with pytest.raises((BotoCoreError, ClientError)) as raised:
        describe_stack(Account(), "etcd")

    assert (
        outages.describe_failed_call(raised.value) == "The call DescribeStacks to CloudFormation has failed."
    )


@pytest.mark.parametrize("service", ["CloudFormation", "EC2", "Lambda", "S3"])
@pytest.mark.parametrize("is_reachable", [True, False])
def test_repair_names_the_service_that_is_down(service: str, *, is_reachable: bool) -> None:
    account = SweptCluster(situations.leave_one_survivor()).account
    refresh_service = account.refresh_service

    def fail(name: str) -> None:
        if name != service.lower():
            refresh_service(name)
        elif is_reachable:
            raise services.build_error("ServiceUnavailable", "Service Unavailable", 503)
        else:
            raise EndpointConnectionError(endpoint_url="https://127.0.0.1")

    account.refresh_service = fail

    assert re.search(rf"The call \w+ to {service} has failed", account.run("etcd-resize repair").error)


def test_rejected_request_is_not_reported_as_a_failed_call() -> None:
    account = create_account("etcd")
    account.responses["describe_stacks"] = services.build_error("ValidationError", "the name is invalid")

    assert account.run("etcd-resize repair").error == "the name is invalid"
